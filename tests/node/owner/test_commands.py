"""The owner's commands: approval modes, decisions on tasks, policies and the audit report."""

import json
import shutil
import tarfile
from dataclasses import replace
from pathlib import Path

import httpx
import pytest

from bflnode.consensus.chain.task import TaskStatus
from bflnode.consensus.state.tables import all_tasks
from bflnode.node.cli.admin import founding
from bflnode.node.config.home import Home
from bflnode.node.config.settings import change_settings
from bflnode.node.diagnosis.debug_dump import write_dump
from bflnode.node.privacy.ledger import Event, approved_tasks
from bflnode.node.rpc.methods import RpcMethods
from bflnode.node.rpc.public import PublicMethods
from bflnode.node.rpc.server import make_application
from tests.node.command_line import complaint, read, run
from tests.node.networks import eventually
from tests.node.nodes import by_command, running, until, until_done
from tests.node.privacy.sites import SCHEMA, founded, patients
from tests.reliability.alerts import get

MANUAL = ("--approval", "manual")


@pytest.mark.parametrize("epsilon", [0, 2])
@pytest.mark.slow
async def test_public_queries_get_no_local_metrics(tmp_path, monkeypatch, epsilon):
    homes = founded(tmp_path, settings=f"rounds = 1\nepsilon = {epsilon}")
    change_settings(homes[0], {"rpc": {"public_queries": True}})
    async with running(homes, training={"control": False}) as [node]:
        await until_done([node])
        await node.scorer.catch_up()
        training = replace(node.workers.status(), note="epoch 1 of 9, loss 0.7110")
        monkeypatch.setattr(node.workers, "status", lambda: training)
        assert "loss 0.7110" not in str(await PublicMethods(node, "").call("status", {}))
        transport = httpx.ASGITransport(make_application(RpcMethods(node, ""), "token"))
        for headers, is_shown in (({"authorization": "Bearer token"}, True), ({}, False)):
            async with httpx.AsyncClient(transport=transport, base_url="http://127.0.0.1", headers=headers) as http:
                for method, params in (("status", {}), ("journal", {}), ("round", {"number": "1"})):
                    answer = await http.post("/", json={"jsonrpc": "2.0", "id": 1, "method": method, "params": params})
                    assert ("result" in answer.json()) == (is_shown or method != "journal")
                    assert ("post_accuracy" in answer.text, "calibration" in answer.text) == (is_shown, is_shown)
                assert ('part="journal"' in (await http.get("/metrics")).text) == is_shown
                assert ("bflnode_accuracy{" in (await http.get("/metrics")).text) == is_shown
                page = (await http.get("/me")).text
                assert ("<summary>Metrics by round</summary>" in page) == is_shown
                assert ("<th>log loss</th><th>majority-class baseline</th>" in page) == (is_shown and not epsilon)
                assert ("<th>log loss</th>" in page) <= is_shown
                assert ("<th>global log loss</th>" in page) == (is_shown and epsilon > 0)  # Newton's method

    assert "observed" in json.dumps(read("status", "--home", homes[0].root)), "the owner sees the calibration bins"
    with tarfile.open(write_dump(homes[0], tmp_path / "dump.tar.gz").file) as archive:
        parts = {Path(one.name).name: archive.extractfile(one).read() for one in archive}
    assert "status.json" in parts
    assert [name for name, content in parts.items() if b'"observed"' in content] == []


@pytest.mark.slow
async def test_a_restored_home_releases_nothing_before_it_has_caught_up_and_keeps_its_unit(tmp_path):
    north, south = founded(tmp_path, ("north", "south"), "rounds = 1\nepsilon = 4", init=("--unit", "patient"))
    restored, settings = Home(tmp_path / "new"), {"training": {"control": False}}
    async with running([north], **settings) as [other]:
        async with running([south], **settings) as [node]:
            await until_done([other, node])
        shutil.copytree(south.root / "config", restored.root / "config")
        added = read("data", "add", "shard", tmp_path / "south.csv", "--home", restored.root)
        async with running([restored], **settings) as [node]:
            await until_done([node])
            assert Event.COUNT not in {entry.event for entry in node.duty_runner.gate.ledger.entries()}
    assert added["policy"]["unit"] == "patient"
    assert read("status", "--home", restored.root)["privacy"]["epsilon"] == pytest.approx(4)


