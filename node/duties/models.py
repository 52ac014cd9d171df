"""Gives duties the `TaskModel` of their task, and the recipe that the owner has approved for it."""

from functools import partial

import trio

from bflnode.consensus.economy.terms import NO_BLOB, Terms, manifest_id
from bflnode.consensus.rejection import Rejection
from bflnode.consensus.specification import TaskSpecification
from bflnode.consensus.types import Hash
from bflnode.fl.architectures import UnknownArchitecture
from bflnode.fl.manifest import MAX_MANIFEST_BYTES
from bflnode.fl.samples import DatasetError
from bflnode.fl.task_model import TaskModel, task_model
from bflnode.node.config.home import HomeError
from bflnode.node.data.recipes import RecipeStore
from bflnode.node.data.task_models import model_of
from bflnode.node.workers.worker_protocol import RecipeRun

from .context import Tools
from .errors import DatasetUnusableError


async def fetch_task_model(tools: Tools, specification: TaskSpecification, terms: Terms | None) -> TaskModel:
    """The model of a task; waits as long as nobody serves its manifest.

    Raises:
        UnknownArchitecture: this version does not know the model, or the manifest is invalid.
    """
    blob = manifest_id(terms)
    if blob == NO_BLOB:
        return task_model(specification.architecture)
    too_large = UnknownArchitecture(f"its manifest has more than {MAX_MANIFEST_BYTES} bytes")
    try:
        await tools.exchange.fetch(blob, max_bytes=MAX_MANIFEST_BYTES)
    except Rejection as error:
        raise too_large from error
    if tools.blobs.size(blob) > MAX_MANIFEST_BYTES:  # a file that was here already
        raise too_large
    return await trio.to_thread.run_sync(model_of, specification, terms, tools.blobs.get)


async def approved_recipe(tools: Tools, task: Hash, model: TaskModel, dataset: str | None = None) -> RecipeRun | None:
    """The recipe for training on a dataset, or without one for contribution evaluation; None if the model has none.

    Raises:
        DatasetUnusableError: the owner has not approved it for this use, which may still happen.
    """
    if model.manifest.recipe is None:
        return None
    view = tools.context().task(task.hex())
    assert view is not None, "a duty's task is on the chain"
    store, requester = RecipeStore(tools.open_gate().store.home), None if view.is_founding else view.requester
    try:
        return RecipeRun(await trio.to_thread.run_sync(partial(store.installation, model.id, task, requester, dataset)))
    except (DatasetError, HomeError) as error:
        raise DatasetUnusableError(f"task {view.specification.name!r} needs {model.label}: {error}") from error
