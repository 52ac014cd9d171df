"""Gives duties the `TaskModel` or `SumTask` of their task, and the recipe that the owner has approved for it."""

from functools import partial

import trio

from bflnode.consensus.chain.specification import TaskSpecification
from bflnode.consensus.chain.terms import NO_BLOB, Terms, manifest_id, sums_of, update_bytes
from bflnode.consensus.codec.rejection import Rejection
from bflnode.consensus.codec.types import BlobId, Hash
from bflnode.consensus.rounds.duties import Aggregate, AttestTo, MaskUpdate, Train
from bflnode.fl.data.manifest import MAX_MANIFEST_BYTES
from bflnode.fl.data.samples import DatasetError
from bflnode.fl.models.architectures import UnknownArchitecture
from bflnode.fl.models.task_model import TaskModel, task_model
from bflnode.fl.sums import methods
from bflnode.fl.sums.task import SumTask
from bflnode.node.config.home import HomeError
from bflnode.node.data.recipes import RecipeStore
from bflnode.node.data.task_models import model_of
from bflnode.node.workers.sum_jobs import max_state_bytes, sum_files, sum_task
from bflnode.node.workers.worker_protocol import RecipeRun, SumRound

from .context import Tools
from .errors import CannotFulfilError, DatasetUnusableError


async def fetch_task_model(tools: Tools, specification: TaskSpecification, terms: Terms | None) -> TaskModel:
    """The model of a task; waits as long as nobody serves its manifest.

    Raises:
        UnknownArchitecture: this version does not know the model, or the manifest is invalid.
    """
    blob = manifest_id(terms)
    if blob == NO_BLOB:
        return task_model(specification.architecture)
    await _fetch_bounded(tools, blob, "manifest", MAX_MANIFEST_BYTES)
    return await trio.to_thread.run_sync(model_of, specification, terms, tools.blobs.get)


async def _fetch_bounded(tools: Tools, blob: BlobId, name: str, max_bytes: int) -> None:
    too_large = UnknownArchitecture(f"its {name} has more than {max_bytes} bytes")
    try:
        await tools.exchange.fetch(blob, max_bytes=max_bytes)
    except Rejection as error:
        raise too_large from error
    if tools.blobs.size(blob) > max_bytes:  # a file that was here already
        raise too_large


async def fetch_sum_task(tools: Tools, specification: TaskSpecification, terms: Terms) -> SumTask:
    """The method of a task on sums; waits as long as nobody serves its schema or manifest.

    Raises:
        CannotFulfilError: the method cannot run with them, or its vectors have another size than the terms say.
    """

    def resolve() -> SumTask:
        task = sum_task(specification, terms, tools.blobs.get)
        if (size := methods.update_bytes(task)) != (stated := update_bytes(specification, terms)):
            raise ValueError(f"its vectors have {size} bytes, but its terms say {stated}")
        return task

    try:
        for blob in sum_files(terms):
            await _fetch_bounded(tools, blob, "schema or manifest", MAX_MANIFEST_BYTES)
        return await trio.to_thread.run_sync(resolve)
    except ValueError as error:
        raise CannotFulfilError(f"cannot run task {specification.name!r}: {error}") from error


async def fetch_sum_round(tools: Tools, duty: Train | MaskUpdate | Aggregate | AttestTo, base: BlobId) -> SumRound:
    """The round of a duty in a task on sums, with its files in the blob store. Raises as `fetch_sum_task`."""
    terms, sums = duty.terms, sums_of(duty.terms)
    assert terms is not None and sums is not None, "the task sums vectors"  # noqa: PT018
    task, paths = await fetch_sum_task(tools, duty.specification, terms), []
    for blob, max_bytes in ((base, duty.specification.model_bytes), (duty.state, max_state_bytes(sums))):
        if blob != NO_BLOB:
            await tools.exchange.fetch(blob, max_bytes=max_bytes)
        paths.append("" if blob == NO_BLOB else str(await trio.to_thread.run_sync(tools.blobs.path, blob)))
    return SumRound(task, duty.slot.number, *paths)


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
