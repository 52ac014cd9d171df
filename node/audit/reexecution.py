"""Executing again what stands on chain of models: a learning round's aggregation, and the losses of a contract.

What belongs here: comparing one of them with the stored models, and naming the first fault. The walk over the chain is
in `verify`, the arithmetic in `worker_jobs`.
"""

import struct
import tempfile
from collections.abc import Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from math import inf
from pathlib import Path

from bflnode.consensus.chain.specification import ProbeMode, TaskSpecification
from bflnode.consensus.chain.task import Aggregation, SettledClient, SettledRound
from bflnode.consensus.chain.terms import NO_BLOB, Terms
from bflnode.consensus.codec.blob import manifest_of
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.codec.types import BlobId
from bflnode.consensus.economy.contribution import TOLERANCE, Coalition, agree, coalitions, packed, unpacked
from bflnode.consensus.economy.valuation import players
from bflnode.consensus.store.task_tables import Valuation
from bflnode.fl.data.manifest import is_recipe
from bflnode.fl.models.task_model import task_model
from bflnode.node.workers.aggregation_jobs import (
    AggregationFiles,
    aggregate_job,
    needs_bases,
    needs_probe,
    without_unsettled,
)
from bflnode.node.workers.coalition_jobs import UnusableError, coalitions_job, open_samples, round_files
from bflnode.node.workers.sum_jobs import sum_files, sum_task
from bflnode.node.workers.worker_protocol import (
    CoalitionsResult,
    Job,
    MatrixJob,
    MatrixResult,
    ProbeSamples,
    PublicProbe,
    Result,
    UnsettledJob,
    UnsettledResult,
    UpdateMatrixJob,
)
from bflnode.storage.blob_store import BlobStore
from bflnode.storage.errors import CorruptBlobError, MissingError, from_os_error

COPY_BYTES = 1024 * 1024
"""Piece in which output models are hashed."""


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

    def _name(self) -> str:
        """What is executed again, for people."""
        raise NotImplementedError

    def _find(self, needed: Sequence[BlobId]) -> tuple[tuple[str, ...], tuple[BlobId, ...]]:
        """Files of the blobs that are here, and the others."""
        paths: list[str] = []
        missing: list[BlobId] = []
        for blob in needed:
            try:
                paths.append(str(self.blobs.path(blob).absolute()))
            except CorruptBlobError as error:
                raise self._found(Check.MODEL, "content-id", blob.hex(), blob.hex(), error.cause) from error
            except MissingError:
                missing.append(blob)
        return tuple(paths), tuple(missing)

    def _manifest_content(self) -> bytes:
        """The manifest, once `_find` has found it."""
        return b"" if self.manifest == NO_BLOB else self.blobs.get(self.manifest)

    def _run(self, job: Job, place: Path) -> Result:
        from bflnode.node.workers.worker_jobs import run_job

        try:
            return run_job(job, lambda _fraction, _note: None, threads=1)
        except ValueError as error:
            raise self._found(
                Check.MODEL, "format", self._name(), "models that can be aggregated", str(error)
            ) from error
        except OSError as error:
            raise from_os_error(place, "re-executing the aggregation", error) from error

    def _found(self, check: Check, rule: str, subject: str, expected: str, got: str) -> FaultError:
        return fault_at(self.height, check, rule, subject, expected, got)


