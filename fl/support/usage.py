"""Records the choices that code makes while it runs, so that an experiment's report states what really ran.

Outside `recording`, as on a node, nothing is recorded.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from enum import StrEnum


class Used(StrEnum):
    """The kinds of recorded facts. Checkpoints store these values."""

    FUNCTION = "functions"
    """An aggregation function that was applied, after any fallback."""
    STEP = "steps"
    """A further part of the aggregation, in words, such as a server optimiser."""
    CLUSTERS = "clusters"
    """The number of clusters in a round."""
    WEIGHTS = "weights"
    """The clients' weights in that function: `equal` or `samples`."""
    LOCAL_STEPS = "local_steps"
    """The fewest and the most optimiser steps that a round's clients were given."""
    PAY = "pay"
    """The class whose `pay` divided the reward."""
    HOOK = "hooks"
    """A hook of a rule file or package that was called, as `Class.function`."""
    DEFINED = "defined"
    """A function of a rule file or package that is meant to be called, in the same form."""
    EVENT = "events"
    """An `Event`."""


class Event(StrEnum):
    """Circumstances that change the meaning of a run's scores."""

    BOUNDED = "bounded-weights"
    NON_FINITE = "non-finite-outputs"
    NEGATIVE_VARIANCE = "negative-variance"
    EDITED_STATISTICS = "edited-statistics"
    """Only in stored runs of edition 12."""
    NO_BATCH_NORM = "no-batch-norm"
    REESTIMATED_STATISTICS = "reestimated-statistics"
    BFLN_CLUSTERS = "bfln-clusters"
    AUTOMATIC_CLUSTERS = "automatic-clusters"


MEDIAN_STATISTICS = "median of BatchNorm's statistics"
"""A `Used.STEP` of both ledgers and own rules."""

Usage = set[tuple[str, str]]
"""Pairs of a kind and a name."""

_current: ContextVar[Usage | None] = ContextVar("usage", default=None)


@contextmanager
def recording(*, is_separate: bool = False) -> Iterator[Usage]:
    """Collect the facts of this thread. An enclosing recording gets them too, unless this one is separate."""
    outer, usage = _current.get(), Usage()
    token = _current.set(usage)
    try:
        yield usage
    finally:
        _current.reset(token)
        if outer is not None and not is_separate:
            outer |= usage


def record(kind: str, name: str) -> None:
    """Add a fact to the running recording, if there is one."""
    if (usage := _current.get()) is not None:
        usage.add((str(kind), str(name)))
