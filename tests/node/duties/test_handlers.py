"""Duties done with real models, trainers and peers; what can't be done is said plainly."""

import errno
import math
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
import trio

from bflnode.consensus.chain.specification import Similarity, StrategyId, TaskSpecification, Weighting
from bflnode.consensus.chain.task import Aggregation, Exclusion, Revealed, SettledClient
from bflnode.consensus.chain.terms import BFLN_TERMS
from bflnode.consensus.chain.transaction import Fault, ProbeOpening, Slot
from bflnode.consensus.codec.bitmaps import bitmap
from bflnode.consensus.codec.blob import CHUNK_BYTES
from bflnode.consensus.codec.hashing import tagged_hash
from bflnode.consensus.codec.types import AccountId, BlobId, Hash, TransactionId
from bflnode.consensus.rounds.clustering.spectral import cluster, matrix_from_triangle, triangle_from_matrix
from bflnode.consensus.rounds.duties import (
    Aggregate,
    AttestTo,
    FetchAndVote,
    OfferedModel,
    Register,
    RevealModel,
    Train,
)
from bflnode.consensus.state.tables import all_tasks
from bflnode.fl.data.samples import load_shard
from bflnode.fl.dp.accounting import cost_at, delta_of
from bflnode.fl.models.architectures import architecture
from bflnode.fl.tensors.arithmetic import mean
from bflnode.fl.tensors.weights import CLASS_COUNTS, parse, serialize
from bflnode.fl.train.settings import SiteTraining
from bflnode.node.duties import validator as limits
from bflnode.node.duties.client import training_job
from bflnode.node.duties.errors import CannotFulfilError
from bflnode.node.duties.runner import DutyWork
from bflnode.node.journal import Journal
from bflnode.node.privacy.context import GateContext
from bflnode.node.runtime.node import Node
from bflnode.node.support.clock import now_ms
from bflnode.node.workers.aggregation.schemes import outside_tolerance
from bflnode.node.workers.causes import cause_in_worker
from bflnode.node.workers.handle import JobError
from bflnode.node.workers.jobs import LookAhead, MatrixJob, RefusalReason
from tests.node.networks import eventually
from tests.node.nodes import opened, small_network
from tests.waiting import DEADLINE_S

SEED = tagged_hash("test")


class Bench:
    """One node's work, with models that it holds."""

    def __init__(self, node: Node) -> None:
        self.node = node
        self.work: DutyWork = node.duty_runner._work
        task = all_tasks(node.chain.tree)[0]
        self.specification: TaskSpecification = replace(
            task.specification, clusters=2, similarity=Similarity.PROTOTYPES
        )
        self.slot = Slot(task.id, 1, 0)
        self.architecture = architecture(self.specification.architecture)
        drawn = (parse(self.architecture.initial_weights(seed), self.architecture.table) for seed in range(3))
        self.weights = [serialize(tensors | {CLASS_COUNTS: np.ones(10, np.int64)}) for tensors in drawn]
        self.models = tuple(
            self.offer(index, node.blobs.put(model), samples=index + 1) for index, model in enumerate(self.weights)
        )

    def offer(self, index: int, model: BlobId, samples: int = 1) -> OfferedModel:
        size = self.specification.model_bytes
        base = self.specification.initial_model
        return OfferedModel(index, AccountId(bytes([index]) * 32), samples, b"\xff\x03", base, model, size)

    def soon_ms(self, seconds: float = 60.0) -> int:
        return now_ms() + int(1000 * seconds)

    def vote_on(self, *models: OfferedModel, seconds: float = 60.0) -> FetchAndVote:
        return FetchAndVote(self.slot, self.specification, len(models), models, self.soon_ms(seconds))

    def aggregate_duty(self, **changes: object) -> Aggregate:
        duty = Aggregate(self.slot, self.specification, self.models, SEED, None, self.soon_ms())
        return replace(duty, **changes)  # type: ignore[arg-type]  # tests name fields of the duty

    def attest_duty(self, aggregation: Aggregation, seconds: float = 60.0) -> AttestTo:
        return AttestTo(self.slot, self.specification, self.models, SEED, aggregation, self.soon_ms(seconds))


