"""Waits for a task's pending work at one or more sites, for commands, the Python API, trials and tests."""

import math
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial

from bflnode.node.api.errors import ElsewhereError, UnreachableError
from bflnode.node.api.wait_types import Kind, PendingWork, TaskProgress, WorkItem, phase_text
from bflnode.node.support.formatting import printable
from bflnode.node.support.wait_notices import NOTICE_S, RECONNECT_S, Notify, WaitLines

from .work import BASELINE, FINAL_SCORES, PERSONALISATION, ROUND_SCORES, ROUNDS

FIRST_POLL_S, MAX_POLL_S = 0.05, 0.5
"""The pause doubles: most waits are short, and each query takes CPU time from the work."""

IDLE_S = 120.0
"""A node that does not work on its list for this long is given up. Its own pauses last a minute at most."""

BASELINE_SETTING = "set `training.control = false` in the node's config/config.toml, and restart it"

Source = Callable[[str, bool], PendingWork]
"""A site's `pending_work`, given the task and whether to start its baseline. It may raise `UnreachableError`."""

_NOUNS: dict[Kind, str] = {
    PERSONALISATION: "personalised model",
    ROUNDS: "last round",
    ROUND_SCORES: "round scores",
    FINAL_SCORES: "final scores",
    BASELINE: "local-only baseline",
}


def wait_for_work(
    sources: Mapping[str, Source],
    task: str,
    kinds: Collection[Kind],
    notify: Notify,
    *,
    deadline: float = math.inf,
    quiet_s: float = 0.0,
    baseline_switch: str = BASELINE_SETTING,
) -> dict[str, WorkItem]:
    """Wait for as long as any site works on these kinds, also through a restart of its node.

    Args:
        sources: each site's list, by name.
        task: the task's id or number.
        kinds: the work to wait for. `BASELINE` starts a deferred baseline.
        notify: receives the progress.
        deadline: the end of the wait, in `time.monotonic`.
        quiet_s: a shorter wait shows no progress, and a longer one at most a step every `NOTICE_S`.
        baseline_switch: how this caller's user turns baselines off.

    Returns:
        For each site that has not finished, one such item with its `problem`.
    """
    sites = [_Site(name, source, kinds, notify) for name, source in sources.items()]
    progress, shown_from_s = (
        _Progress(notify, baseline_switch, NOTICE_S if quiet_s else 0.0),
        time.monotonic() + quiet_s,
    )
    awaited, pause_s = sites, FIRST_POLL_S
    while awaited := [site for site in awaited if site.poll(task, deadline)]:
        if time.monotonic() >= shown_from_s:
            progress.show(awaited)
        time.sleep(pause_s)
        pause_s = min(2 * pause_s, MAX_POLL_S)
    return {site.name: site.unfinished for site in sites if site.unfinished is not None}


def unfinished_text(name: str, item: WorkItem) -> str:
    """The warning for one result of `wait_for_work`, without a full stop."""
    verb = "are" if item["kind"] in (ROUND_SCORES, FINAL_SCORES) else "is"
    return printable(f"the {_NOUNS[item['kind']]} {verb} unfinished at {name}, and {item['problem']}")


class _Site:
    """One site during a wait. `current` is the item that the wait depends on now."""

    def __init__(self, name: str, source: Source, kinds: Collection[Kind], notify: Notify) -> None:
        self.name, self._source, self._kinds, self._notify = name, source, kinds, notify
        self.current: WorkItem = {"kind": next(iter(kinds)), "rounds": 0, "problem": ""}
        self.progress: TaskProgress | None = None
        self.unfinished: WorkItem | None = None
        self._worked_s = time.monotonic()
        self._lost_s: float | None = None

    def poll(self, task: str, deadline: float) -> bool:
        """Query the site; False once it has finished or is given up."""
        try:
            work = self._source(task, BASELINE in self._kinds)
        except ElsewhereError:
            raise
        except UnreachableError as error:
            return self._may_return(deadline) or self._give_up(str(error))
        wanted = [one for one in work["items"] if one["kind"] in self._kinds]
        if all(one["problem"] for one in wanted):
            self.unfinished = max(wanted, key=lambda one: one["rounds"], default=None)
            return False
        longest = [one for one in wanted if one["kind"] == BASELINE]
        current = next(one for one in (*longest, *work["items"]) if not one["problem"])
        if work["is_working"] or current != self.current or self._lost_s is not None:
            self._worked_s = time.monotonic()
        self.current, self.progress, self._lost_s = current, work["progress"], None
        if time.monotonic() > self._worked_s + IDLE_S:
            return self._give_up(f"its node has not worked on that for {IDLE_S:.0f} s: see `bflnode health`")
        return time.monotonic() < deadline or self._give_up("its node is still working, so wait again")

    def _may_return(self, deadline: float) -> bool:
        if self._lost_s is None:
            self._lost_s, self.progress = time.monotonic(), None
            limit_s = max(0, min(RECONNECT_S, deadline - self._lost_s))
            self._notify(printable(f"lost the connection to {self.name}; retrying for {limit_s:.0f} s"))
        return time.monotonic() < min(deadline, self._lost_s + RECONNECT_S)

    def _give_up(self, problem: str) -> bool:
        self.unfinished = {**self.current, "problem": problem}
        return False


class _Progress:
    """Names each new step at once, and the slowest site's job when a step takes long."""

    def __init__(self, notify: Notify, baseline_switch: str, pause_s: float) -> None:
        self._notify, self._switch, self._lines = notify, baseline_switch, WaitLines(notify)
        self._step: tuple[Kind, int] | None = None
        self._pause_s, self._due_s = pause_s, 0.0

    def show(self, sites: Sequence[_Site]) -> None:
        slowest = max(sites, key=lambda site: site.current["rounds"])
        kind, left = step = slowest.current["kind"], slowest.current["rounds"]
        names = ", ".join(site.name for site in sites if site.current["kind"] == kind)
        line = f"waiting for the {_NOUNS[kind]} of {names}" + f" ({left} round{'s' * (left > 1)} left)" * (left > 0)
        if step != self._step and time.monotonic() >= self._due_s:
            self._step, self._due_s = step, time.monotonic() + self._pause_s
            self._notify(printable(line))
        if kind == BASELINE and self._switch:
            self._notify(f"the baseline takes a large part of a long task's CPU time; to turn it off, {self._switch}")
            self._switch = ""
        detail = line if slowest.progress is None else phase_text(slowest.progress, slowest.name)
        self._lines.update(step, partial(printable, detail))
