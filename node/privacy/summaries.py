"""What a task's summary says about one account's releases, for archived tasks and for a continued network."""

from collections.abc import Sequence
from dataclasses import dataclass
from functools import reduce
from operator import or_

from bflnode.consensus.chain.task import Task
from bflnode.consensus.codec.types import AccountId
from bflnode.consensus.state.archive import ClientSummary, TaskSummary
from bflnode.node.task_profile import profile_of


@dataclass(frozen=True, slots=True)
class Releases:
    """An account's part in a task.

    Attributes:
        client: the registration of its newest key.
        rounds: the rounds of a private task that are charged to it, as the bits of an integer.
        summed: the rounds of a masked task whose sum included it, likewise.
    """

    client: ClientSummary
    rounds: int
    summed: int


def releases_of(task: Task, summary: TaskSummary, keys: Sequence[AccountId]) -> Releases | None:
    """The part of the account that has had these keys, the newest first; None if it never registered."""
    if not (own := summary.clients_among(keys)):
        return None
    is_private = task.terms is not None and task.terms.epsilon_milli > 0
    if profile_of(task).needs_all_updates:  # masks
        summed = _union(*(client.revealed for client in own))
        return Releases(own[0], summed if is_private else 0, summed)
    rounds = _union(summary.repeated, *(client.committed for client in own))
    if task.attempt and summary.last_settled < task.round:  # the COMMITs of its void attempts are forgotten
        rounds |= 1 << task.round
    return Releases(own[0], rounds if is_private else 0, 0)


def summed_with(summary: TaskSummary, summed: int) -> tuple[AccountId, ...]:
    """The accounts in the masked sums of these rounds, ascending."""
    return tuple(one.account for one in summary.clients if int.from_bytes(one.revealed, "little") & summed)


def as_bitmap(rounds: int) -> bytes:
    """The bitmap of these rounds, of at least one byte."""
    return rounds.to_bytes(max(1, (rounds.bit_length() + 7) // 8), "little")


def _union(*bitmaps: bytes) -> int:
    return reduce(or_, (int.from_bytes(bitmap, "little") for bitmap in bitmaps))