async def test_one_peer_without_blocks_does_not_show_that_the_chain_is_current(tmp_path):
    homes = founded(tmp_path, ("north", "south", "east"))
    async with running(homes[:2], training={"control": False}) as [node, _]:
        await eventually(lambda: bool(node.peers.all()))
        assert not node._is_current()
        async with running(homes[2:], training={"control": False}):
            await eventually(node._is_current)


def test_a_copy_of_a_dataset_keeps_its_requesters_and_its_unit(tmp_path):
    [home] = founded(tmp_path, init=("--unit", "patient"))
    policy = read("data", "policy", "--requesters", "north", "--home", home.root)
    add = ("data", "add", "copy", patients(tmp_path, "north", 150), "--home", home.root)
    copy = read(*add)["policy"]
    assert (copy["unit"], copy["requesters"]) == ("patient", policy["requesters"])


def test_a_report_file_above_the_size_limit_is_refused_for_its_size(tmp_path, monkeypatch):
    monkeypatch.setattr("bflnode.node.cli.datasets.data_report.MAX_REPORT_BYTES", 10)
    (tmp_path / "report.json").write_text(json.dumps({"report": "genuine or not"}))
    assert "has more than 10 bytes" in complaint(run("data", "report", "--verify", tmp_path / "report.json"), 1)


def test_replacing_a_table_without_its_exclusion_rule_gives_a_warning(tmp_path):
    (tmp_path / "north.toml").write_text('leave_out.patient = ["north3"]')
    [home] = founded(tmp_path)
    said = run(
        "data", "add", "shard", patients(tmp_path, "new"), "--answers", "/dev/null", "--force", "--home", home.root
    )
    assert "left out rows by patient" in said.stderr


def test_an_epsilon_that_would_round_to_no_noise_is_refused(tmp_path):
    with pytest.raises(AssertionError, match="no noise at all"):
        founded(tmp_path, settings="epsilon = 0.0004")


@pytest.mark.parametrize(
    ("init", "join", "typed", "mode"),
    [
        ((), ("--yes",), "", "manual"),
        ((), ("--yes", *MANUAL), "", "manual"),
        (MANUAL, ("--yes",), "", "manual"),
        (MANUAL, ("--yes", "--approval", "automatic"), "", "automatic"),
        ((), (), "y\n", "manual"),
        (("--approval", "automatic"), (), "y\n", "automatic"),
    ],
)
def test_join_sets_the_approval_mode_and_states_the_real_limit(tmp_path, monkeypatch, init, join, typed, mode):
    monkeypatch.setattr(founding, "require_terminal", lambda _: None)
    [home] = founded(tmp_path, init=init, join=())
    said = run("join", tmp_path / "genesis.json", "--home", home.root, *join, typed=typed).stdout

    assert "epsilon 2 over all rounds, at delta 1e-05 or less; Newton's method with the Gaussian mechanism" in said
    assert "epsilon 4 at delta 1e-05 for all private tasks" in said
    status = read("status", "--home", home.root)
    assert (status["approval"], status["pending_tasks"], len(approved_tasks(home))) == (mode, [], mode == "manual")


def test_a_newcomer_approves_manually(tmp_path):
    founded(tmp_path)
    own = ("--home", tmp_path / "new", "--data", patients(tmp_path, "new"))
    assert read("init", "--genesis", tmp_path / "genesis.json", *own)["approval"] == "manual"
    assert read("status", *own[:2])["privacy"]["agreed_epsilon"] == pytest.approx(2)


