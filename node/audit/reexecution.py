"""Recomputes a settled round's aggregation and a task's losses from stored files, and reports the first fault.

The task's `RoundScheme` says what is computed and compared; `verify` walks over the chain.
"""

import tempfile
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from enum import StrEnum
from math import inf
from pathlib import Path
from typing import Any, TypeVar, cast

from bflnode.consensus.chain.specification import TaskSpecification
from bflnode.consensus.chain.task import Aggregation, SettledClient, SettledRound
from bflnode.consensus.chain.terms import NO_BLOB, Terms
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.codec.types import BlobId
from bflnode.consensus.economy.shapley import TOLERANCE, Coalition, agree, coalitions, packed, unpacked
from bflnode.consensus.economy.shapley_phases import players
from bflnode.consensus.rounds.clustering.roster import recorded_source
from bflnode.consensus.rounds.screening.verdicts import context_for, measured_positions
from bflnode.consensus.state.task_tables import ShapleyEvaluation
from bflnode.fl.models.task_model import TaskModel, manifest_bytes, task_model
from bflnode.fl.recipes import RecipeError
from bflnode.node.task_profile import defines_inputs
from bflnode.node.workers.aggregation.coalitions import UnusableError, coalitions_job, open_validation, round_files
from bflnode.node.workers.aggregation.schemes import Paths, RoundInputs, RoundScheme, round_scheme, wrong_measurement
from bflnode.node.workers.handle import JobError, WorkerError
from bflnode.node.workers.jobs import (
    CoalitionsJob,
    JobWith,
    MatrixJob,
    MatrixResult,
    RecipeRun,
    RefusalReason,
    UnsettledJob,
)
from bflnode.storage.blob_files import StagedBlob
from bflnode.storage.blob_store import BlobStore
from bflnode.storage.errors import CorruptBlobError, MissingError, from_os_error

from .recipes import NotRecomputedError

_ModelJob = TypeVar("_ModelJob", MatrixJob, CoalitionsJob)
_Result = TypeVar("_Result")

_MODEL_JOBS = (MatrixJob, UnsettledJob, CoalitionsJob)
"""The jobs that import torch to run a built-in network."""

RunInWorker = Callable[[JobWith[Any]], object]
"""Runs a job in another process, and returns its result; raises `WorkerError`."""


class Check(StrEnum):
    """What a fault was found by. The text is stable: it appears in reports."""

    STORED = "stored"
    """The store can't give back what it should hold."""
    INDEX = "index"
    """Header, indexes or account history that are stored beside the blocks don't agree with them."""
    BLOCK = "block"
    """A rule about the block itself; the fault's `rule` is the ledger's reason."""
    COMMIT = "commit"
    """The precommits stored for the block don't make it final."""
    STATE = "state"
    """The live state isn't what the blocks lead to."""
    MODEL = "model"
    """A stored model or probe set is not what its id says, or nothing that can be aggregated."""
    OUTPUT = "output"
    """Level 2: aggregating the models again gives other bytes."""
    PROBE = "probe"
    """The samples that an aggregator published are not of one category."""
    MATRIX = "matrix"
    """Level 3: a similarity is further from the recomputed one than the task's tolerance."""
    VALUE = "value"
    """A loss that a contract was valued by isn't that of the stored models on its validation set."""
    PAYOUT = "payout"
    """The state holds another payout than the blocks lead to, or one that the formula doesn't give."""


@dataclass(frozen=True, slots=True)
class ChainFault:
    """The first thing that is wrong.

    Attributes:
        height: of the block concerned; for a learning round, of the block that settled it.
        check: what was checked.
        rule: which rule of that check, in a word.
        subject: what it is about: a transaction, a model, a pair of clients.
        expected: what it should be.
        got: what it is.
    """

    height: int
    check: Check
    rule: str
    subject: str
    expected: str
    got: str


class FaultError(Exception):
    """A fault of the chain."""

    def __init__(self, fault: ChainFault) -> None:
        self.fault = fault
        super().__init__(fault)


