"""Screening on real nodes: a faulty site is caught under both pay schemes, and so is an aggregator that hides it."""

from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

from bflnode.consensus.chain.task import Exclusion
from bflnode.consensus.rounds.screening.verdicts import verdicts_of
from bflnode.consensus.state.tables import all_tasks, stake_of
from bflnode.consensus.state.task_tables import SHAPLEY_VALUES
from bflnode.fl.models.task_model import task_model
from bflnode.fl.tensors.arithmetic import moved
from bflnode.fl.tensors.weights import parse
from bflnode.node.audit.reexecution import AggregationAudit, FaultError
from bflnode.node.testnets.homes import STAKE
from bflnode.node.workers.aggregation.schemes import round_scheme
from bflnode.node.workers.job_files import lazily_combined, write_trained
from bflnode.node.workers.jobs import TrainJob
from tests.node.command_line import read
from tests.node.duties.test_compression import verified
from tests.node.networks import eventually
from tests.node.nodes import by_command, client_of, going, opened, settled_rounds, small_network, until_done
from tests.reliability.alerts import get

pytestmark = pytest.mark.slow

MODEL = task_model("mlp/1x8x8/10")


def network(folder, rounds, **settings):
    return small_network(
        folder, validators=4, rounds=rounds, alpha=100.0, agreed={"wait_for_all": True, **settings}
    ).homes


def scale_updates(node, monkeypatch, *factors):
    """Multiply the node's update by one factor per round."""
    execute = node.workers._execute

    async def scaled(job, on_progress):
        if not isinstance(job, TrainJob):
            return await execute(job, on_progress)
        result = await execute(replace(job, compresses=False), on_progress)
        trained = parse(Path(job.output_path).read_bytes(), MODEL.table)
        start = lazily_combined(job.base_path, job.ahead, MODEL)
        write_trained(job, MODEL, moved(start, trained, factors[len(settled_rounds(node))]))
        return result

    monkeypatch.setattr(node.workers, "_execute", scaled)


def verdict(settled, node):
    return verdicts_of(settled)[settled.clients.index(client_of(settled, node.key.account))]


@pytest.mark.parametrize("settings", [{"compression": "int8"}, {"pay": "shapley"}], ids=["bfln", "shapley"])
async def test_a_faulty_site_is_unpaid_and_told_why_and_the_chain_reexecutes(tmp_path, monkeypatch, caplog, settings):
    homes = network(tmp_path, 2, **settings)
    async with opened(homes) as nodes:
        faulty = nodes[3]
        scale_updates(faulty, monkeypatch, 1000, 1000)
        async with going(nodes):
            await until_done(nodes)
            await eventually(lambda: caplog.text.count("this node's update was rejected") > 0)
            for command in (["health"], ["round", "2"], ["reward", "explain"], ["task", "show"]):
                assert "rejected as oversized" in " ".join((await by_command(faulty, *command)).output.split())
            assert "rejected as oversized: its L2 norm" in await get(faulty, "/rounds/2")
            rounds, state = settled_rounds(faulty), faulty.chain.tree
            assert SHAPLEY_VALUES.get(state, all_tasks(state)[0].id + faulty.key.account) is None
    for settled in rounds:
        own = client_of(settled, faulty.key.account)
        assert (own.exclusion, own.gross, len(settled.included)) == (Exclusion.OVERSIZED, 0, 3)
    assert verified(homes[0]) == (True, [2])
    assert read("reward", "audit", "--home", homes[0].root)["is_valid"]


async def test_the_default_omits_a_sign_flip_and_the_model_is_the_mean_of_clipped_updates(tmp_path, monkeypatch):
    homes = network(tmp_path, 2, rule="paa", momentum=0.5, weighting="uniform", pay="shapley")
    async with opened(homes) as nodes:
        scale_updates(nodes[3], monkeypatch, -1, -1)
        scale_updates(nodes[2], monkeypatch, 1, 6)
        async with going(nodes):
            await until_done(nodes)
        first, last = settled_rounds(nodes[0])

        def flat(blob):
            return np.concatenate([one.ravel() for one in parse(nodes[0].blobs.get(blob), MODEL.table).values()])

        assert client_of(last, nodes[3].key.account).exclusion is Exclusion.DISAGREES
        assert verdict(last, nodes[2]).is_clipped
        expected = []
        for position in last.included:
            client, found = last.clients[position], verdicts_of(last)[position]
            start = 1.5 * flat(client.base) - 0.5 * flat(first.clients[position].base)
            update = flat(client.revealed.model) - start
            assert np.linalg.norm(update) == pytest.approx(found.norm / 1e9, rel=1e-3)
            expected.append(start + update * min(1, found.limit / found.norm))
        np.testing.assert_allclose(flat(last.aggregation.outputs[-1]), np.mean(expected, axis=0), atol=2e-7)
    assert verified(homes[0]) == (True, [2])


async def test_false_or_missing_measurements_are_refused_by_validators_and_by_the_audit(tmp_path, monkeypatch):
    async with opened(network(tmp_path, 1, server_optimiser="momentum", rule="paa", similarity="updates")) as nodes:
        scale_updates(nodes[3], monkeypatch, 1000)

        def lie_until_caught(node):
            honest = node.duty_runner._work.aggregate

            async def aggregate(duty):
                body = await honest(duty)
                return body if slashed(node) else replace(body, norms=tuple(norm + 1 for norm in body.norms))

            monkeypatch.setattr(node.duty_runner._work, "aggregate", aggregate)

        def slashed(node):
            return sum(stake_of(node.chain.tree, other.key.account).bonded < STAKE for other in nodes)

        for node in nodes:
            lie_until_caught(node)
        async with going(nodes):
            await until_done(nodes)
        (settled,), (task,), blobs = settled_rounds(nodes[0]), all_tasks(nodes[0].chain.tree), nodes[0].blobs
        assert slashed(nodes[0]) == 1
        assert verdict(settled, nodes[3]).is_oversized

        def audit(screened):
            scheme, claim = round_scheme(task.specification, task.terms, blobs), settled.aggregation
            return AggregationAudit(
                1, task.specification, blobs, settled, replace(claim, screened=screened), scheme
            ).run()

        assert audit(settled.aggregation.screened) == ()
        lies = {"norm": 1}, {"sketch_hash": bytes(32)}, {"variance_exponent": 9}
        for wrong in ((), *(tuple(replace(one, **lie) for one in settled.aggregation.screened) for lie in lies)):
            with pytest.raises(FaultError, match="screening of client"):
                audit(wrong)
