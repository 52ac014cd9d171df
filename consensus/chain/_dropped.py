"""Whether a participant was dropped from a task for missed rounds, as opposed to having left it."""

from .task import MISSES_BEFORE_LEAVING


def is_dropped(misses: int, *, is_leaving: bool) -> bool:
    """Whether these fields of a `Participant` mean that it did not choose to leave, so that its node registers again.

    A dropped participant may also be expelled, or its key removed; those have their own records.
    """
    return is_leaving and misses == MISSES_BEFORE_LEAVING