@dataclass(frozen=True, slots=True)
class _Audit:
    """What all kinds of execution again share: files, jobs and faults."""

    height: int
    specification: TaskSpecification
    blobs: BlobStore
    manifest: BlobId = field(default=NO_BLOB, kw_only=True)
    find_recipe: Callable[[TaskModel], RecipeRun] | None = field(default=None, kw_only=True)
    run_in_worker: RunInWorker | None = field(default=None, kw_only=True)

    @property
    def _runs_recipe(self) -> bool:
        return not defines_inputs(self.specification.architecture)

    def _model(self) -> TaskModel:
        """The task's model; raises `NotRecomputedError` without a recipe's manifest."""
        if not self._runs_recipe:
            return task_model(self.specification.architecture)
        if self._find([self.manifest])[1]:
            raise NotRecomputedError("the task's manifest is no longer stored")
        try:
            return task_model(self.specification.architecture, self.blobs.get(self.manifest))
        except ValueError as error:
            raise self._found(Check.MODEL, "format", self._name(), "a valid manifest", str(error)) from error

    def _with_code(self, job: _ModelJob) -> _ModelJob:
        """The job with the recipe that it needs, if any; raises `NotRecomputedError`."""
        if not self._runs_recipe:
            return job
        if self.find_recipe is None:
            raise NotRecomputedError("this audit runs no recipe")
        model = self._model()
        return replace(job, manifest=manifest_bytes(model), recipe=self.find_recipe(model))

    @property
    def _caveat(self) -> str:
        """An addition to a value that a recipe computed."""
        return " (with this machine's libraries, which the recipe's hash does not cover)" if self._runs_recipe else ""

    def _name(self) -> str:
        """What is executed again, for people."""
        raise NotImplementedError

    def _find(self, needed: Sequence[BlobId]) -> tuple[dict[BlobId, str], tuple[BlobId, ...]]:
        """Files of the blobs that are here, and the others."""
        paths: dict[BlobId, str] = {}
        missing: list[BlobId] = []
        for blob in needed:
            if missing and not self.blobs.has(blob):  # one gap is enough: a fetching store need not ask for the rest
                missing.append(blob)
                continue
            try:
                paths[blob] = str(self.blobs.path(blob).absolute())
            except CorruptBlobError as error:
                raise self._found(Check.MODEL, "content-id", blob.hex(), blob.hex(), error.cause) from error
            except MissingError:
                missing.append(blob)
        return paths, tuple(missing)

    def _run(self, job: JobWith[_Result], place: Path) -> _Result:
        from bflnode.node.workers.handlers import run_job

        try:
            if self.run_in_worker and isinstance(job, _MODEL_JOBS) and not self._runs_recipe:
                try:
                    return cast(_Result, self.run_in_worker(job))
                except WorkerError as error:
                    # Bad input is run again here, because the worker does not tell a wrong model from a failing disk.
                    if not (isinstance(error, JobError) and error.reason is RefusalReason.BAD_INPUT):
                        raise NotRecomputedError(str(error)) from error
            return run_job(job, lambda _fraction, _note: None, threads=1)
        except RecipeError as error:
            raise NotRecomputedError(str(error)) from error
        except ValueError as error:
            raise self._found(
                Check.MODEL, "format", self._name(), "models that can be aggregated", str(error)
            ) from error
        except OSError as error:
            raise from_os_error(place, "re-executing the aggregation", error) from error

    def _found(self, check: Check, rule: str, subject: str, expected: str, got: str) -> FaultError:
        return fault_at(self.height, check, rule, subject, expected, got)


