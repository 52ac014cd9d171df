"""The sites that a task expects, awaits or lacks, in responses and as text."""

from typing import NotRequired, TypedDict

from bflnode.node.support.formatting import duration

from .bars import Bar

BARRED = "could not register, for low reputation"
"""The phrase of `absence_groups` for the accounts with a `Bar`."""


class SiteCounts(TypedDict):
    """The size of a network, from which a task gets its default numbers of participants."""

    members: int
    sites: int
    """The members that may have data, or the participants of a larger task."""
    active_sites: int
    """An estimate of the sites that will take part, by the tasks that have run."""


class Attendance(TypedDict):
    """The members that are missing from a task, by account."""

    start: str
    """The condition for the first round; empty once it has started."""
    awaited: list[str]
    """Before the first round, the members that have not registered."""
    declined: list[str]
    """Those that have consented on the chain to being left out, instead. An ordinary rejection stays at its site."""
    absent: list[str]
    """After it, the members that have contributed to no round."""
    unaccepted: list[str]
    """Those of the absent members that had a round: their updates were all excluded, or never arrived."""
    joining: NotRequired[list[str]]
    """Those of the absent members that registered late for a running task, and whose first round is not settled."""
    named: NotRequired[list[str]]
    """The present keys of the sites that the task names, if it names any. The other lists then have only these."""
    left_out: NotRequired[list[str]]
    """The members that such a task does not name."""
    barred: NotRequired[list[Bar]]
    """The accounts whose reputation has kept them from registering, if there are any."""


def absence_groups(attendance: Attendance) -> dict[str, list[str]]:
    """The absent members by a phrase for what they did."""
    unaccepted, joining = attendance["unaccepted"], attendance.get("joining", [])
    barred = [bar["account"] for bar in attendance.get("barred", ()) if bar["account"] in attendance["absent"]]
    explained = {*unaccepted, *joining, *barred}
    groups = {
        "took no part": [account for account in attendance["absent"] if account not in explained],
        BARRED: barred,
        "had no update accepted": unaccepted,
        "had no round yet": joining,
    }
    return {phrase: accounts for phrase, accounts in groups.items() if accounts}


def start_text(expected: int, fewest: int, members: int, registration_ms: int, registered: int = 0) -> str:
    """A sentence on the number of sites that a task still waits for; `members` is 0 if it is unknown."""
    if registered >= expected > 0:
        return "Enough sites have registered."
    network = f"{members} member{'s' * (members != 1)}"
    awaited = f"{expected} of {network}" if expected <= members else f"{expected} sites"
    if registered:
        missing = expected - registered
        awaited = f"{missing} more site{'s' * (missing > 1)}: {registered} of {expected} "
        awaited += f"{'have' if registered > 1 else 'has'} registered"
    if 0 < members < expected:
        awaited += f" (the network has {network} with a vote)"
    later = f"; after {duration(registration_ms)} it starts with {fewest}" if fewest < expected else ""
    return f"The task waits for {awaited}{later}."