@asynccontextmanager
async def bench(directory: Path) -> AsyncIterator[Bench]:
    async with opened(
        small_network(directory, validators=4, similarity="prototypes").homes[:1], p2p={"persistent_peers": ()}
    ) as [node]:
        yield Bench(node)


async def honest(at: Bench) -> Aggregation:
    """A right aggregation, as by somebody else: who makes it needn't compute it again."""
    body = await DutyWork(at.work._tools).aggregate(at.aggregate_duty())
    return Aggregation(
        transaction=tagged_hash("any"),  # type: ignore[arg-type]  # any 32 bytes
        aggregator=at.node.key.account,
        triangle=body.triangle,
        outputs=body.outputs,
        opening=None,
        labels=tuple(cluster(matrix_from_triangle(body.triangle, 3), 2)),
        centroids=(),
    )


async def test_an_honest_aggregation_is_attested_and_any_wrong_part_is_named(tmp_path: Path) -> None:
    async with bench(tmp_path) as at:
        right = await honest(at)
        good = await at.work.attest(at.attest_duty(right))
        assert (good.fault, good.flags) == (Fault.NONE, b"\x00")
        others = tuple(at.models[0].model for _ in right.outputs)
        wrong = await at.work.attest(at.attest_duty(replace(right, outputs=others)))
        assert wrong.fault is Fault.OUTPUT_MISMATCH
        value = int.from_bytes(right.triangle[2:4], "big", signed=True)
        within = value - at.specification.tolerance
        for moved, fault, flags in ((within, Fault.NONE, b"\x00"), (within - 1, Fault.MATRIX_MISMATCH, b"\x05")):
            triangle = right.triangle[:2] + moved.to_bytes(2, "big", signed=True) + right.triangle[4:]
            verdict = await at.work.attest(at.attest_duty(replace(right, triangle=triangle)))
            assert (verdict.fault, verdict.flags) == (fault, flags)


async def test_who_aggregated_attests_the_same_result_without_computing_it_again(tmp_path: Path) -> None:
    async with bench(tmp_path) as at:
        right = await honest(at)
        await at.work.aggregate(at.aggregate_duty())
        await at.node.workers.stop()
        stopped_s = trio.current_time()
        good = await at.work.attest(at.attest_duty(right))
        assert (good.fault, at.node.workers.status().process_id) == (Fault.NONE, None)
        assert trio.current_time() - stopped_s >= at.work._aggregated_in_s, "the others are still at it"
        at.work._aggregated_in_s = math.inf
        with trio.fail_after(DEADLINE_S):
            await at.work.attest(replace(at.attest_duty(right, seconds=6_000), decides_alone=True))


async def test_what_clusters_share_follows_from_the_similarities_that_the_aggregator_claims(tmp_path: Path) -> None:
    async with bench(tmp_path) as at:
        at.specification = replace(at.specification, similarity=Similarity.UPDATES, shared_permille=0)
        right = await honest(at)
        good = await at.work.attest(at.attest_duty(right))
        assert (good.fault, good.flags) == (Fault.NONE, b"\x00")
        halves = right.triangle[:2] + (5_000).to_bytes(2, "big") * 2
        others = await at.work.attest(at.attest_duty(replace(right, triangle=halves)))
        assert others.fault is Fault.OUTPUT_MISMATCH


