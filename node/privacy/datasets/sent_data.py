"""How much of a site's data a task has received without noise, according to the ledger and the chain together.

A registration alone is not a release of sums or models. The gate's refusals, the warnings that announce them, `status`
and the audit report all ask `sent_without_noise`, so that they agree.
"""

from collections.abc import Sequence
from enum import StrEnum

from bflnode.node.privacy.context import TaskView
from bflnode.node.privacy.guarantee import is_of_table
from bflnode.node.privacy.ledger import Event, LedgerEntry


class Sent(StrEnum):
    """The most revealing data that a participant has sent without noise. The audit report has these values."""

    NOTHING = "nothing"
    ROW_COUNT = "row_count"
    """Only a registration with the exact number of rows. Peers may have seen it even if no block includes it."""
    POSSIBLY_UPDATES = "possibly_updates"
    """A registration without secure aggregation. It can have exact class counts, and members can fetch an update
    that neither the chain nor a restored ledger shows."""
    UPDATES = "updates"
    """Sums, models, metrics or probe samples."""

    @property
    def allows_differencing(self) -> bool:
        """Whether subtracting it from a later exact result may expose a person's values."""
        return self in (Sent.POSSIBLY_UPDATES, Sent.UPDATES)


def sent_without_noise(task: TaskView, entries: Sequence[LedgerEntry]) -> Sent:
    """This member's releases in a task, under any of its keys, given the task's ledger entries.

    A masked update leaves only after the whole cohort has revealed, so the chain shows every one that a ledger lacks.
    Files that the member published as the requester are not covered.
    """
    if task.is_private:
        return Sent.NOTHING
    is_readable = task.profile.colluders is None
    events = {entry.event for entry in entries if entry.cost is None} - {Event.PUBLISHED}
    # Under secure aggregation, a MODEL entry is an update that is still held in the home.
    outputs = events - {Event.REGISTRATION, *([] if is_readable else [Event.MODEL])}
    is_summed = bool(task.cohort) or any(entry.cohort for entry in entries)
    if outputs or is_summed or (task.participant is not None and task.participant.included):
        return Sent.UPDATES
    if task.participant is None and Event.REGISTRATION not in events:
        return Sent.NOTHING
    has_class_counts = task.profile.publishes_class_counts and not is_of_table(task.terms)
    if has_class_counts or (task.participant is not None and is_readable):
        return Sent.POSSIBLY_UPDATES
    return Sent.ROW_COUNT if task.profile.publishes_count else Sent.NOTHING
