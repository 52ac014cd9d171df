"""The bound on sums on real nodes: the model, the pay, a lying aggregator, masks, and the audit."""

from dataclasses import replace

import numpy as np
import pytest

from bflnode.consensus.chain.task import Exclusion, TaskStatus
from bflnode.consensus.chain.transaction import SumAggregate, SumOutcome
from bflnode.consensus.state.tables import all_tasks, stake_of
from bflnode.consensus.state.task_tables import VALUATIONS
from bflnode.fl.engines import engine_for
from bflnode.fl.models.task_model import task_model
from bflnode.fl.sums.engine import RoundStart
from bflnode.fl.sums.ring import total
from bflnode.fl.tensors.weights import parse, serialize
from bflnode.node.audit.reexecution import AggregationAudit, FaultError
from bflnode.node.findings.record import stored_findings
from bflnode.node.tasks.task_file import STANDARD_TASK
from bflnode.node.workers.aggregation.schemes import round_scheme
from bflnode.node.workers.jobs import StatisticJob
from tests.node.command_line import read
from tests.node.duties.test_compression import verified
from tests.node.duties.test_screening import verdict
from tests.node.nodes import client_of, going, opened, settled_rounds, small_network, task_status, until, until_done

pytestmark = pytest.mark.slow


def network(folder, sites, rounds, validators=1, **settings):
    (folder / "sites").mkdir()
    for site in range(sites):
        draw = np.random.default_rng(site)
        inputs = draw.normal(size=(400, 2))
        rows = np.column_stack([inputs, inputs[:, 0] + draw.logistic(size=400) > 0])
        np.savetxt(folder / f"sites/site{site}.csv", rows, ["%.3f", "%.3f", "%d"], ",", header="a,b,y", comments="")
    options = {"sites": str(folder / "sites"), "target": "y", "samples": 0, "epochs": STANDARD_TASK.epochs}
    agreed = {"rounds": rounds, "wait_for_all": True, **settings}
    return small_network(
        folder, validators=validators, clients=sites - validators, rounds=rounds, agreed=agreed, **options
    ).homes


def break_in_rounds(node, monkeypatch, *numbers):
    execute = node.workers._execute

    async def scaled(job, on_progress):
        is_broken = isinstance(job, StatisticJob) and job.round.number in numbers
        return await execute(replace(job, update_scale=100.0) if is_broken else job, on_progress)

    monkeypatch.setattr(node.workers, "_execute", scaled)


def audit(node, settled, **changes):
    (task,) = all_tasks(node.chain.tree)
    scheme, claim = round_scheme(task.specification, task.terms, node.blobs), replace(settled.aggregation, **changes)
    return AggregationAudit(1, task.specification, node.blobs, settled, claim, scheme).run()


async def test_impossible_sums_enter_no_model_and_a_round_without_others_is_spoilt(tmp_path, monkeypatch):
    homes = network(tmp_path, 2, 4, pay="shapley")
    async with opened(homes) as nodes:
        honest, broken = nodes
        break_in_rounds(broken, monkeypatch, 2, 3)
        break_in_rounds(honest, monkeypatch, 3)
        async with going(nodes):
            await until_done(nodes)
        first, second, third, last = settled_rounds(honest)
        (task,), blobs = all_tasks(honest.chain.tree), honest.blobs

        own = client_of(second, broken.key.account)
        assert (own.exclusion, own.gross) == (Exclusion.OVERSIZED, 0)
        engine = engine_for(round_scheme(task.specification, task.terms, blobs).sum_task())
        base = parse(blobs.get(own.base), task_model(task.specification.architecture).table)
        alone = total([blobs.get(client_of(second, honest.key.account).revealed.model)], engine.length)
        expected = engine.advance(RoundStart(2, base, blobs.get(second.state)), alone)
        assert blobs.get(second.aggregation.outputs[0]) == serialize(expected.model)

        assert (third.included, third.aggregation.outcome) == ((), SumOutcome.SPOILT)
        assert third.aggregation.outputs == second.aggregation.outputs
        assert first.included == last.included == (0, 1)
        predicted = [(one.round, one.measurement, one.limit) for one in stored_findings(broken.home, task.id)]
        judged = verdict(second, broken)
        assert (2, judged.norm / 1000, judged.maximum / 1000) in predicted
    assert verified(homes[0]) == (True, [4])
    assert read("reward", "audit", "--home", homes[0].root)["is_valid"]


