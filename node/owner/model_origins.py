"""Finds where a scored model comes from. Weights that a requester has crafted can single out one test patient."""

from contextlib import suppress
from functools import partial

from bflnode.consensus.chain.terms import scores_initial_model, selection_of
from bflnode.consensus.codec.types import BlobId, Hash
from bflnode.node.api.errors import STORAGE_FAILED, InspectionError, RpcError
from bflnode.node.api.methods import NodeApi
from bflnode.node.privacy.context import GateContext, TaskView
from bflnode.node.privacy.datasets.new_splits import sources_with_other_split
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.disclosure.exact import is_evaluation
from bflnode.node.support.formatting import short
from bflnode.storage.task_archives import MissingArchiveError

UNKNOWN_ORIGIN = (
    "weights that the requester supplied, which are NOT a known result of this chain. Crafted weights can single out "
    "one person: unless the task trains from scratch, ask the requester where they come from"
)


def model_origins(reader: NodeApi, context: GateContext) -> dict[str, str]:
    """The origin of the model of each open task that scores its requester's weights, by task id."""
    return {task.key: _origin(reader, context, task) for task in context.open_tasks if _scores_supplied_model(task)}


def split_sources(reader: NodeApi, store: DatasetStore, context: GateContext) -> dict[str, list[TaskView]]:
    """`sources_with_other_split` of each open task, by task id."""
    may_have_trained = partial(_may_have_trained, reader)
    return {task.key: sources_with_other_split(store, context, task, may_have_trained) for task in context.open_tasks}


def _may_have_trained(reader: NodeApi, task: Hash, model: BlobId) -> bool:
    """A task whose records cannot be read may have trained any model."""
    try:
        return any(line["id"] == model.hex() for line in reader.models(task=task.hex()))
    except MissingArchiveError:
        return True
    except RpcError as error:
        return error.code == STORAGE_FAILED
    except InspectionError:
        return False


def _scores_supplied_model(task: TaskView) -> bool:
    if not task.profile.has_model:
        return is_evaluation(task)
    selection = selection_of(task.terms)
    return selection is not None and (not selection.trains or scores_initial_model(task.terms))


def _origin(reader: NodeApi, context: GateContext, task: TaskView) -> str:
    """A task that only started from the same weights does not vouch for them."""
    model, architecture = task.specification.initial_model, task.specification.architecture
    for other in reversed(context.tasks):
        theirs = other.specification
        if not other.profile.has_model or theirs.architecture != architecture or theirs.initial_model == model:
            continue
        with suppress(InspectionError, RpcError, MissingArchiveError):
            found = reader.model(identifier=model.hex(), task=other.key)
            part = "took no part" if other.participant is None else "took part"
            return f"from task {theirs.name!r} ({short(other.key)}), in which this site {part}: {found['origin']}"
    return UNKNOWN_ORIGIN
