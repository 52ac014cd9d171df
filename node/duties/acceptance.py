"""Whether a validator can judge the models of a proposed task: its files are here and are what its specification says.

Not to accept is to refuse. What a person chooses to judge is said in `tasks.policy`.
"""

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
from bflnode.fl.aggregate.prototypes import SampleLimits, parse_samples
from bflnode.fl.models.architectures import Architecture
from bflnode.fl.models.task_model import TaskModel
from bflnode.fl.tensors.weights import check_weights
from bflnode.node.data.datasets import MAX_SAMPLE_FILES_BYTES
from bflnode.node.data.task_dependencies import validation_obstacle
from bflnode.node.task_profile import task_profile
from bflnode.storage.blob_store import BlobStore

from .context import Tools
from .errors import CannotFulfilError
from .models import approved_recipe, check_model, fetch_method, fetch_task_model


class Acceptance:
    """Accepts tasks for one validator."""

    def __init__(self, tools: Tools) -> None:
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
            if task_profile(specification, duty.terms).valuation_needs_approval:
                await approved_recipe(self._tools, duty.task, model)
            await self._fetch(duty)
            await fetch_method(self._tools, specification, duty.terms)
            await trio.to_thread.run_sync(check_files, self._tools.blobs, specification, model)
        except (ValueError, Rejection) as error:
            raise CannotFulfilError(f"task {specification.name!r} is not accepted: {error}") from error
        return TaskAccept(duty.task)

    async def _fetch(self, duty: AcceptTask) -> None:
        specification = duty.specification
        requester = self._tools.peers.of_account(duty.requester)
        first = None if requester is None else requester.id
        await self._tools.exchange.fetch(specification.initial_model, max_bytes=specification.model_bytes, first=first)
        left_bytes = MAX_SAMPLE_FILES_BYTES
        files = further_files(specification, duty.terms)
        files.pop("manifest", None)  # it is here already, and has a limit of its own
        for blob in files.values():
            await self._tools.exchange.fetch(blob, max_bytes=left_bytes, first=first)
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
        check_weights(data, model.table)
    if specification.probe_set != NO_BLOB:
        network = model if isinstance(model, Architecture) else model.network
        parse_samples(blobs.get(specification.probe_set), SampleLimits(network.input_shape, model.classes))


def missing_files(blobs: BlobStore, specification: TaskSpecification, terms: Terms | None = None) -> str:
    """Names of the files of a task that aren't here, for people; empty if all are."""
    return ", ".join(name for name, blob in task_files(specification, terms).items() if not blobs.has(blob))