@dataclass(frozen=True, slots=True)
class RoundAudit(_Audit):
    """Levels 2 and 3 of one settled learning round."""

    settled: SettledRound
    aggregation: Aggregation
    is_compressed: bool = field(default=False, kw_only=True)

    def run(self) -> tuple[BlobId, ...]:
        """Check what can be checked; returns the blobs that it takes and that aren't here.

        Raises:
            FaultError: the first fault.
        """
        models = [(client.revealed.model if client.revealed else None) for client in self._clients()]
        needed = [model for model in models if model is not None]
        assert len(needed) == len(models), "an included client has revealed its model"
        paths, missing = self._find(needed)
        missing += self._find([] if self.manifest == NO_BLOB else [self.manifest])[1]
        bases = (
            [client.base for client in self._clients()] if self.is_compressed or needs_bases(self.specification) else []
        )
        base_paths, missing_bases = self._find(bases)
        if not missing and not missing_bases:
            self._check_outputs(paths, base_paths)
        # Not needed for the aggregation: one that is gone is no gap, one that has changed is a fault.
        self._find(list(self.aggregation.outputs))
        probe_paths, missing_probes = self._find([self._probe()] if needs_probe(self.specification) else [])
        if not missing and not missing_bases and not missing_probes:
            self._check_matrix(paths, base_paths, probe_paths)
        return (*missing, *dict.fromkeys(missing_bases), *missing_probes)

    def _clients(self) -> list[SettledClient]:
        """The included clients, in the order of the matrix."""
        return [self.settled.clients[position] for position in self.settled.included]

    def _probe(self) -> BlobId:
        """The task's probe set, or the samples that the aggregator published."""
        if self.specification.probe_mode is ProbeMode.PUBLIC:
            return self.specification.probe_set
        assert self.aggregation.opening is not None, "the ledger takes no AGGREGATE without its opening in this mode"
        return self.aggregation.opening.samples

    def _check_outputs(self, paths: tuple[str, ...], base_paths: tuple[str, ...]) -> None:
        """Level 2: the output for each cluster, bit for bit."""
        with tempfile.TemporaryDirectory(prefix="bflnode-verify-") as folder:
            outputs = tuple(str(Path(folder) / str(label)) for label in range(len(self.aggregation.outputs)))
            files = AggregationFiles(paths, base_paths, outputs)
            triangle, labels = self.aggregation.triangle, self.aggregation.labels
            job = aggregate_job(self.specification, self._clients(), triangle, labels, files, self._manifest_content())
            self._run(job, Path(folder))
            for label, (output, claimed) in enumerate(zip(outputs, self.aggregation.outputs, strict=True)):
                computed = file_id(Path(output))
                if computed != claimed:
                    subject = f"{self._name()}, output of cluster {label}"
                    raise self._found(Check.OUTPUT, "level-2", subject, computed.hex(), claimed.hex())

    def _matrix_job(self, paths: tuple[str, ...], base_paths: tuple[str, ...], probe_paths: tuple[str, ...]) -> Job:
        chosen = self.specification.architecture
        if not probe_paths:
            return UpdateMatrixJob(chosen, paths, base_paths, self._manifest_content())
        if self.specification.probe_mode is ProbeMode.PUBLIC:
            probe = PublicProbe(probe_paths[0], self.settled.probe_seed, self.specification.psi)
            return MatrixJob(chosen, paths, probe, base_paths)
        self._check_published(Path(probe_paths[0]))
        return MatrixJob(chosen, paths, ProbeSamples(probe_paths[0], self.specification.psi), base_paths)

    def _check_matrix(self, paths: tuple[str, ...], base_paths: tuple[str, ...], probe_paths: tuple[str, ...]) -> None:
        """Level 3: every similarity that rounding doesn't decide within the tolerance."""
        tolerance, theirs = self.specification.tolerance, self.aggregation.triangle
        job = self._matrix_job(paths, base_paths, probe_paths)
        result = self._run(job, Path(paths[0]))
        assert isinstance(result, MatrixResult), result
        computed = _entries(result.triangle)
        is_wrong = any(abs(a - b) > tolerance for a, b in zip(_entries(theirs), computed, strict=True))
        if is_wrong and isinstance(job, MatrixJob):
            unsettled = self._run(UnsettledJob(job, result.triangle, tolerance), Path(paths[0]))
            assert isinstance(unsettled, UnsettledResult), unsettled
            theirs = without_unsettled(theirs, result.triangle, unsettled.entries)
        claimed, clients = _entries(theirs), self._clients()
        pairs = ((i, j) for i in range(len(clients)) for j in range(i + 1, len(clients)))
        for (i, j), is_, should_be in zip(pairs, claimed, computed, strict=True):
            if abs(is_ - should_be) > tolerance:
                names = f"{account_text(clients[i].account)} and {account_text(clients[j].account)}"
                expected = f"{should_be} within {tolerance}, in units of 1e-4"
                raise self._found(Check.MATRIX, "level-3", f"{self._name()}, similarity of {names}", expected, str(is_))

    def _check_published(self, path: Path) -> None:
        """An aggregator's own probe must be samples of one category, and no more than the task says."""
        from bflnode.fl.aggregate.prototypes import SampleLimits, parse_samples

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

    valuation: Valuation
    rounds: tuple[SettledRound, ...]
    terms: Terms | None = None

    def run(self) -> int:
        """Find the losses again of all learning rounds whose models are here; returns how many.

        An audit runs no recipe, so it recomputes none of a recipe task.

        Raises:
            FaultError: the first that is wrong.
        """
        sealed, missing = self._find([self.specification.validation_set])
        if missing or is_recipe(self.specification.architecture):
            return 0
        with tempfile.TemporaryDirectory(prefix="bflnode-verify-") as folder:
            data = Path(folder) / "validation.safetensors"
            if not self._open(Path(sealed[0]), data):
                return 0
            losses, found = self.valuation.losses, 0
            claimed = tuple(zip(coalitions(players(self.rounds), losses), unpacked(losses), strict=True))
            for index in range(len(self.rounds)):
                found += self._check_round(data, [entry for entry in claimed if entry[0].round == index])
        return found

    def _open(self, sealed: Path, data: Path) -> bool:
        """Write the opened validation set, if it can be used; no losses must have been found just where it can't."""
        assert self.valuation.key is not None, "without a key there is no value"
        try:
            samples = open_samples(
                sealed.read_bytes(), self.valuation.key, task_model(self.specification.architecture).network
            )
        except UnusableError as error:
            if self.valuation.losses:
                raise self._found(Check.VALUE, "samples", self._name(), "no losses", str(error)) from error
            return False
        if not self.valuation.losses:
            raise self._found(Check.VALUE, "samples", self._name(), "losses on samples that can be used", "none")
        data.write_bytes(samples)
        return True

    def _check_round(self, data: Path, claimed: Sequence[tuple[Coalition, int]]) -> int:
        wanted = [coalition for coalition, _ in claimed]
        needed = round_files(self.rounds, wanted[0].round)
        paths, missing = self._find(needed)
        terms = self.terms if self.terms is not None and self.terms.sums is not None else None
        if missing or (terms is not None and self._find(sum_files(terms))[1]):
            return 0
        sums = None if terms is None else sum_task(self.specification, terms, self.blobs.get)
        files = dict(zip(needed, paths, strict=True))
        job = coalitions_job(self.specification, self.rounds, wanted, files, data, time_s=inf, sums=sums)
        result = self._run(job, data)
        assert isinstance(result, CoalitionsResult), result
        for (coalition, loss), computed in zip(claimed, result.losses, strict=True):
            if not agree(packed([loss]), packed([computed])):
                expected = f"{computed} micro-nats, within {TOLERANCE}"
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


def _entries(triangle: bytes) -> tuple[int, ...]:
    return struct.unpack(f">{len(triangle) // 2}h", triangle)


def file_id(path: Path) -> BlobId:
    """The blob id of a file's content."""
    with path.open("rb") as file:
        return manifest_of(iter(lambda: file.read(COPY_BYTES), b"")).id
