"""A logistic regression on real nodes, of which one has a reversed outcome."""

from pathlib import Path

import pytest

from bflnode.consensus.chain.task import TaskStatus
from bflnode.node.owner.approvals import load_gate
from bflnode.node.owner.risk_list import task_risks
from bflnode.node.privacy.disclosure.consent import SITE_COUNT
from bflnode.node.queries.reader import open_reader
from tests.node.duties.test_sum_findings import OUTSIDER, ended, said
from tests.node.ingest.test_bad_export import patients, reversed_outcome, write
from tests.node.nodes import opened
from tests.node.testnets.auto.trials import created
from tests.reliability.alerts import get

pytestmark = pytest.mark.slow


async def test_consent_and_the_result_name_the_count_and_only_the_sites_own_operator_is_told(short_path, monkeypatch):
    monkeypatch.chdir(short_path)
    write("sites/east.csv", patients(600, 1))
    write("sites/north.csv", patients(500, 2))
    write("sites/west.csv", reversed_outcome(patients(300, 3)))
    Path("sites/west.toml").write_text('value.y.yes = "yes"\nvalue.y.no = "no"\n')  # a wrong confirmation
    testnet = created("net", "--sites", "sites", "--outcome", "y", "--unit", "patient_id", "--analysis", "logistic")
    with open_reader(testnet.homes[0]) as reader:
        gate, context = load_gate(testnet.homes[0], reader)
    assert task_risks(gate, context, context.tasks[0], "shard")[0].details == (SITE_COUNT,)

    async with opened(testnet.homes) as nodes, ended(nodes, TaskStatus.DONE):
        assert "at 1 of 3 sites the outcome contradicts the pooled model" in await said(nodes[0], "task", "result")
        for command in (["health"], ["task", "show"]):
            told = ["contradicts the other sites" in await said(node, *command) for node in nodes]
            assert told == [False, False, True]
        assert "contradicts the other sites" not in await get(nodes[2], "/tasks/0", **OUTSIDER)
        asked = ["contradicts the other sites" in await said(node, "data", "labels") for node in nodes]
        assert asked == [False, False, True]
