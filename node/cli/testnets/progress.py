"""A testnet's run as it is watched: a table that is redrawn in a terminal, plain lines elsewhere. On standard error.

What belongs here: what is shown of what the nodes say. What is run is `testnets.run`'s.
"""

import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

import click
from rich.console import Console, Group
from rich.live import Live
from rich.text import Text

from bflnode.node.actions.waiting import PhaseLines
from bflnode.node.api.wait_types import duty_text, work_text
from bflnode.node.cli.console.measures import metric_cell
from bflnode.node.cli.console.output import grid_lines, printable, reading_lines, reading_text
from bflnode.node.cli.console.terminal import unfiltered
from bflnode.node.support.formatting import plain_tokens
from bflnode.node.testnets.folder import Testnet
from bflnode.node.testnets.processes import NodeStatus
from bflnode.node.testnets.run import View

REFRESH_A_SECOND = 4
"""Redraws of the terminal; the nodes are asked less often."""

_HEADINGS = ("node", "height", "round", "phase", "activity", "test score", "balance")


@contextmanager
def open_view() -> Iterator[View]:
    """What fits standard error."""
    if not sys.stderr.isatty():
        yield PlainView()
        return
    console = Console(file=unfiltered(sys.stderr), markup=False, highlight=False)
    with Live(console=console, refresh_per_second=REFRESH_A_SECOND, transient=True) as live:
        yield LiveView(live)


class PlainView:
    """A line a step, and one whenever the learning goes on."""

    def __init__(self) -> None:
        self._started = time.monotonic()
        self._last = ""
        self._phases = PhaseLines(self._say)
        self._reading = reading_lines(self._say)

    def step(self, text: str) -> None:
        """A step begins."""
        self._say(text)

    def read(self, done: int, whole: int) -> None:
        """Say now and then how far the data is read or encoded."""
        self._reading(done, whole)

    def update(self, testnet: Testnet, statuses: Sequence[NodeStatus]) -> None:
        """Say where the learning is, if that is news, and in a long phase how far one busy node is."""
        text = summary(testnet, statuses)
        if text != self._last:
            self._last = text
            self._say(text)
        tasks = [(found.name, one) for found in statuses if found.status for one in found.status.get("progress", ())]
        if tasks:
            node, progress = max(tasks, key=lambda pair: (pair[1]["round"], bool(work_text(pair[1]))))
            self._phases.follow(progress, f"round {progress['round']}", node)

    def _say(self, text: str) -> None:
        click.echo(f"{time.monotonic() - self._started:6.1f} s  {text}", err=True)


class LiveView:
    """A line on the round, and a table with a row per node if the terminal is wide enough."""

    def __init__(self, live: Live) -> None:
        self._live = live
        self._started = time.monotonic()
        self._step = ""
        self._reading = ""
        self._table: list[str] = []
        live.update(self)

    def step(self, text: str) -> None:
        """A step begins."""
        self._step, self._reading = text, ""

    def read(self, done: int, whole: int) -> None:
        """Show how far the data are read."""
        self._reading = f", {reading_text(done, whole)}" if done < whole else ""

    def update(self, testnet: Testnet, statuses: Sequence[NodeStatus]) -> None:
        """Show the nodes."""
        self._step = summary(testnet, statuses)
        self._table = grid_lines(_HEADINGS, [_node_cells(found) for found in statuses], self._live.console.width)

    def __rich__(self) -> Group:
        """Called for each redraw, so that the seconds go on during a long step."""
        title = f"{time.monotonic() - self._started:5.1f} s  {printable(self._step)}{self._reading}"
        return Group(Text(title, style="bold"), *map(Text, self._table))


def summary(testnet: Testnet, statuses: Sequence[NodeStatus]) -> str:
    """Where the node that is furthest ahead is, in a line."""
    known = [found.status for found in statuses if found.status is not None]
    if not known:
        return "no node responds"
    front = max(known, key=lambda status: status["height"])
    down = [found.name for found in statuses if found.pid is None]
    suffix = f" · {', '.join(down)} down" if down else ""
    if front["round"] is None:
        rounds = testnet.options.rounds * testnet.options.tasks
        return f"{front['settled_rounds']} of {rounds} rounds settled, height {front['height']}{suffix}"
    names = {found.status["account"]: found.name for found in statuses if found.status is not None}
    attempt = f" (attempt {front['attempt'] + 1})" if front["attempt"] else ""
    aggregator = front["aggregator"] or ""
    attested = f"attested {front['attested']}, " if front["attested"] else ""  # a quorum usually comes in one block
    return (
        f"round {front['round']} of {front['rounds']}{attempt}: {front['phase']}, committed {front['committed']} and "
        f"revealed {front['revealed']} of {front['clients']}, {attested}"
        f"aggregator {names.get(aggregator, aggregator[:12])}{suffix}"
    )


def _node_cells(found: NodeStatus) -> list[str]:
    status = found.status
    cells: tuple[object, ...] = (found.name, "", "", found.error or "down", "", "", "")
    if status is not None:
        phase = status["phase"] if found.pid is not None else "down"
        work = filter(None, map(work_text, status.get("progress", ())))
        activity = ", ".join(work) or ", ".join(map(duty_text, status["activity"]))
        metric = metric_cell(status["accuracy"], "post")
        cells = (
            found.name,
            status["height"],
            status["round"],
            phase,
            activity,
            metric,
            plain_tokens(status["balance"]),
        )
    return [printable(cell) for cell in cells]