async def test_similarities_that_rounding_decides_are_not_held_against_an_aggregator(tmp_path: Path) -> None:
    """The third model's prototype is a huge constant, in whose rounding its differences drown."""
    async with bench(tmp_path) as at:
        tensors = {name: tensor.copy() for name, tensor in parse(at.weights[2], at.architecture.table).items()}
        tensors["representation.hidden.bias"][:] = 1e4
        drowned = at.offer(2, at.node.blobs.put(serialize(tensors)))
        at.models = (*at.models[:2], drowned)
        right = await honest(at)
        pairs = ((0, 1, Fault.MATRIX_MISMATCH, b"\x03"), (0, 2, Fault.NONE, b"\x00"), (1, 2, Fault.NONE, b"\x00"))
        for first, second, fault, flags in pairs:
            matrix = matrix_from_triangle(right.triangle, 3)
            matrix[[first, second], [second, first]] -= 11
            for _ in range(4):  # what rounding decides stays where it was once in 500 times
                verdict = await at.work.attest(at.attest_duty(replace(right, triangle=triangle_from_matrix(matrix))))
                if verdict.fault is fault:
                    break
            assert (verdict.fault, verdict.flags) == (fault, flags), (first, second)


async def test_a_probe_that_nobody_serves_or_that_is_none_is_named(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "PATIENCE_FLOOR_S", 0.3)
    async with bench(tmp_path) as at:
        right = await honest(at)
        absent = ProbeOpening(BlobId(bytes(32)), Hash(bytes(32)))
        junk = ProbeOpening(at.node.blobs.put(b"no samples"), Hash(bytes(32)))
        for opening in (absent, junk):
            verdict = await at.work.attest(at.attest_duty(replace(right, opening=opening), seconds=0))
            assert verdict.fault is Fault.PROBE_UNAVAILABLE


async def test_a_validators_full_disk_is_not_held_against_the_probe(tmp_path, monkeypatch):
    async with bench(tmp_path) as at:
        opening = ProbeOpening(at.node.blobs.put(b"samples"), Hash(bytes(32)))
        duty, run = at.attest_duty(replace(await honest(at), opening=opening), seconds=0), at.node.workers.run
        full = OSError(errno.ENOSPC, "No space left on device")

        async def run_on_full_disk(job):
            if isinstance(job, MatrixJob):
                raise JobError(job, RefusalReason.BAD_INPUT, str(full), cause=cause_in_worker(full))
            return await run(job)

        monkeypatch.setattr(at.node.workers, "run", run_on_full_disk)
        with pytest.raises(JobError, match="No space left"):
            await at.work.attest(duty)


async def test_means_are_weighted_by_samples_where_the_task_says_so(tmp_path: Path) -> None:
    async with bench(tmp_path) as at:
        one_cluster = replace(
            at.specification, clusters=1, weighting=Weighting.SAMPLES, rule=StrategyId.PAA, step_permille=1000
        )
        body = await at.work.aggregate(at.aggregate_duty(specification=one_cluster))
        expected = serialize(mean([parse(model, at.architecture.table) for model in at.weights], [1, 2, 3]))
        assert [at.node.blobs.get(output) for output in body.outputs] == [expected]


async def test_a_vote_names_the_models_that_are_here_and_of_the_task(tmp_path: Path) -> None:
    async with bench(tmp_path) as at:
        garbage = at.offer(1, at.node.blobs.put(b"\x01" * at.specification.model_bytes))
        vote = await at.work.fetch_and_vote(at.vote_on(at.models[0], garbage, at.models[2]))
        assert vote.bitmap == b"\x05"


async def test_a_vote_does_not_wait_for_ever_for_a_model_that_nobody_serves(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "QUIET_S", 0.2)
    async with bench(tmp_path) as at:
        absent = at.offer(2, BlobId(bytes(32)))
        with trio.fail_after(DEADLINE_S):
            vote = await at.work.fetch_and_vote(at.vote_on(*at.models[:2], absent, seconds=3_600))
        assert vote.bitmap == b"\x03"


