"""Sentences on a task that waits for sites to approve it."""

from bflnode.node.api.learning_types import Task
from bflnode.node.support.formatting import duration

from .members import Labels

LONG_WAIT_MS = 3_600_000
"""A shorter timer runs out before the sites could approve a second task."""


def missing_text(task: Task, label: Labels, own: str = "") -> str:
    """The members that have not registered, without the account `own`; empty if there are none."""
    awaited = [account for account in task["attendance"]["awaited"] if account != own]
    return ", ".join(sorted(map(label, awaited)))


def awaited_text(task: Task, label: Labels, own: str = "") -> str:
    """`missing_text`, with the number that the task needs if that is not all. `own` counts as registered."""
    awaited = task["attendance"]["awaited"]
    needed: int = task["specification"]["clients_start"] - task["clients"] - (own in awaited)
    if needed <= 0:
        return ""
    return f"any {needed} of " * (needed < len(awaited) - (own in awaited)) + missing_text(task, label, own)


def sooner_text(task: Task) -> str:
    """How the requester starts a task without its missing sites; empty if the timer is short, or all are needed."""
    specification = task["specification"]
    fewer = specification["clients_start"] - 1
    if not _waits_long(task) or fewer < max(2, (task["colluders"] or 0) + 2):
        return ""
    if "named" in task["attendance"]:
        return (
            f"its requester runs `bflnode task cancel {task['number']}`, and publishes it again with fewer names in "
            "--set sites"
        )
    sites = min(fewer, max(task["clients"], specification["clients_min"]))
    return (
        f"its requester runs `bflnode task cancel {task['number']}`, and publishes it again with --set "
        f"participants={sites}. That task starts once {sites} sites have approved it"
    )


def rejection_text(task: Task) -> str:
    """The effect of a site's rejection on a long wait; otherwise empty."""
    if not _waits_long(task):
        return ""
    wait = duration(task["specification"]["deadlines"]["registration_ms"])
    sooner = f" To start without this site, {text}." if (text := sooner_text(task)) else ""
    return f"A rejection does not end the task's wait of {wait} for this site: tell its requester.{sooner}"


def _waits_long(task: Task) -> bool:
    is_waiting = bool(task["attendance"]["start"])
    specification = task["specification"]
    is_long = specification["deadlines"]["registration_ms"] > LONG_WAIT_MS
    return is_waiting and is_long and task["terms"] is not None and task["clients"] < specification["clients_start"]
