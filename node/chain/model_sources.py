"""Finds the earlier tasks that trained the model which a task scores or continues."""

from collections.abc import Callable, Sequence
from typing import Protocol, TypeVar

from bflnode.consensus.chain.specification import TaskSpecification
from bflnode.consensus.chain.terms import Terms
from bflnode.consensus.codec.types import BlobId, Hash
from bflnode.consensus.state.tables import SETTLED
from bflnode.consensus.state.tree import StateReader
from bflnode.node.task_profile import TaskProfile, profile_of
from bflnode.storage.task_archives import MissingArchiveError


class _Task(Protocol):
    @property
    def id(self) -> Hash: ...

    @property
    def specification(self) -> TaskSpecification: ...

    @property
    def terms(self) -> Terms | None: ...


AnyTask = TypeVar("AnyTask", bound=_Task)

MayHaveTrained = Callable[[Hash, BlobId], bool]
"""Whether a model is, or may be, from a round of the task with this id."""


def uses_initial_model(profile: TaskProfile) -> bool:
    """Whether a task trains or scores a model, unlike a statistical analysis."""
    return profile.has_model or profile.method == "evaluate"


def possible_sources(task: AnyTask, tasks: Sequence[AnyTask]) -> list[AnyTask]:
    """The training tasks of the same architecture that precede a task in `tasks`, newest first."""
    found = []
    for other in tasks:
        if other.id == task.id:
            break
        if other.specification.architecture == task.specification.architecture and profile_of(other).has_model:
            found.append(other)
    return found[::-1]


def model_sources(task: AnyTask, candidates: Sequence[AnyTask], may_have_trained: MayHaveTrained) -> list[AnyTask]:
    """Those of `possible_sources` that trained a task's initial model, or a model that it was trained from."""
    models, found = {task.specification.initial_model}, []
    for other in candidates:
        start = other.specification.initial_model
        if any(may_have_trained(other.id, model) for model in models - {start}):
            found.append(other)
            models.add(start)
    return found


def may_have_trained(history: StateReader, task: Hash, model: BlobId) -> bool:
    """A `MayHaveTrained` from the chain's records. A task whose archive is missing may have trained any model."""
    try:
        for _, settled in SETTLED.scan(history, task):
            outputs = () if settled.aggregation is None else settled.aggregation.outputs
            if model in outputs or any(one.revealed and one.revealed.model == model for one in settled.clients):
                return True
    except MissingArchiveError:
        return True
    return False