async def test_a_vote_leaves_time_for_models_that_come_one_by_one_where_peers_are_silent(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def be_silent(_: object) -> None:
        await trio.sleep_forever()

    monkeypatch.setattr(limits, "SHARE_FOR_BUNDLES", 1e-6)
    async with bench(tmp_path) as at:
        monkeypatch.setattr(at.node.exchange, "gather", be_silent)
        vote = await at.work.fetch_and_vote(at.vote_on(*at.models, seconds=2 * DEADLINE_S))
        assert vote.bitmap == b"\x07"


async def test_large_models_are_not_asked_for_in_bundles(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    asked: list[object] = []

    async def gather(makers: object) -> frozenset[BlobId]:
        asked.append(makers)
        return frozenset()

    async with bench(tmp_path) as at:
        monkeypatch.setattr(at.node.exchange, "gather", gather)
        for limit, times in ((at.specification.model_bytes - 1, 0), (at.specification.model_bytes, 1)):
            monkeypatch.setattr(limits, "MAX_BUNDLED_BYTES", limit)
            await at.work.fetch_and_vote(at.vote_on(*at.models))
            assert len(asked) == times


@pytest.mark.parametrize("ahead_ms", [-3_600_000, 3_600_000])
async def test_a_vote_gives_late_models_the_same_time_whatever_the_own_clock_shows(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, ahead_ms: int
) -> None:
    async with bench(tmp_path) as at:
        duty = at.vote_on(*at.models, seconds=2 * DEADLINE_S)
        clock = time.time_ns
        monkeypatch.setattr(time, "time_ns", lambda: clock() + ahead_ms * 1_000_000)
        assert DEADLINE_S < at.work._share_of_time_left_s(duty.deadline_ms) / limits.CUT_OFF < 3 * DEADLINE_S


@pytest.mark.slow
async def test_a_vote_waits_for_the_rest_while_something_of_it_comes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "QUIET_S", 1.0)
    async with opened(small_network(tmp_path, validators=4).homes[:2]) as [node, slow]:
        at, serve = Bench(node), slow.exchange.serve_chunk

        def serve_late(data: bytes) -> bytes:
            time.sleep(0.5)
            return serve(data)

        monkeypatch.setattr(slow.exchange, "serve_chunk", serve_late)
        monkeypatch.setattr(slow.blobs, "is_cached", lambda *_: False)  # so that it blocks only a thread
        large = slow.blobs.put(bytes(16 * CHUNK_BYTES))
        offered = replace(at.offer(2, large), size_bytes=16 * CHUNK_BYTES)
        await eventually(lambda: node.peers.get(slow.network.peer_id) is not None)
        with trio.fail_after(DEADLINE_S):
            vote = await at.work.fetch_and_vote(at.vote_on(*at.models[:2], offered))
        assert node.blobs.has(large)
        assert vote.bitmap == b"\x03", "it is no model of the task"


async def test_a_vote_tries_a_while_even_if_the_own_clock_says_it_is_too_late(tmp_path: Path) -> None:
    async with bench(tmp_path) as at:
        vote = await at.work.fetch_and_vote(at.vote_on(*at.models, seconds=-3_600))
        assert vote.bitmap == b"\x07"


async def test_a_model_that_became_corrupt_on_the_own_disk_counts_as_missing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "QUIET_S", 0.2)
    async with bench(tmp_path) as at:
        at.node.blobs.path(at.models[1].model).write_bytes(b"changed")
        with trio.fail_after(DEADLINE_S):
            vote = await at.work.fetch_and_vote(at.vote_on(*at.models))
        assert vote.bitmap == b"\x05"


async def test_a_task_of_unknown_models_is_left_to_others(tmp_path: Path) -> None:
    async with bench(tmp_path) as at:
        unknown = replace(at.specification, architecture="transformer/9")
        with pytest.raises(CannotFulfilError, match="cannot validate models of task"):
            await at.work.fetch_and_vote(replace(at.vote_on(*at.models), specification=unknown))
        with pytest.raises(CannotFulfilError, match="cannot validate models of task"):
            await at.work.aggregate(at.aggregate_duty(specification=unknown))
        with pytest.raises(CannotFulfilError, match="cannot take part in task"):
            await at.work.register(Register(at.slot.task, unknown))


