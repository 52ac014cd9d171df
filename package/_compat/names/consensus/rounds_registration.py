"""Retired names of `bflnode.consensus.rounds.registration`."""

from bflnode.consensus.rounds.registration import _has_enough, _waiting
from bflnode.consensus.store.tree import StateReader


def waits(reader: StateReader) -> tuple[tuple[int, int], ...]:
    """For each task that waits for somebody the header time of its clock, and how far off its deadline was then."""
    return tuple(
        (task.header_ms, task.registration_deadline_ms - task.clock_ms)
        for task in _waiting(reader)
        if not _has_enough(task)
    )
