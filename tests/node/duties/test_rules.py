"""Rules of a task among real nodes: aggregated, re-executed by the committee, paid, and verified by anybody."""

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import trio

from bflnode.consensus.chain.specification import AggregationFunctionId, StrategyId
from bflnode.consensus.chain.task import LINE_LENGTH, class_bitmap
from bflnode.consensus.chain.transaction import AggregateBody, Attest, Fault
from bflnode.consensus.rounds.duties import Aggregate
from bflnode.consensus.state.tables import all_tasks
from bflnode.fl.data.samples import load_shard
from bflnode.fl.tensors.weights import stored_counts
from bflnode.fl.train.interpolation import INTERPOLATION, MEMORY, share_of_training
from bflnode.node.audit.verify import Verification, verify_chain
from bflnode.node.duties.client import training_job
from bflnode.node.duties.runner import DutyWork
from bflnode.node.runtime.node import Node
from bflnode.node.workers.jobs import LookAhead, Memory
from tests.node.nodes import (
    client_of,
    going,
    learning_round,
    opened,
    running,
    settled_rounds,
    small_network,
    until,
    until_done,
)


class RuleBreaker(DutyWork):
    """Makes outputs by the paper's rule when it aggregates first in line, whatever the task's is."""

    def __init__(self, node: Node) -> None:
        super().__init__(node.duty_runner._work._tools)
        self.node = node
        node.duty_runner._work = self

    async def aggregate(self, duty: Aggregate) -> AggregateBody:
        current = learning_round(self.node)
        assert current is not None
        if len(current.line) == LINE_LENGTH and duty.slot.number == 1:
            paper = {"rule": StrategyId.PAA, "combination": AggregationFunctionId.MEAN, "step_permille": 1000}
            specification = replace(duty.specification, **paper)  # type: ignore[arg-type]  # fields by name
            duty = replace(duty, specification=specification)
        body = await super().aggregate(duty)
        self._aggregated = None  # so that it judges itself as everybody else does
        return body


@pytest.mark.slow
async def test_one_model_for_all_is_made_by_rows_and_an_aggregator_that_breaks_the_rule_is_caught(
    tmp_path: Path,
) -> None:
    net = small_network(
        tmp_path,
        validators=4,
        rule="prior-rows",
        step_permille=1500,
        shared_permille=1000,
        rounds=2,
        alpha=0.1,
        agreed={"clusters": 2},
    )
    async with opened(net.homes) as nodes:
        watcher = nodes[0]
        for node in nodes:
            RuleBreaker(node)
        async with going(nodes):
            await until(watcher, lambda: learning_round(watcher) is not None)
            current = learning_round(watcher)
            assert current is not None
            breaker, successor = (member.account for member in current.line[:2])
            await until_done(nodes)
        first, second = settled_rounds(watcher)
        verdicts = _verdicts(watcher)
        verification = await _verified(watcher)
        entry = nodes[1].duty_runner._work._tools.journal.entry(second.slot)
    assert first.aggregation is not None
    assert second.aggregation is not None
    assert first.aggregation.aggregator == successor != breaker
    settled_aggregates = {first.aggregation.transaction, second.aggregation.transaction}
    assert {fault for aggregate, fault in verdicts if aggregate not in settled_aggregates} == {Fault.OUTPUT_MISMATCH}
    for settled in (first, second):
        assert settled.aggregation is not None
        assert len(set(settled.aggregation.labels)) == 2
        assert len(set(settled.aggregation.outputs)) == 1, "clusters decide the pay alone"
        assert sum(client.gross > 0 for client in settled.clients) == 4
    assert {client.base for client in second.clients} == set(first.aggregation.outputs)
    for node in nodes:
        histogram = load_shard(node.home.shard).train.histogram()
        assert client_of(second, node.key.account).classes == class_bitmap(histogram)
    assert verification.is_valid
    assert [(task.settled, task.reexecuted) for task in verification.reexecution] == [(2, 2)]
    assert entry.received_accuracy is not None