async def test_pay_by_contribution_ends_although_no_valued_round_has_a_possible_vector(tmp_path, monkeypatch):
    homes = network(tmp_path, 2, 2, pay="shapley", valued=1)
    async with opened(homes) as nodes:
        for node in nodes:
            break_in_rounds(node, monkeypatch, 1)
        async with going(nodes):
            await until_done(nodes)
        ((_, valuation),) = VALUATIONS.scan(nodes[0].chain.tree, b"")

        assert (valuation.losses, [vote.is_good for vote in valuation.judgements]) == (b"", [True])
    assert verified(homes[0]) == (True, [2])


async def test_an_aggregator_cannot_frame_a_site_or_hide_impossible_sums(tmp_path, monkeypatch):
    async with opened(network(tmp_path, 4, 2, validators=4)) as nodes:
        break_in_rounds(nodes[3], monkeypatch, 2)
        lied, stake = set(), stake_of(nodes[0].chain.tree, nodes[0].key.account).bonded

        def lie_once_per_round(node):
            honest = node.duty_runner._work.aggregate

            async def aggregate(duty):
                body = await honest(duty)
                if duty.slot.number in lied:
                    return body
                lied.add(duty.slot.number)
                if duty.slot.number == 2:  # the right model, but the broken site would be paid
                    return SumAggregate(body.slot, b"", body.outputs, None, body.outcome)
                framed = replace(body.measurements[0], deficit=10**9)
                return replace(body, measurements=(framed, *body.measurements[1:]))

            monkeypatch.setattr(node.duty_runner._work, "aggregate", aggregate)

        for node in nodes:
            lie_once_per_round(node)
        async with going(nodes):
            await until_done(nodes)
        first, last = settled_rounds(nodes[0])

        assert any(stake_of(nodes[0].chain.tree, node.key.account).bonded < stake for node in nodes)
        assert (lied, len(first.included), len(last.included)) == ({1, 2}, 4, 3)
        assert verdict(last, nodes[3]).is_oversized
        assert audit(nodes[0], last) == ()
        for field in ("norm", "noise", "deficit", "dimensions", "noise_factor"):
            screened = tuple(replace(one, sums=replace(one.sums, **{field: 1})) for one in last.aggregation.screened)
            with pytest.raises(FaultError, match="screening of client"):
                audit(nodes[0], last, screened=screened)


async def test_an_impossible_total_spoils_a_masked_round_and_only_its_cause_knows(tmp_path, monkeypatch):
    homes = network(tmp_path, 3, 5, secure_aggregation=True)
    async with opened(homes) as nodes:
        break_in_rounds(nodes[2], monkeypatch, 2, 3)
        async with going(nodes):
            await until(nodes[0], lambda: task_status(nodes[0]) is TaskStatus.CANCELLED)
        first, *spoilt = settled_rounds(nodes[0])

        assert first.aggregation.total.is_accepted
        assert [(one.aggregation.total.is_oversized, one.aggregation.screened) for one in spoilt] == [(True, ())] * 2
        assert {one.aggregation.outputs for one in spoilt} == {first.aggregation.outputs}
        own = [stored_findings(node.home, first.slot.task) for node in nodes]
        assert [[one.round for one in found if one.kind == "sums-norm"] for found in own] == [[], [], [2, 3]]
        for total_verdict in (None, first.aggregation.total):
            with pytest.raises(FaultError, match="screening of the total"):
                audit(nodes[0], spoilt[0], total=total_verdict)
    assert verified(homes[0]) == (True, [3])