async def test_a_registration_tells_samples_and_labels_but_not_the_data(tmp_path: Path) -> None:
    async with bench(tmp_path) as at:
        body = await at.work.register(Register(at.slot.task, at.specification))
        assert body.samples == sum(body.histogram) > 0
        assert len(body.histogram) == at.specification.classes
        again = await at.work.register(Register(at.slot.task, at.specification))
        assert again == body
        other = await at.work.register(Register(Hash(bytes(32)), at.specification))
        assert other.data_commitment != body.data_commitment, "nobody can compare the data of two tasks"


@pytest.mark.parametrize("content", [None, b"", b"no archive"])
async def test_a_shard_that_is_none_is_named(tmp_path: Path, content: bytes | None) -> None:
    async with bench(tmp_path) as at:
        shard = at.work._tools.shard
        shard.unlink()
        if content is not None:
            shard.write_bytes(content)
        with pytest.raises(CannotFulfilError, match=r"shard\.npz"):
            await at.work.register(Register(at.slot.task, at.specification))


async def test_a_model_is_trained_once_for_an_attempt_and_its_retries_from_the_same_base(tmp_path: Path) -> None:
    async with bench(tmp_path) as at:
        duty = Train(at.slot, at.specification.initial_model, at.specification, at.soon_ms())
        first = await at.work.train(duty, None)
        assert await at.work.train(duty, None) == first
        model = at.node.journal.entry(at.slot).model
        retry = Slot(at.slot.task, 1, 1)
        again = await at.work.train(replace(duty, slot=retry), None)
        assert at.node.journal.entry(retry).model == model
        assert again.commitment != first.commitment, "a commitment is of its attempt"
        reveal = await at.work.reveal(RevealModel(at.slot, first.commitment, at.soon_ms()))
        assert (reveal.model.hex(), reveal.size) == (model, at.specification.model_bytes)


class KilledError(Exception):
    """Ends a node at once."""


async def test_what_a_private_model_tells_is_written_down_before_anybody_hears_of_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A node that was killed in between finds the model in the privacy ledger, and pays only once."""
    async with bench(tmp_path) as at:
        terms = replace(BFLN_TERMS, epsilon_milli=2000)
        duty = Train(at.slot, at.specification.initial_model, at.specification, at.soon_ms(), terms)
        on_chain = GateContext.task  # the gate classifies an output by the chain's terms
        monkeypatch.setattr(GateContext, "task", lambda context, key: replace(on_chain(context, key), terms=terms))

        def kill(*_: object, **__: object) -> None:
            raise KilledError

        with monkeypatch.context() as killed:
            killed.setattr(Journal, "update", kill)
            with pytest.raises(KilledError):
                await at.work.train(duty, None)
        trained = at.node.blobs.list()
        commit = await at.work.train(duty, None)

        assert at.node.blobs.list() == trained
        [entry] = at.node.journal.entries()
        count = at.node.duty_runner.gate.ledger.binding(entry.task).count
        assert entry.exposure == pytest.approx(cost_at(2, delta_of(count)) / at.specification.rounds)
        assert (await at.work.reveal(RevealModel(at.slot, commit.commitment, at.soon_ms()))).model.hex() == entry.model


def part(base: BlobId, revealed: BlobId | None) -> SettledClient:
    """A client's part in a settled learning round."""
    return SettledClient(
        account=AccountId(bytes(32)),
        exclusion=Exclusion.NONE,
        samples=1,
        classes=b"\x01",
        base=base,
        committed=None,
        revealed=None if revealed is None else Revealed(revealed, 1, Hash(bytes(32)), TransactionId(bytes(32))),
        cluster=0,
        gross=0,
        fee=0,
        balance_before=0,
    )


