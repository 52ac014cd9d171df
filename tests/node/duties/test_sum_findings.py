"""What people see of impossible sums on real nodes, and of a kind of finding that no renderer knows."""

import json
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
import trio

from bflnode.consensus.chain.task import TaskStatus
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.rounds.screening.sum_bounds import max_persons
from bflnode.consensus.state.tables import all_tasks
from bflnode.fl.loaders.options import TEST_SHARE
from bflnode.node.cli.testnets.report_text import print_report, print_summary
from bflnode.node.config.notification_settings import Notifications
from bflnode.node.config.settings import change_settings
from bflnode.node.findings import screening
from bflnode.node.findings.record import SiteFinding, record_finding
from bflnode.node.ingest.datasets import summary
from bflnode.node.notifications.events import EventDetector
from bflnode.node.notifications.outbox import Outbox
from bflnode.node.notifications.service import _Observer
from bflnode.node.privacy.accounting.budget import last_registration
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.rpc.methods import RpcMethods
from bflnode.node.rpc.public import PublicMethods
from bflnode.node.runtime.health.round_log import ROUND_LOGGER
from bflnode.node.testnets.report import make_report
from bflnode.node.workers.jobs import StatisticJob
from tests.node.command_line import complaint, read, run
from tests.node.networks import eventually
from tests.node.nodes import by_command, going, opened, settled_rounds, task_status, until
from tests.node.testnets.auto.trials import created, write_table
from tests.reliability.alerts import get

pytestmark = pytest.mark.slow

OUTSIDER = {"is_anonymous": True}
"""A header that makes a request on loopback count as somebody else's."""


@pytest.fixture(autouse=True)
def in_empty_folder(short_path, monkeypatch):
    monkeypatch.chdir(short_path)


def network(*options):
    return created("net", *write_table("parts.csv", 1500), "-v", 3, "--no-control", "--wait-for-all", *options)


def break_in(node, monkeypatch, rounds):
    execute = node.workers._execute

    async def scaled(job, on_progress):
        is_broken = isinstance(job, StatisticJob) and job.round.number in rounds
        return await execute(replace(job, update_scale=100.0) if is_broken else job, on_progress)

    monkeypatch.setattr(node.workers, "_execute", scaled)


def notifier(node):
    """A function that observes a node once, and returns the titles of its notifications of findings so far."""
    outbox = Outbox(queues={"mail": []})
    observer = _Observer(node, RpcMethods(node, "").call, EventDetector(outbox, Notifications(events=["site-finding"])))

    def titles():
        observer._observe_findings(all_tasks(node.chain.tree)[0])
        return [one.title.partition(", ")[2] for one in outbox.queues["mail"]]

    return titles


@asynccontextmanager
async def ended(nodes, status):
    async with going(nodes):
        for node in nodes:
            await until(node, lambda node=node: task_status(node) is status)
        yield


async def said(node, *command):
    result = await by_command(node, *command)
    assert "unexpected" not in result.output, result.output
    return " ".join(result.output.split())


def report_texts(testnet, capsys):
    report = json.loads(json.dumps(make_report(testnet).to_json()))
    print_summary(report)
    summary = " ".join(capsys.readouterr().out.split())
    print_report(report)
    return report, summary, " ".join(capsys.readouterr().out.split())


async def test_every_screen_names_a_repaired_site_and_shows_a_spoilt_round_and_a_new_kind(monkeypatch, caplog, capsys):
    """Node 2 breaks in rounds 2 and 3, and all nodes in round 4. A new detector objects to node 1 in round 5."""
    testnet = network("--rounds", 5)
    odd_site = account_text(testnet.homes[1].load_account())
    odd = SiteFinding(kind="odd", site=odd_site, round=5, summary="is <odd>", consequence="so what", remedy="even it")

    def detector(_state, found):
        return [replace(odd, is_left_out=True)] * (found.slot.number == 5)

    monkeypatch.setattr(screening, "DETECTORS", [*screening.DETECTORS, detector])
    async with opened(testnet.homes) as nodes:
        for node, rounds in zip(nodes, ([4], [4], [2, 3, 4]), strict=True):
            break_in(node, monkeypatch, rounds)
        titles = notifier(nodes[1])
        async with ended(nodes, TaskStatus.DONE):
            assert [len(one.included) for one in settled_rounds(nodes[0])] == [3, 2, 2, 0, 3]
            for node in (nodes[0], nodes[2]):
                assert "The update of node2 was left out in rounds 2 to 4." in await said(node, "task", "show")
            assert "left out in rounds 2 to 4" in await get(nodes[0], "/tasks/0", **OUTSIDER)
            assert "sums are bounded" in await said(nodes[0], "task", "show")

            for command in (["health"], ["round", 5], ["reward", "explain", 5], ["task", "show"]):
                assert "is <odd>; so what" in await said(nodes[1], *command)
            for page in ("/rounds/5", "/tasks/0", "/me"):
                assert "<odd>" not in await get(nodes[1], page)
            for page in ("/rounds/5", "/tasks/0"):
                assert "is &lt;odd&gt;; so what" in await get(nodes[1], page)
            await eventually(lambda: "this node's update is <odd>; so what: even it" in caplog.text)
            assert titles() == [
                "round 4: this node's update was rejected as oversized",
                "round 5: this node's update is <odd>",
            ]

            for page in ("/", "/rounds", "/rounds/4", "/tasks/0", f"/blocks/{settled_rounds(nodes[0])[3].height - 1}"):
                assert "</html>" in await get(nodes[0], page)
            assert "rejected the sums of every site" in await get(nodes[0], "/rounds/4")
    warnings = [one.message for one in caplog.records if one.levelname == "WARNING" and "too large" in one.message]
    assert len(warnings) == 5, "one for each impossible vector, from its own node"

    home = ("--home", testnet.homes[2].root)
    answer = read("round", 2, *home)
    (finding,) = answer["findings"]
    client = next(one for one in answer["clients"] if one["account"] == finding["site"])
    assert (finding["kind"], finding["is_private"]) == ("sums-norm", False)
    assert (finding["measurement"], finding["limit"]) == (client["screening"]["norm"], client["screening"]["maximum"])
    assert f"too large for {client['samples']} persons" in finding["text"]
    assert 300 < finding["limit"] < 700
    assert "Remedy: the site's node is probably broken" in run("reward", "explain", 2, *home).output
    assert "node2 in rounds 2 to 4" in run("model", "export", "--which", "global", "-o", "m.safetensors", *home).output
    for command in (
        "round 4 --full",
        "rounds",
        "clusters 4",
        "reward 4",
        "reward explain 4 --full",
        "reward audit",
        "model list",
        "task result 0 -o result.safetensors",
        "proof balance -o balance.proof",
    ):
        result = run(*command.split(), *home)
        assert result.exit_code == 0, (command, result.output)
    assert "no model of" in complaint(run("proof", "model", "--round", 4, "-o", "model.proof", *home), 1)

    report, summary, full = report_texts(testnet, capsys)
    assert (report["passed"], report["findings"][-1]["kind"]) == (True, "odd")
    for text in (summary, full):
        assert "node2: the screen left out 3 of its 5 updates" in text
        assert "In round 5, the update of node1 is <odd>; so what." in text
        assert "checks passed, but rounds left out node0, node1 and node2." in text
        assert "No advice on the model: many rounds lacked the data of node2." in text


