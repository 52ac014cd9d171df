"""The aggregator's work in an experiment: the jobs of the validators' `RoundScheme`, run in this process."""

from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass, replace
from pathlib import Path

from bflnode.consensus.chain.transaction import AggregateBody
from bflnode.consensus.codec.types import BlobId
from bflnode.fl.support.usage import Used, record
from bflnode.node.workers.aggregation.schemes import ModelScheme, round_inputs, round_labels, round_scheme
from bflnode.node.workers.handlers import run_job
from bflnode.node.workers.jobs import (
    AggregateJob,
    MatrixJob,
    MatrixResult,
    Result,
    ScreenJob,
    ScreenResult,
    UpdateMatrixJob,
)

from .chain import Offer
from .file import ExperimentError
from .store import RunFolder


@dataclass(frozen=True, slots=True)
class RunFiles:
    """A run's files as a `BlobReader`. The manifest stays in memory; all others are in the run's folder."""

    folder: RunFolder
    manifest_id: BlobId
    manifest: bytes

    def get(self, blob: BlobId) -> bytes:
        """The content of a file."""
        return self.manifest if blob == self.manifest_id else self.folder.model(blob.hex())

    def size(self, blob: BlobId) -> int:
        """The size of a file in bytes."""
        return len(self.get(blob))

    def opened(self, blob: BlobId) -> AbstractContextManager[bytes]:
        """The content of a file, to be read by range."""
        return nullcontext(self.get(blob))

    def path(self, blob: BlobId) -> Path:
        """The place of a file in the run's folder."""
        return self.folder.model_path(blob.hex())


@dataclass(frozen=True, slots=True)
class Aggregator:
    """Aggregates the rounds of one run.

    Attributes:
        files: has the round's updates, base models and optimiser moments, and receives the outputs.
        probe_file: for a built-in network, gives the content of the probe set or of the aggregator's own probe.
        compare_prototypes: for a recipe's classifier, replaces the job that would start the recipe's process.
    """

    files: RunFiles
    probe_file: Callable[[Offer], bytes] | None = None
    compare_prototypes: Callable[[MatrixJob], MatrixResult] | None = None

    def aggregate(self, offer: Offer) -> AggregateBody:
        """Screen, compare, cluster and aggregate the offered updates, and store the outputs.

        Raises:
            ExperimentError: a stored file is missing or damaged.
        """
        duty, folder = offer.duty, self.files.folder
        assert duty is not None, "the ledger made this offer"
        scheme, inputs = round_scheme(duty.specification, duty.terms, self.files), round_inputs(duty, offer.opening)
        assert isinstance(scheme, ModelScheme), "experiments refuse tasks on sums"
        needed = [*inputs.updates, *scheme.input_files(inputs)]
        if probe := scheme.probe_file(inputs):
            needed.append(probe)
            if self.probe_file is not None:
                folder.put_model(probe.hex(), self.probe_file(offer))
        paths = {blob: str(self.files.path(blob)) for blob in needed}

        if screen_job := scheme.screen_job(inputs, paths):
            measured = self._run(screen_job)
            assert isinstance(measured, ScreenResult)
            inputs = inputs.screened(measured)
        if (triangle := inputs.triangle) is None:
            compared = self._run(scheme.similarity_job(inputs, paths))
            assert isinstance(compared, MatrixResult)
            triangle = compared.triangle
        labels = round_labels(duty, inputs, triangle)
        plan = scheme.plan_outputs(inputs, paths, triangle, labels, folder.output_path)
        assert isinstance(plan.job, AggregateJob)
        if plan.job.step is not None:
            record(Used.STEP, str(plan.job.step.optimiser))
        body, outputs = scheme.collect(inputs, plan, self._run(plan.job))

        for output in outputs:
            folder.adopt_model(output.id.hex(), output.path)
        return body

    def _run(self, job: ScreenJob | MatrixJob | UpdateMatrixJob | AggregateJob) -> Result:
        try:
            if isinstance(job, MatrixJob) and self.compare_prototypes is not None:
                return self.compare_prototypes(job)
            # The ledger of a `[[methods]]` entry may name no manifest, but a recipe's tensors are known only from it.
            return run_job(replace(job, manifest=self.files.manifest), lambda *_: None, threads=1)
        except (OSError, ValueError) as error:
            raise ExperimentError(f"cannot aggregate the round ({error}): {self.files.folder.remedy}") from error