@pytest.mark.slow
async def test_clients_with_one_class_take_part_and_are_paid(tmp_path: Path) -> None:
    """They were left out as copiers, and with too few others the task was cancelled for good."""
    net = small_network(tmp_path, validators=3, rounds=2, alpha=0.01, seed=3)
    classes = [sum(count > 0 for count in load_shard(home.shard).train.histogram()) for home in net.homes]
    async with running(net.homes) as nodes:
        await until_done(nodes)
        rounds = settled_rounds(nodes[0])
        verification = await _verified(nodes[1])
    assert classes == [1, 2, 1]
    assert [settled.slot.attempt for settled in rounds] == [0, 0]
    assert [sum(client.gross > 0 for client in settled.clients) for settled in rounds] == [3, 3]
    assert verification.is_valid


@pytest.mark.slow
async def test_every_robust_combination_within_clusters_is_re_executed_and_paid(tmp_path: Path) -> None:
    first, *others = ("median", "trimmed-mean", "krum", "multi-krum", "norm-clipping")
    more = [{"combination": combination} for combination in others]
    net = small_network(tmp_path, *more, validators=4, rule="paa", combination=first, step_permille=1200, clusters=2)
    async with running(net.homes) as nodes:
        await until_done(nodes)
        rounds = [settled_rounds(nodes[0], number) for number in range(len(others) + 1)]
        combinations = {task.specification.combination for task in all_tasks(nodes[0].chain.tree)}
        verification = await _verified(nodes[1])
    assert len(combinations) == len(rounds)
    for (settled,) in rounds:
        assert settled.slot.attempt == 0
        assert settled.aggregation is not None
        assert len(set(settled.aggregation.labels)) == len(set(settled.aggregation.outputs[:-1])) == 2
        assert sum(client.gross > 0 for client in settled.clients) == 4
        assert [vote.fault for vote in settled.attestations] == [Fault.NONE] * len(settled.attestations)
    assert verification.is_valid
    assert [(task.settled, task.reexecuted) for task in verification.reexecution] == [(1, 1)] * len(rounds)


@pytest.mark.slow
async def test_clients_train_from_ahead_of_what_they_received(tmp_path: Path) -> None:
    net = small_network(
        tmp_path,
        validators=4,
        rounds=3,
        similarity="updates",
        shared_permille=400,
        momentum_permille=700,
        alpha=0.1,
        agreed={"local_training": "plain", "clusters": 2},
    )
    async with running(net.homes) as nodes:
        await until_done(nodes)
        rounds = settled_rounds(nodes[0])
        for node in nodes:
            await _assert_trained_ahead(node, tmp_path)
        verification = await _verified(nodes[1])
    assert [settled.aggregation is not None and len(set(settled.aggregation.outputs[:-1])) for settled in rounds] == [
        2
    ] * 3
    assert verification.is_valid
    assert [(task.settled, task.reexecuted) for task in verification.reexecution] == [(3, 3)]


async def _assert_trained_ahead(node: Node, scratch: Path) -> None:
    """Train and measure again what a node has revealed: first from the base, then 0.7 of a round ahead."""
    before: dict[str, Any] = {}
    for settled in settled_rounds(node):
        own, tools = client_of(settled, node.key.account), node.duty_runner._work._tools
        assert own.revealed is not None
        specification, again = all_tasks(node.chain.tree)[0].specification, scratch / "again"
        base, sent = (node.blobs.path(blob) for blob in (own.base, own.revealed.model))
        job = training_job(specification, tools, base=base, output=again, slot=settled.slot)
        job = replace(job, class_counts=stored_counts(sent.read_bytes()))
        share = share_of_training(INTERPOLATION, settled.slot.number)
        repeated = await tools.workers.run(
            replace(job, training=replace(job.training, has_prior=True), share=share, **before)
        )
        assert again.read_bytes() == sent.read_bytes()
        entry = tools.journal.entry(settled.slot)
        assert (repeated.received_accuracy, repeated.post_accuracy) == (entry.received_accuracy, entry.post_accuracy)
        before = {"ahead": LookAhead(str(base), 0.7), "memory": Memory(str(sent), MEMORY)}


def _verdicts(node: Node) -> list[tuple[bytes, Fault]]:
    return [
        (transaction.body.aggregate, transaction.body.fault)
        for block in node.chain.store.blocks(1, node.chain.height + 1)
        for transaction in block.transactions
        if isinstance(transaction.body, Attest)
    ]


async def _verified(node: Node) -> Verification:
    return await trio.to_thread.run_sync(lambda: verify_chain(node.chain.store, node.blobs, reexecute=True))