async def test_under_masks_only_the_owner_learns_which_site_has_cancelled_the_task(monkeypatch, caplog, capsys):
    caplog.set_level("INFO", ROUND_LOGGER.name)
    testnet = network("--secure-aggregation")
    async with opened(testnet.homes) as nodes:
        break_in(nodes[2], monkeypatch, [2, 3])
        titles = notifier(nodes[2])
        async with ended(nodes, TaskStatus.CANCELLED):
            reason = "the total of the masked sums was impossible"
            for command in (["health"], ["task", "show"], ["round", 3], ["task", "result", 0, "--wait"]):
                text = await said(nodes[0], *command)
                assert (reason in text, "own check" in text) == (True, False), text
            assert "nobody can be named" in await said(nodes[0], "reward", "explain", 3)
            assert "did not run, because secure aggregation hides" in await said(nodes[0], "task", "show")
            await eventually(lambda: f"was cancelled because {reason}" in caplog.text)

            task, own = all_tasks(nodes[0].chain.tree)[0], account_text(nodes[2].key.account)
            other = SiteFinding(kind="odd", site=account_text(nodes[0].key.account), round=3, summary="is odd")
            record_finding(nodes[2].home, task.id, "name", other, own)
            for command in (["health"], ["task", "show"], ["round", 3]):
                text = await said(nodes[2], *command)
                assert (text.count("impossible by the node's own check"), text.count("is odd")) == (1, 1)
            assert "own check" in await said(nodes[2], "reward", "explain", 3)
            for page in ("/tasks/0", "/rounds/3"):
                assert "own check" in await get(nodes[2], page)
            for page in ("/", "/me", "/health", "/tasks/0", "/rounds/3"):
                text = await get(nodes[2], page, **OUTSIDER)
                assert ("own check" in text, "is odd" in text) == (False, False)
            for method in ("health", "status", "task", "round", "reward"):
                assert "own check" not in json.dumps(await PublicMethods(nodes[2], "").call(method, {}))
            assert titles() == [
                f"round 2: {reason}",
                "round 2: a finding for this node's owner",
                "round 3: a finding for this node's owner",
            ]

    report, _, full = report_texts(testnet, capsys)
    assert (report["passed"], f"is cancelled, because {reason}" in full) == (False, True)
    assert "the update of node2 is impossible by the node's own check" in full


async def test_scaling_and_a_slightly_too_large_import_are_warned_of_before_any_verdict(caplog):
    async def never(*_):
        await trio.sleep_forever()

    homes = network().homes
    change_settings(homes[1], {"training": {"update_scale": 8.0}})
    async with opened(homes) as nodes:
        for node in nodes:
            node.workers._execute = never
        async with going(nodes):
            await until(nodes[0], lambda: task_status(nodes[0]) is TaskStatus.RUNNING)
            assert ["sums by 8" in await said(node, "health") for node in nodes] == [False, True, False]
    store = DatasetStore(homes[0])
    (name,) = store.names()

    def added(rows):
        write_table("more.csv", rows)
        result = run("data", "add", name, "more.csv", "--force", "--confirm", "records", "--home", homes[0].root)
        assert result.exit_code == 0, result.output
        return " ".join(result.output.split())

    count = last_registration(store.ledger.entries()).count
    assert "registered count" not in added(count)  # some of the rows are test rows
    assert "may be left out unpaid, or expelled" in added(round(1.1 * max_persons(count, 2000) / (1 - TEST_SHARE)))
    assert 1 < summary(store.path(name)).units / max_persons(count, 2000) < 1.2
