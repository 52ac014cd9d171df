"""Turns the recorded calls and sleeps of a run into durations per round. Times are seconds since the epoch."""

import json
import statistics
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path

Interval = tuple[float, float]


@dataclass(frozen=True, slots=True)
class Call:
    """One call of the ClientApp."""

    site: int
    round: int
    process: int
    start: float
    end: float


@dataclass(frozen=True, slots=True)
class Event:
    """A `start` or a `sleep` of one of Flower's processes; see `probe/sitecustomize.py`."""

    kind: str
    program: str
    site: int
    process: int
    start: float
    end: float


@dataclass(frozen=True, slots=True)
class Round:
    """The durations of one round.

    Attributes:
        total_s: from the end of the previous round to the end of this one.
        app_s: inside the ClientApp, mean over sites.
        startup_s: from the start of a ClientApp process to the call, summed over the round's messages, mean over
            sites. It includes imports, and fetching the message from the SuperNode.
        polling_s: see `polling_delay_s`, summed over the round's messages.
    """

    total_s: float
    app_s: float
    startup_s: float
    polling_s: float


def read_lines(path: Path) -> list[dict[str, object]]:
    return [json.loads(line) for line in path.read_text().splitlines()]


def later_rounds(ends: Sequence[float], calls: Sequence[Call], events: Sequence[Event] = ()) -> list[Round]:
    """All rounds but the first, which warms up. `ends` has the end of every round; only Flower has events."""
    started = {event.process: event.start for event in events if event.kind == "start"}
    rounds = []
    for number, (start, end) in enumerate(pairwise(ends), 2):
        by_site: dict[int, list[Call]] = {}
        for call in calls:
            if call.round == number:
                by_site.setdefault(call.site, []).append(call)
        app_s = statistics.mean(sum(call.end - call.start for call in own) for own in by_site.values())
        startup_s = polling_s = 0.0
        if events:
            startup_s = statistics.mean(
                sum(call.start - started[call.process] for call in own) for own in by_site.values()
            )
            slowest = [max(message, key=lambda call: call.end) for message in zip(*by_site.values(), strict=True)]
            polling_s = polling_delay_s((start, end), slowest, events)
        rounds.append(Round(end - start, app_s, startup_s, polling_s))
    return rounds


def polling_delay_s(window: Interval, slowest: Sequence[Call], events: Sequence[Event]) -> float:
    """The time for which a round's critical path sleeps.

    The critical path of a message runs through the site that finishes it last. It sleeps while the ServerApp and that
    site's SuperNode both sleep, and the site's ClientApp process has not started, sleeps too, or has returned. Other
    sites may use the cores meanwhile, so on a shared machine Flower may gain less than this without polling.

    Args:
        window: the round.
        slowest: for each of the round's messages in order, the call that ended last.
        events: of the whole run.
    """
    started = {event.process: event.start for event in events if event.kind == "start"}
    sleeps = [event for event in events if event.kind == "sleep"]
    server = [(one.start, one.end) for one in sleeps if one.program == "flwr-serverapp"]
    delay_s, start = 0.0, window[0]
    for index, call in enumerate(slowest):
        end = window[1]
        if index + 1 < len(slowest):  # the next message goes out when the server wakes up and finds the last reply
            following = min(one.start for one in events if one.program == "flwr-clientapp" and one.start > call.end)
            end = max((wake for _, wake in server if call.end < wake < following), default=call.end)
        fetching = [(one.start, one.end) for one in sleeps if one.process == call.process]
        node = [(one.start, one.end) for one in sleeps if (one.program, one.site) == ("flower-supernode", call.site)]
        waiting = [(start, started[call.process]), *fetching, (call.end, end)]
        delay_s += _overlap_s([waiting, server, node])
        start = end
    return delay_s


def _overlap_s(groups: Sequence[Sequence[Interval]]) -> float:
    """The time that lies in an interval of every group. A group's intervals may overlap."""
    bounds = sorted({bound for group in groups for interval in group for bound in interval})
    return sum(
        end - start
        for start, end in pairwise(bounds)
        if all(any(first <= start and end <= last for first, last in group) for group in groups)
    )