@pytest.mark.slow
async def test_tasks_wait_for_the_owner_and_the_report_shows_each_decision(tmp_path):
    [home] = founded(tmp_path, settings="rounds = 1", init=MANUAL)
    async with running([home], training={"control": False}) as [node]:

        async def ask(*words):
            result = await by_command(node, *words, "--json")
            assert result.exit_code == 0, result.output
            return json.loads(result.stdout)

        await until_done([node])
        for name, epsilon in (("greedy", 8), ("study", 1)):
            order = tmp_path / f"{name}.toml"
            order.write_text(
                f'name = "{name}"\nreward = 0.1\nrounds = 1\nparticipants = 1\nepsilon = {epsilon}{SCHEMA}'
            )
            await ask("task", "publish", order, "--yes")
        greedy, study = await ask("task", "pending")
        assert (study["dataset"], study["epsilon"], study["delta"], study["obstacle"]) == ("shard", 1, 1e-5, "")
        assert "training.epsilon is 4" in greedy["obstacle"]
        assert "'study' from north: dataset shard, epsilon 1" in (await by_command(node, "status")).stdout
        assert b"bflnode_tasks_pending 2.0" in await RpcMethods(node, "").metrics()
        assert 'shard</td><td data-label="privacy cost">epsilon 1 at delta 1e-05' in await get(node, "/")
        for verb in ("approve", "register"):
            assert "training.epsilon is 4" in complaint(await by_command(node, "task", verb, "greedy"), 1)

        await ask("data", "add", "consented", patients(tmp_path, "north", 80))
        assert "choose one with --data" in complaint(await by_command(node, "task", "approve", "study"), 1)
        await ask("task", "approve", "study", "--data", "consented")
        await until(node, lambda: all_tasks(node.chain.tree)[2].status is TaskStatus.DONE)
        await ask("task", "reject", "greedy", "--reason", "too costly")
        assert (await ask("task", "pending"), all_tasks(node.chain.tree)[1].clients) == ([], 0)
        assert "is over" in complaint(await by_command(node, "task", "reject", "study"), 1)

    file = tmp_path / "report.json"
    document = read("data", "report", "-o", file, "--home", home.root)
    assert [(use["name"], use["dataset"], use["approval"], use["models"]) for use in document["report"]["uses"]] == [
        ("member file", "shard", None, 0),
        ("first", "shard", "manual", 1),
        ("study", "consented", "manual", 1),
        ("greedy", None, "rejected", 0),
    ]
    assert "epsilon 1, delta 1e-05" in run("data", "report", "--verify", file, "--home", tmp_path / "none").stdout
    del document["report"]["uses"][2]
    for forged in (document, [], {"report": {}, "signature": 1}):
        file.write_text(json.dumps(forged))
        assert "was changed" in complaint(run("data", "report", "--verify", file), 4)


@pytest.mark.parametrize(
    ("words", "code", "text"),
    [
        (("data", "policy", "nothing"), 1, "there is no dataset"),
        (("data", "policy", "--requesters", "nobody"), 2, "or one of north"),
        (("data", "policy", "--requesters", ""), 2, "give a full account id"),
        (("data", "policy", "--budget", "../x"), 1, "there is no dataset"),
        (("data", "policy", "--budget", "shard", "--disjoint"), 2, "not both"),
        (("task", "approve", "0", "--data", "../shard"), 1, "there is no dataset"),
        (("task", "approve", ""), 2, "name the task"),
        (("task", "reject", "7"), 1, "7"),
    ],
)
def test_wrong_input_is_explained(tmp_path, words, code, text):
    [home] = founded(tmp_path)
    assert text in complaint(run(*words, "--home", home.root), code)


@pytest.mark.parametrize("file", ["policy_file", "privacy_ledger"])
def test_a_damaged_file_stops_approvals_and_shows_in_the_status(tmp_path, file):
    [home] = founded(tmp_path)
    path = getattr(home, file)
    path.write_text('[datasets.shard]\nprivcy = "required"\n')
    assert str(path) in read("status", "--home", home.root)["privacy_fault"]
    assert str(path) in complaint(run("task", "approve", 0, "--home", home.root), 1)