async def test_a_client_that_lost_models_of_the_round_before_trains_without_momentum_or_memory(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with bench(tmp_path) as at:
        duty = Train(at.slot, at.specification.initial_model, at.specification, at.soon_ms())

        async def trained(last: SettledClient | None) -> tuple[str | None, float | None, bool]:
            at.node.journal.delete(at.node.journal.entry(at.slot))
            caplog.clear()
            await at.work.train(duty, last)
            warned = any("without momentum" in record.getMessage() for record in caplog.records)
            entry = at.node.journal.entry(at.slot)
            return entry.model, entry.received_accuracy, warned

        lost, biased = BlobId(bytes(32)), dict(parse(at.weights[0], at.architecture.table))
        counts = np.array(load_shard(at.work._tools.shard).train.histogram())
        rarest = int(np.argmin(np.where(counts > 0, counts, counts.max())))
        biased["decision.bias"] = np.where(np.arange(10) == rarest, np.float32(1e6), biased["decision.bias"])
        says_one_class = at.node.blobs.put(serialize(biased))
        model, received, _ = await trained(None)
        assert await trained(part(lost, lost)) == (model, received, True)
        ahead = await trained(part(at.models[0].model, None))
        assert (ahead[0] != model, *ahead[1:]) == (True, received, False)
        remembering = await trained(part(lost, says_one_class))
        assert (remembering[0], remembering[1] != received, remembering[2]) == (model, True, True)


async def test_momentum_fades_with_the_number_of_the_learning_round(tmp_path: Path) -> None:
    async with bench(tmp_path) as at:
        last = part(at.models[0].model, None)
        for number, share in ((2, 0.7), (10, 0.175)):
            slot = replace(at.slot, number=number)
            duty = Train(slot, at.specification.initial_model, at.specification, at.soon_ms())
            await at.work.train(duty, last)
            again = tmp_path / "again"
            job = training_job(
                at.specification,
                at.work._tools,
                base=at.node.blobs.path(duty.base),
                output=again,
                slot=slot,
            )
            ahead = LookAhead(str(at.node.blobs.path(last.base)), share)
            await at.work._tools.workers.run(replace(job, training=SiteTraining(has_prior=True), ahead=ahead))
            revealed = at.node.journal.entry(slot).model
            assert revealed is not None
            sent = at.node.blobs.get(BlobId(bytes.fromhex(revealed)))
            assert again.read_bytes() == serialize(parse(sent, at.architecture.table))


async def test_a_commitment_whose_model_is_lost_cannot_be_revealed_and_says_so(tmp_path: Path) -> None:
    async with bench(tmp_path) as at:
        with pytest.raises(CannotFulfilError, match="not in this home any more"):
            await at.work.reveal(RevealModel(at.slot, Hash(bytes(32)), at.soon_ms()))
        at.node.journal.update(at.slot, model=at.models[0].model.hex())
        with pytest.raises(CannotFulfilError, match="is to another model"):
            await at.work.reveal(RevealModel(at.slot, Hash(bytes(32)), at.soon_ms()))


def test_a_bitmap_has_the_least_significant_bit_first() -> None:
    assert bitmap({0, 3, 8}, 9) == b"\x09\x01"
    assert bitmap(set(), 8) == b"\x00"


def test_both_clients_of_a_similarity_that_differs_are_named() -> None:
    ours = np.array([[10000, 100, -200], [100, 10000, 300], [-200, 300, 10000]], dtype=np.int64)
    theirs = ours.copy()
    theirs[0, 2] = theirs[2, 0] = -211
    triangles = (triangle_from_matrix(ours), triangle_from_matrix(theirs))
    assert [{one.first, one.second} for one in outside_tolerance(*triangles, 3, 10)] == [{0, 2}]
    assert not list(outside_tolerance(*triangles, 3, 11))
