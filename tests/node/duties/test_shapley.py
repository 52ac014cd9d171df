"""Losses of real models: found by the computing centre, found again by a judge, and refuted where one is wrong."""

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

import pytest

from bflnode.consensus.chain.specification import TaskSpecification
from bflnode.consensus.chain.task import Revealed, SettledRound
from bflnode.consensus.chain.terms import SHAPLEY_TERMS, Terms
from bflnode.consensus.chain.transaction import Slot
from bflnode.consensus.codec.hashing import tagged_hash
from bflnode.consensus.codec.types import BlobId, Hash, TransactionId
from bflnode.consensus.economy.shapley import TOLERANCE, approximate_shapley_values, packed, unpacked
from bflnode.consensus.economy.shapley_phases import players
from bflnode.consensus.rounds.duties import JudgeLosses, Train, ValueModels
from bflnode.consensus.state.tables import all_tasks
from bflnode.fl.aggregate.paa_prototypes import serialize_samples
from bflnode.fl.data.samples import as_float, load_shard
from bflnode.node.duties.errors import CannotFulfilError
from bflnode.node.duties.shapley import ShapleyEvaluator
from bflnode.node.keys.sealing import seal
from bflnode.node.runtime.node import Node
from bflnode.node.support.clock import now_ms
from tests.consensus.economy.ended import make_settled
from tests.consensus.setups import make_keys
from tests.node.nodes import opened, small_network

KEY = Hash(bytes(range(32)))
VALUE = TransactionId(tagged_hash("any"))
ANNA, BEN, IDLE = (key.account for key in make_keys(3))


class Valued:
    """A node with the models of two learning rounds. In the first one, one of three clients sent back what it got."""

    def __init__(self, node: Node, specification: TaskSpecification, rounds: Sequence[SettledRound]) -> None:
        self.node = node
        self.specification = specification
        self.rounds = rounds
        self.terms: Terms | None = None

    def valuer(self) -> ShapleyEvaluator:
        """One that remembers nothing."""
        return ShapleyEvaluator(self.node.duty_runner._work._tools)

    def duty(self, seconds: float = 60.0) -> ValueModels:
        return ValueModels(Hash(bytes(32)), self.specification, KEY, now_ms() + int(1000 * seconds), self.terms)

    async def is_judged_good(self, losses: bytes, seconds: float = 60.0) -> bool:
        duty = JudgeLosses(Hash(bytes(32)), self.specification, KEY, VALUE, self.duty(seconds).deadline_ms, self.terms)
        return (await self.valuer().judge(duty, self.rounds, losses)).is_good


@asynccontextmanager
async def valued(directory: Path) -> AsyncIterator[Valued]:
    async with opened(small_network(directory, validators=4).homes[:1], p2p={"persistent_peers": ()}) as [node]:
        task = all_tasks(node.chain.tree)[0]
        work = node.duty_runner._work
        test = load_shard(work._tools.shard).test
        samples = serialize_samples(as_float(test.inputs), test.labels)
        specification = replace(
            task.specification, validation_set=node.blobs.put(seal(samples, KEY)), momentum_permille=500
        )

        async def train(number: int, base: BlobId) -> BlobId:
            slot = Slot(task.id, number, 0)
            await work.train(Train(slot, base, specification, now_ms() + 60_000), None)
            model = node.journal.entry(slot).model
            assert model is not None
            return BlobId(bytes.fromhex(model))

        start = specification.initial_model
        first, second = await train(1, start), await train(2, start)
        third = await train(3, first)
        rounds = (
            settled(1, start, (first, second, start)),
            settled(2, first, (third, second)),
        )
        yield Valued(node, specification, rounds)


def settled(number: int, base: BlobId, models: Sequence[BlobId]) -> SettledRound:
    """A learning round in which the first clients sent these models."""
    record = make_settled(Slot(Hash(bytes(32)), number, 0), (ANNA, BEN, IDLE), range(len(models)))
    clients = (
        replace(client, base=base, revealed=Revealed(model, 1, Hash(bytes(32)), VALUE))
        for client, model in zip(record.clients, models, strict=False)
    )
    return replace(record, clients=tuple(clients))


async def test_a_judge_finds_the_centres_losses_again_and_any_wrong_one(tmp_path: Path) -> None:
    async with valued(tmp_path) as at:
        body = await at.valuer().value(at.duty(), at.rounds)
        found = approximate_shapley_values(players(at.rounds), body.losses)
        assert found[ANNA] > 0
        assert found[BEN] > 0
        assert found[IDLE] == 0
        assert await at.is_judged_good(body.losses)
        losses = unpacked(body.losses)
        for index in (0, len(losses) - 1):
            for moved, is_good in ((TOLERANCE, True), (3 * TOLERANCE, False)):
                changed = [loss + moved * (position == index) for position, loss in enumerate(losses)]
                assert await at.is_judged_good(packed(changed)) is is_good
        assert not await at.is_judged_good(b""), "the samples can be used"

        last = at.rounds[1]
        sized = (replace(client, samples=count) for client, count in zip(last.clients, (40, 10), strict=True))
        at.rounds = (at.rounds[0], replace(last, clients=tuple(sized)))
        assert await at.is_judged_good(body.losses), "an older task ignores sizes"
        at.terms = replace(SHAPLEY_TERMS, has_size_allowance=True)
        assert not await at.is_judged_good(body.losses)
        assert await at.is_judged_good((await at.valuer().value(at.duty(), at.rounds)).losses)


async def test_of_two_clients_each_loss_is_judged_although_some_are_of_the_same_coalition(tmp_path: Path) -> None:
    async with valued(tmp_path) as at:
        only = at.rounds[0]
        at.rounds = (replace(only, included=only.included[:2]),)
        losses = unpacked((await at.valuer().value(at.duty(), at.rounds)).losses)
        assert losses[2:4] == losses[5:3:-1], "who is alone is everybody but the other one"
        assert await at.is_judged_good(packed(losses))
        for index in range(2, 6):
            changed = [loss + 3 * TOLERANCE * (position == index) for position, loss in enumerate(losses)]
            assert not await at.is_judged_good(packed(changed))


async def test_samples_that_the_key_does_not_open_or_that_do_not_fit_are_of_no_use(tmp_path: Path) -> None:
    async with valued(tmp_path) as at:
        for content in (b"never sealed", seal(b"no samples", KEY)):
            at.specification = replace(at.specification, validation_set=at.node.blobs.put(content))
            assert (await at.valuer().value(at.duty(), at.rounds)).losses == b""
            assert await at.is_judged_good(b"")
            assert not await at.is_judged_good(bytes(4))


async def test_a_judge_believes_what_it_has_no_time_for_but_not_what_it_could_not_look_at(tmp_path: Path) -> None:
    async with valued(tmp_path) as at:
        losses = unpacked((await at.valuer().value(at.duty(), at.rounds)).losses)
        assert not await at.is_judged_good(packed(loss + 1000 for loss in losses), seconds=0.0)
        for client in at.rounds[0].clients[:2]:
            assert client.revealed is not None
            at.node.blobs.delete(client.revealed.model)
        with pytest.raises(CannotFulfilError, match="missing"):
            await at.is_judged_good(packed(losses), seconds=2.0)
