"""Warns a site when the model that a task scores or continues may have been trained on today's test samples.

The warning is for the owner only. Functions raise as `DatasetStore` does.
"""

from collections.abc import Sequence

from bflnode.node.chain.model_sources import MayHaveTrained, model_sources, possible_sources, uses_initial_model
from bflnode.node.privacy.context import GateContext, TaskView
from bflnode.node.privacy.guarantee import is_of_table
from bflnode.node.support.formatting import listed, short

from .store import DatasetStore
from .used_data import used_data


def sources_with_other_split(
    store: DatasetStore, context: GateContext, task: TaskView, may_have_trained: MayHaveTrained
) -> list[TaskView]:
    """The tasks that trained a task's model, and in which this site may have had another train/test split."""

    def has_other_split(other: TaskView) -> bool:
        if other.participant is None:
            return False
        return used_data(store, other).may_have_new_split(is_table=is_of_table(other.terms))

    if not uses_initial_model(task.profile):
        return []
    candidates = possible_sources(task, context.tasks)
    if not any(map(has_other_split, candidates)):  # spares reading their rounds
        return []
    return list(filter(has_other_split, model_sources(task, candidates, may_have_trained)))


def split_warning(store: DatasetStore, task: TaskView, sources: Sequence[TaskView], dataset: str = "") -> str:
    """The warning about `sources_with_other_split` for one dataset, or for any; empty if none of them used it."""
    names = [
        f"{one.specification.name!r} ({short(one.key)})"
        for one in sources
        if not dataset or used_data(store, one).may_be(dataset)
    ]
    if not names:
        return ""
    scores = "this site's test metrics" if task.profile.has_model else "the pooled metrics"
    return (
        f"task{'s' * (len(names) > 1)} {listed(names)} may have trained this model on today's test samples: this home "
        f"is new or its dataset has changed since, and so has the train/test split. This can make {scores} too good: "
        "tell the requester, or stay out of the task"
    )
