"""Blocks as a table, and as a stream of lines that continues across the node's restarts."""

import json
import math
from typing import TYPE_CHECKING, NoReturn

import click

from bflnode.node.actions.waiting import POLL_S, HaltWatch, Reconnection
from bflnode.node.api.errors import UnreachableError
from bflnode.node.cli.console.members import Labels, labels_of
from bflnode.node.cli.console.options import CommandError, rpc_token_file, rpc_url
from bflnode.node.cli.console.output import notify, pause_output, printable, table, until_closed
from bflnode.node.support.formatting import moment, short

if TYPE_CHECKING:
    from bflnode.node.api.chain_types import BlockLine
    from bflnode.node.config.home import Home
    from bflnode.node.queries.reader import Reader

BATCH = 100
"""The most blocks that a node lists in one answer."""


def render_blocks(blocks: "list[BlockLine]", before: int | None, label: Labels) -> None:
    """Print the table of `chain list`."""
    table(
        ["height", "block id", "time (UTC)", "proposer", "transactions"],
        [_cells(block, label) for block in blocks],
        empty="this node has no blocks yet" if before is None else f"this node has no blocks below height {before}",
    )


def _cells(block: "BlockLine", label: Labels) -> tuple[str, ...]:
    kinds = {kind: block["kinds"].count(kind) for kind in dict.fromkeys(block["kinds"])}
    return (
        str(block["height"]),
        short(block["id"]),
        moment(block["time_ms"]).removesuffix(" UTC"),
        label(block["proposer"]) + (f", round {block['agreement_round']}" if block["agreement_round"] else ""),
        ", ".join(kind if count == 1 else f"{count} {kind}" for kind, count in kinds.items()) or "none",
    )


def follow_blocks(home: "Home", count: int, *, as_json: bool) -> None:
    """Print the latest blocks and then each new one, until an interrupt or until the output's reader has gone."""
    url = rpc_url()
    reconnection = Reconnection(home.require() if url is None else None, notify, pause_output)
    follower = _Follower(home, count, reconnection, as_json=as_json)
    with until_closed():
        reconnection.run(lambda: follower.follow(url), limit_s=math.inf)


class _Follower:
    """Prints each height once and in order, over any number of connections."""

    def __init__(self, home: "Home", count: int, reconnection: Reconnection, *, as_json: bool) -> None:
        self._home, self._count, self._reconnection, self._as_json = home, count, reconnection, as_json
        self._chain_id = ""
        self._next_height = 0

    def follow(self, url: str | None) -> NoReturn:
        """Print blocks until the connection is lost. It never opens a stopped home, whose node could not start then."""
        from bflnode.node.queries.reader import LiveReader, client_for, connect, find_running

        if url is not None:
            reader = connect(url, token_file=rpc_token_file())
        elif (running := find_running(self._home)) is not None:
            reader = LiveReader(client_for(self._home, running))
        else:
            raise UnreachableError(f"no node runs on {self._home.root}: {self._home.how_to_start}")
        with reader:
            self._begin(reader)
            halt, was_halted = HaltWatch(reader), False
            while True:
                height = reader.head()["height"]
                self._reconnection.note_answer()
                if height >= self._next_height:
                    self._print_up_to(reader, min(height, self._next_height + BATCH - 1))
                    halt, was_halted = HaltWatch(reader), False
                    continue
                if not was_halted:
                    halt.update()
                    if was_halted := bool(halt.text):
                        notify(halt.text.removeprefix(". "))
                pause_output(POLL_S)

    def _begin(self, reader: "Reader") -> None:
        status = reader.status()
        if not self._chain_id:
            self._chain_id = status["chain_id"]
            self._next_height = max(status["base"], status["height"] - self._count) + 1
        elif status["chain_id"] != self._chain_id:
            raise CommandError("the node now has another chain: repeat the command to follow that one")

    def _print_up_to(self, reader: "Reader", last: int) -> None:
        blocks = reader.blockchain(count=last - self._next_height + 1, before=last + 1)[::-1]
        first = blocks[0]["height"] if blocks else max(last, reader.status()["base"]) + 1
        label = Labels({}) if self._as_json else labels_of(reader)
        if first > self._next_height:
            notify(f"skipping blocks {self._next_height} to {first - 1}: the node's chain now starts from a snapshot")
        for block in blocks:
            line = "{}  {}  {}  proposer {}  transactions: {}".format(*map(printable, _cells(block, label)))
            click.echo(json.dumps(block) if self._as_json else line)
        self._next_height = max(first, last + 1)
