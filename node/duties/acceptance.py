"""Whether a validator can judge the models of a proposed task: its files are here and are what its specification says.

Not to accept is to refuse. What a person chooses to judge is said in `tasks.policy`.
"""

from functools import partial

import trio

from bflnode.consensus.chain.specification import TaskSpecification
from bflnode.consensus.chain.terms import (
    INITIAL_MODEL,
    NO_BLOB,
    Terms,
    task_files,
)
from bflnode.consensus.chain.transaction import TaskAccept
from bflnode.consensus.codec.rejection import Rejection
from bflnode.consensus.codec.types import BlobId
from bflnode.consensus.rounds.duties import AcceptTask
from bflnode.fl.aggregate.paa_prototypes import SampleLimits, parse_samples
from bflnode.fl.models.architectures import Architecture
from bflnode.fl.models.task_model import TaskModel, manifest_bytes
from bflnode.fl.recipes.module_samples import module_samples
from bflnode.fl.tensors.weights import check_weights, stored_table
from bflnode.node.ingest.datasets import MAX_SAMPLE_FILES_BYTES
from bflnode.node.ingest.recipes import RecipeStore
from bflnode.node.task_model import validation_obstacle
from bflnode.node.task_profile import task_profile
from bflnode.node.workers.handle import JobError
from bflnode.node.workers.jobs import MatrixJob, PublicProbe
from bflnode.storage.blob_store import BlobStore

from .context import DutyContext, read_local_data
from .errors import CannotFulfilError, DatasetUnusableError
from .task_models import approved_recipe, check_model, fetch_method, fetch_task_model
from .waiting import sharing_of


class Acceptance:
    """Accepts tasks for one validator."""

    def __init__(self, tools: DutyContext) -> None:
        self._tools = tools

    async def accept(self, duty: AcceptTask) -> TaskAccept:
        """Fetch a task's files and check them; waits as long as nobody serves them.

        Raises:
            CannotFulfilError: this node could not judge its models.
        """
        specification = duty.specification
        if obstacle := validation_obstacle(specification, duty.terms):
            raise CannotFulfilError(f"task {specification.name!r} is not accepted: {obstacle}")
        try:
            model = await fetch_task_model(self._tools, specification, duty.terms)
            check_model(specification, duty.terms, model)
            profile = task_profile(specification, duty.terms)
            if profile.valuation_needs_approval or profile.aggregation_needs_approval:
                await self._require_recipe(duty, model)
            await self._fetch(duty)
            await self._require_own_files(duty)
            await fetch_method(self._tools, specification, duty.terms)
            await trio.to_thread.run_sync(check_files, self._tools.blobs, specification, model)
            if profile.aggregation_needs_approval:
                await self._try_prototypes(duty, model)
        except (ValueError, Rejection) as error:
            raise CannotFulfilError(f"task {specification.name!r} is not accepted: {error}") from error
        return TaskAccept(duty.task)

    async def _require_recipe(self, duty: AcceptTask, model: TaskModel) -> None:
        """A validator that has to run the task's recipe needs the owner's approval, and a model that builds."""
        if (approved := await approved_recipe(self._tools, duty.task, model)) is not None:
            recipes = RecipeStore(self._tools.gate.store.home)
            await read_local_data(
                duty.specification, partial(recipes.require_built, approved.installation), may_hang=True
            )

    async def _try_prototypes(self, duty: AcceptTask, model: TaskModel) -> None:
        """Run the recipe on the probe set: a validator that accepts may become the task's aggregator."""
        tools, specification = self._tools, duty.specification
        initial = await trio.to_thread.run_sync(tools.blobs.path, specification.initial_model)
        probe_set = await trio.to_thread.run_sync(tools.blobs.path, specification.probe_set)
        probe = PublicProbe(str(probe_set), duty.task, specification.psi)
        approved = await approved_recipe(tools, duty.task, model)
        job = MatrixJob(model.id, (str(initial),), probe, manifest=manifest_bytes(model), recipe=approved)
        try:
            await tools.workers.run(job)
        except JobError as error:
            raise DatasetUnusableError(f"task {specification.name!r} is not accepted: {error.explanation}") from error

    async def _require_own_files(self, duty: AcceptTask) -> None:
        """Acceptance opens a task's files to its parties. A refusal is reconsidered: the requester may be offline."""
        for name, blob in task_files(duty.specification, duty.terms).items():
            if not await self._tools.may_use(duty.requester, blob, duty.task):
                raise DatasetUnusableError(
                    f"task {duty.specification.name!r} is not accepted: its {name} is a restricted file of another "
                    "task, and the requester's node has not shown that it has the file. Connect that node to this one"
                )

    async def _fetch(self, duty: AcceptTask) -> None:
        specification = duty.specification
        requester = self._tools.peers.of_account(duty.requester)
        first = None if requester is None else requester.id
        fetch = partial(self._tools.exchange.fetch, first=first, sharing=sharing_of(self._tools, duty.requester))
        await fetch(specification.initial_model, max_bytes=specification.model_bytes)
        left_bytes = MAX_SAMPLE_FILES_BYTES
        files = further_files(specification, duty.terms)
        files.pop("manifest", None)  # it is here already, and has a limit of its own
        for blob in files.values():
            await fetch(blob, max_bytes=left_bytes)
            left_bytes -= self._tools.blobs.size(blob)
            if left_bytes < 0:
                raise ValueError(f"its {' and '.join(files)} have more than {MAX_SAMPLE_FILES_BYTES} bytes")


def further_files(specification: TaskSpecification, terms: Terms | None) -> dict[str, BlobId]:
    """The files of a task besides its initial model, by name."""
    return {name: blob for name, blob in task_files(specification, terms).items() if name != INITIAL_MODEL}


def check_files(blobs: BlobStore, specification: TaskSpecification, model: Architecture | TaskModel) -> None:
    """Check the initial model and the probe set; what is in the validation set shows only when it is unsealed.

    Raises:
        InvalidWeights: one of them is not what it should be.
        StorageError: one of them isn't here, or the disk is at fault.
    """
    with blobs.opened(specification.initial_model) as data:
        check_weights(data, stored_table(data, model.table))
    if specification.probe_set == NO_BLOB:
        return
    if not isinstance(model, Architecture) and model.manifest.module is not None:
        module_samples(blobs.get(specification.probe_set), model.manifest.module)
    else:
        network = model if isinstance(model, Architecture) else model.network
        parse_samples(blobs.get(specification.probe_set), SampleLimits(network.input_shape, model.classes))


def missing_files(blobs: BlobStore, specification: TaskSpecification, terms: Terms | None = None) -> str:
    """Names of the files of a task that aren't here, for people; empty if all are."""
    return ", ".join(name for name, blob in task_files(specification, terms).items() if not blobs.has(blob))