@dataclass(frozen=True, slots=True)
class AggregationAudit(_Audit):
    """Checks one settled learning round: its outputs (level 2) and its similarities (level 3)."""

    settled: SettledRound
    aggregation: Aggregation
    scheme: RoundScheme

    def run(self, on_output: Callable[[StagedBlob], None] = lambda _: None) -> tuple[BlobId, ...]:
        """Check as much as the stored files allow; returns the files that are missing.

        `on_output` gets each recomputed output, before its temporary file is deleted.

        Raises:
            FaultError: the first fault.
            NotRecomputedError: the outputs are right, but the prototypes need a recipe that cannot run.
        """
        inputs = self._inputs()
        paths, missing = self._find([*inputs.updates, *self.scheme.input_files(inputs)])
        if not missing:
            inputs = self._check_screening(inputs, paths)
            self._check_outputs(inputs, paths, on_output)
        # A pruned output is no gap, but a changed one is a fault.
        self._find([output for output in self.aggregation.outputs if self.blobs.has(output)])
        probe = self.scheme.probe_file(inputs)
        probe_paths, missing_probes = self._find([] if probe is None else [probe])
        if not missing and not missing_probes:
            if probe is not None and inputs.opening is not None:
                self._check_published(Path(probe_paths[probe]))
            self._check_similarities(inputs, paths | probe_paths)
        return missing + missing_probes

    def _clients(self) -> list[SettledClient]:
        """The included clients, in the order of the matrix."""
        return [self.settled.clients[position] for position in self.settled.included]

    def _inputs(self) -> RoundInputs:
        positions, claim = measured_positions(self.settled), self.aggregation
        clients = [self.settled.clients[position] for position in positions]
        updates = tuple(client.revealed.model for client in clients if client.revealed)
        assert len(updates) == len(clients), "an included client has revealed its model"
        return RoundInputs(
            slot=self.settled.slot,
            clients=clients,
            updates=updates,
            bases=tuple(client.base for client in clients),
            probe_seed=self.settled.probe_seed,
            opening=claim.opening,
            state=self.settled.state,
            has_global_model=len(claim.outputs) > len(claim.centroids),  # the ledger has checked their number
            screen=context_for(self.settled, positions),
            choose_result=lambda _verdicts, _labels: recorded_source(claim),
        )

    def _check_screening(self, inputs: RoundInputs, paths: Paths) -> RoundInputs:
        """Measure the updates again, and return the inputs of the accepted ones."""
        if (job := self.scheme.screen_job(inputs, paths)) is None:
            return inputs
        measured = self._run(job, Path(job.model_paths[0]))
        screened = inputs.screened(measured)
        if wrong := wrong_measurement(screened, self.aggregation):
            raise self._found(Check.OUTPUT, "screen", f"{self._name()}, {wrong.subject}", wrong.computed, wrong.claimed)
        if self.scheme.is_exact:
            return screened
        # The ledger derived its verdicts from these measurements, and from earlier sketches that it does not keep.
        return replace(inputs, triangle=measured.triangle).with_verdicts(self.aggregation.screened or screened.verdicts)

    def _check_outputs(self, inputs: RoundInputs, paths: Paths, on_output: Callable[[StagedBlob], None]) -> None:
        scheme, claim = self.scheme, self.aggregation
        with tempfile.TemporaryDirectory(prefix="bflnode-verify-") as folder:
            plan = scheme.plan_outputs(
                inputs, paths, claim.triangle, claim.labels, lambda name: Path(folder, f"output{name}")
            )
            computed, outputs = scheme.collect(inputs, plan, self._run(plan.job, Path(folder)))
            for output in outputs:
                on_output(output)
        if wrong := scheme.wrong_output(computed, claim):
            subject = f"{self._name()}, {wrong.subject}"
            raise self._found(Check.OUTPUT, "level-2", subject, wrong.computed, wrong.claimed)

    def _check_similarities(self, inputs: RoundInputs, paths: Paths) -> None:
        scheme, claim = self.scheme, self.aggregation
        if (job := scheme.similarity_job(inputs, paths)) is None:
            return
        place = Path(paths[inputs.updates[0]])
        job = self._with_code(job) if isinstance(job, MatrixJob) else job
        result = self._run(job, place) if inputs.triangle is None else MatrixResult(inputs.triangle)
        exempt = b""
        if exemption := scheme.exemption_job(job, result.triangle, claim):
            unsettled = self._run(exemption, place)
            exempt = unsettled.entries
        if wrong := next(scheme.wrong_similarities(result.triangle, claim, exempt), None):
            names = " and ".join(account_text(self._clients()[at].account) for at in (wrong.first, wrong.second))
            subject = f"{self._name()}, similarity of {names}"
            expected = f"{wrong.computed} within {self.specification.tolerance}, in units of 1e-4"
            expected += self._caveat if isinstance(job, MatrixJob) else ""
            raise self._found(Check.MATRIX, "level-3", subject, expected, str(wrong.claimed))

    def _check_published(self, path: Path) -> None:
        """An aggregator's own probe must be samples of one category, and no more than the task says."""
        from bflnode.fl.aggregate.paa_prototypes import SampleLimits, parse_samples

        chosen = task_model(self.specification.architecture).network
        limits = SampleLimits(chosen.input_shape, chosen.classes, self.specification.psi)
        try:
            labels = parse_samples(path.read_bytes(), limits).labels
        except ValueError as error:
            raise self._found(Check.PROBE, "format", path.name, "a file of samples", str(error)) from error
        categories = sorted({int(label) for label in labels})
        if len(categories) != 1:
            raise self._found(Check.PROBE, "one-category", path.name, "one category", f"categories {categories}")

    def _name(self) -> str:
        slot = self.settled.slot
        return f"learning round {slot.number} of task {slot.task.hex()[:16]}"


@dataclass(frozen=True, slots=True)
class ValueAudit(_Audit):
    """The losses that one contract was valued by."""

    valuation: ShapleyEvaluation
    rounds: tuple[SettledRound, ...]
    terms: Terms | None = None

    def run(self) -> int:
        """Find the losses again of all learning rounds whose models are here; returns how many.

        Without `find_recipe`, it recomputes none of a recipe task.

        Raises:
            FaultError: the first that is wrong.
            NotRecomputedError: the losses need a recipe that cannot run.
        """
        sealed, missing = self._find([self.specification.validation_set])
        if missing or (self._runs_recipe and self.find_recipe is None):
            return 0
        with tempfile.TemporaryDirectory(prefix="bflnode-verify-") as folder:
            data = Path(folder) / "validation.safetensors"
            if not self._open(Path(sealed[self.specification.validation_set]), data):
                return 0
            losses, found = self.valuation.losses, 0
            claimed = tuple(zip(coalitions(players(self.rounds), losses), unpacked(losses), strict=True))
            for index in sorted({coalition.round for coalition, _ in claimed}):  # a spoilt round may have none
                found += self._check_round(data, [entry for entry in claimed if entry[0].round == index])
        return found

    def _open(self, sealed: Path, data: Path) -> bool:
        """Write the opened validation set, if it can be used; no losses must have been found just where it can't."""
        assert self.valuation.key is not None, "without a key there is no value"
        try:
            samples = open_validation(sealed.read_bytes(), self.valuation.key, self._model())
        except UnusableError as error:
            if self.valuation.losses:
                raise self._found(Check.VALUE, "samples", self._name(), "no losses", str(error)) from error
            return False
        if not self.valuation.losses and any(players(self.rounds)):
            raise self._found(Check.VALUE, "samples", self._name(), "losses on samples that can be used", "none")
        data.write_bytes(samples)
        return True

    def _check_round(self, data: Path, claimed: Sequence[tuple[Coalition, int]]) -> int:
        wanted = [coalition for coalition, _ in claimed]
        scheme = round_scheme(self.specification, self.terms, self.blobs)
        paths, missing = self._find(round_files(self.rounds, wanted[0].round))
        if missing or self._find(scheme.method_files)[1]:
            return 0
        sums = scheme.sum_task()
        job = coalitions_job(
            self.specification, self.rounds, wanted, paths, data, time_s=inf, sums=sums, terms=self.terms
        )
        result = self._run(self._with_code(job), data)
        for (coalition, loss), computed in zip(claimed, result.losses, strict=True):
            if not agree(packed([loss]), packed([computed])):
                expected = f"{computed} micro-nats, within {TOLERANCE}{self._caveat}"
                raise self._found(
                    Check.VALUE, "loss", f"{self._name()}, {self._coalition(coalition)}", expected, str(loss)
                )
        return len(wanted)

    def _coalition(self, coalition: Coalition) -> str:
        """A coalition in words: nobody, everybody, one client alone, or all but one."""
        number, clients = self.rounds[coalition.round].slot.number, players(self.rounds)[coalition.round]
        members = [account for at, account in enumerate(clients) if coalition.members >> at & 1]
        match len(members), len(clients) - len(members):
            case 0, _:
                who = "nobody"
            case _, 0:
                who = "everybody"
            case 1, _:
                who = f"{account_text(members[0])} alone"
            case _:
                (other,) = set(clients) - set(members)
                who = f"all but {account_text(other)}"
        return f"learning round {number}, {who}"

    def _name(self) -> str:
        return f"valuing of task {self.valuation.task.hex()[:16]}"


def fault_at(height: int, check: Check, rule: str, subject: str, expected: str, got: str) -> FaultError:
    """The exception for a fault of a block."""
    return FaultError(ChainFault(height, check, rule, subject, expected, got))
