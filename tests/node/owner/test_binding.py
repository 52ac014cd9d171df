"""Which of two fitting datasets a task uses, by every way to publish or approve it."""

import json
import os
import pty
import shlex
from contextlib import asynccontextmanager
from dataclasses import replace
from html import unescape

import numpy as np
import pytest

from bflnode import load_model
from bflnode.consensus.chain.genesis import format_genesis
from bflnode.consensus.chain.transaction import TaskPublish
from bflnode.consensus.economy.repetition import successor_id
from bflnode.consensus.state.tables import PARTICIPANTS, all_tasks, participant_key
from bflnode.fl.data.samples import LabelledData, Shard, load_shard, save_shard
from bflnode.node.actions import sending
from bflnode.node.actions.prediction.local_dataset import approved_dataset
from bflnode.node.cli.root import bflnode
from bflnode.node.config.settings import change_settings
from bflnode.node.ingest.recipes import RecipeStore
from bflnode.node.owner import enrolment
from bflnode.node.owner.approvals import Choices, prepare_approval
from bflnode.node.owner.binding import choose_dataset
from bflnode.node.owner.importing import store_dataset
from bflnode.node.owner.node_registration import register_by_node
from bflnode.node.owner.overview import pending_tasks
from bflnode.node.privacy.context import GateContext
from bflnode.node.privacy.dataset_choices import recorded_choice, save_advance_choice
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.ledger import RELEASES, Event
from bflnode.node.privacy.policy import PolicyError
from bflnode.node.rpc.methods import RpcMethods
from bflnode.node.rpc.public import PublicMethods
from bflnode.node.testnets.dataset_choice import recipe_dataset
from bflnode.studies import SettingsError, connect, start_testnet
from tests.node.command_line import complaint, read, run
from tests.node.nodes import by_command, by_program, running, small_network, until, until_done, until_scored
from tests.node.privacy.sites import SCHEMA, Site, patients
from tests.node.rpc.test_logins import PROXY, command, form, stewarded

ROWS = 100
"""Training rows of the dataset `current`; `shard` has more."""

TASK = ("--set", "architecture=mlp/1x8x8/10", "--set", "rounds=1", "--set", "participants=1")
BY_ORDER = {"dataset": "shard", "reason": "first", "others": ["current"]}
NAMED = {"dataset": "current", "reason": "named", "others": ["shard"]}


def add_current(home, name="current"):
    """The same digits with the next label, so that a model shows which dataset it has learnt from."""
    old, file = load_shard(home.shard), home.root.parent / "current.npz"
    parts = (
        LabelledData(one.inputs[:ROWS], (one.labels[:ROWS] + 1) % 10, one.class_names) for one in (old.train, old.test)
    )
    save_shard(file, Shard(*parts))
    read("data", "add", name, file, "--home", home.root)


@asynccontextmanager
async def serving(folder, *, automatic=True):
    """A node with the datasets `shard` and `current`, after its founding task."""
    [home] = small_network(folder, validators=1).homes
    change_settings(home, {"tasks": {"automatic": automatic}})
    add_current(home)
    async with running([home]) as [node]:
        if not automatic:
            await command(node, "task", "approve", "0", "--data", "shard")
        await until_done([node])
        yield node


async def answer(node, *words):
    return json.loads((await command(node, *words, "--json")).stdout)


def sent_from(node):
    """The datasets of all outputs for the latest task, and the sample count that the chain has."""
    task = all_tasks(node.chain.tree)[-1]
    entries = node.duty_runner.gate.ledger.entries(task.id.hex())
    assert Event.MODEL in {one.event for one in entries}
    samples = PARTICIPANTS.get(node.chain.tree, participant_key(task.id, node.key.account)).samples
    return {one.dataset for one in entries if one.event in RELEASES}, samples


async def at_terminal(node, typed, *words):
    """Run a command whose standard input and error are a terminal, and return all that it shows."""
    keyboard, terminal = pty.openpty()
    os.write(keyboard, typed.encode())

    def main():
        with (
            os.fdopen(terminal) as read_end,
            os.fdopen(os.dup(terminal), "w") as shown,
            pytest.MonkeyPatch.context() as patch,
        ):
            patch.setattr("sys.stdin", read_end)
            patch.setattr("sys.stderr", shown)
            with pytest.raises(SystemExit, match="0"):
                bflnode.main([*words, "--home", str(node.home.root)], "bflnode")
            shown.flush()
            return os.read(keyboard, 65536).decode()

    try:
        return await by_program(node, main)
    finally:
        os.close(keyboard)


@pytest.mark.slow
async def test_automatic_approval_trains_on_the_named_dataset_then_on_the_namesake_then_names_its_choice(tmp_path):
    async with serving(tmp_path) as node:
        learn = ("--set", "training.epochs=30")
        named = await answer(
            node, "task", "publish", "--name", "shard", *TASK, *learn, "--approve", "--data=current", "--yes"
        )
        await until_scored([node])
        assert (named["dataset_choice"], named["approval"]["dataset_choice"]) == (NAMED, NAMED)
        assert sent_from(node) == ({"current"}, ROWS)
        evaluate = ("model", "eval", "--task", "shard", "--which", "global", "--data")
        on_current, on_shard = [(await answer(node, *evaluate, name))["accuracy"] for name in ("current", "shard")]
        assert on_current > 0.5 > on_shard

        namesake = await answer(node, "task", "publish", "--name", "current", *TASK, "--yes")
        await until_done([node])
        assert (namesake["dataset_choice"], sent_from(node)) == ({**NAMED, "reason": "task-name"}, ({"current"}, ROWS))

        script = await command(node, "task", "publish", "--name", "other", *TASK, "--approve", "--yes")
        await until_scored([node])
        assert sent_from(node)[0] == {"shard"}
        reports = [
            await command(node, *words) for words in (["journal"], ["model", "--task", "other"], ["data", "report"])
        ]
        for shown in (script, *reports):
            text = "uses dataset shard for the task, only because it is the first that fits. Dataset current also fits"
            assert text in " ".join(shown.output.split())
        assert (await answer(node, "journal", "--task", "other"))[0]["dataset_choice"] == BY_ORDER
        assert (await answer(node, "data", "report"))["report"]["uses"][-1]["dataset_choice"] == BY_ORDER
        assert "current" not in str(PublicMethods(node, "")._queries.model(task="other"))


@pytest.mark.slow
async def test_a_named_dataset_is_checked_before_paying_and_outlasts_the_command_and_the_node(tmp_path, monkeypatch):
    publish = ("task", "publish", "--name", "study", *TASK, "--approve", "--yes", "--data")
    async with serving(tmp_path) as node:
        home = node.home
        assert "there is no dataset" in complaint(await by_command(node, *publish, "absent"), 1)
        other = ("task", "publish", "--name", "study", *TASK[2:], "--set", "architecture=mlp/1x4x4/10")
        misfit = await by_command(node, *other, "--approve", "--yes", "--data", "current")
        assert "has inputs of (1, 8, 8)" in complaint(misfit, 1)
        await command(node, "data", "policy", "current", "--privacy", "required")
        assert "requires differential privacy" in complaint(await by_command(node, *publish, "current"), 1)

        def train():
            with pytest.raises(SettingsError, match="requires differential privacy"):
                connect(home.root).train("mlp", data="current")

        await by_program(node, train)
        await command(node, "data", "policy", "current", "--privacy", "optional")
        assert (len(all_tasks(node.chain.tree)), list(node.mempool.candidates())) == (1, [])

    def killed(*_):
        raise SystemExit(9)

    async with running([home], tasks={"automatic": False}) as [node]:
        monkeypatch.setattr(sending, "wait_for_block", killed)
        assert (await by_command(node, *publish, "current")).exit_code == 9
        await until(node, lambda: len(all_tasks(node.chain.tree)) == 2)
    async with running([home]) as [node]:
        await until_done([node])
        assert sent_from(node) == ({"current"}, ROWS)


@pytest.mark.slow
async def test_a_task_without_classes_warns_and_its_model_has_the_names_that_it_trained_with(tmp_path):
    letters, file, exported = tuple("abcdefghij"), tmp_path / "letters.npz", tmp_path / "model.safetensors"

    async def names_of(task):
        await command(node, "model", "export", "--task", task, "--which", "global", "-o", exported, "--force")
        served = await RpcMethods(node, "").model_file({"task": task})
        with served.file:
            sent = served.header + served.file.read()
        names = load_model(exported).class_names
        assert load_model(sent).class_names == names
        return names

    async with serving(tmp_path) as node:
        old = load_shard(node.home.shard)
        save_shard(file, Shard(*(LabelledData(one.inputs, one.labels, letters) for one in (old.train, old.test))))
        await command(node, "data", "add", "letters", file)
        published = await answer(node, "task", "publish", "--name", "second", *TASK, "--data=letters", "--yes")
        await until_scored([node])
        assert await names_of("second") == letters
        at_home = await by_program(node, lambda: load_model(node.home.root, task="second", which="global"))
        assert at_home.class_names == letters
        assert await names_of("0") == old.train.class_names

        [warning] = [note for note in published["notes"] if "names no classes" in note]
        advised = shlex.split(warning.split("`")[1])
        named = await answer(node, "task", "publish", "--name", "third", *TASK, *advised, "--yes")
        await until_scored([node])
        assert sent_from(node)[0] == {"letters"}
        assert "names no classes" not in str(named)

        others = tuple("ABCDEFGHIJ")
        save_shard(file, Shard(*(LabelledData(one.inputs, one.labels, others) for one in (old.train, old.test))))
        lost = (f"--confirm=class:{name}" for name in old.train.class_names)
        await command(node, "data", "add", "letters", file, "--force", "--confirm=values:label", *lost)
        assert await names_of("second") == tuple("0123456789")


@pytest.mark.slow
async def test_a_terminal_asks_and_a_script_does_not(tmp_path):
    async with serving(tmp_path, automatic=False) as node:
        publish = ("task", "publish", *TASK, "--name")
        assert "choose one with --data" in complaint(await by_command(node, *publish, "a", "--approve", "--yes"), 1)
        assert len(all_tasks(node.chain.tree)) == 1
        for verb in ("publish", "approve", "register"):
            if verb == "publish":
                shown = await at_terminal(node, "\ncurrent\ny\n", *publish, verb, "--approve")
            else:
                await command(node, *publish, verb, "--yes")
                assert (await answer(node, "task", "pending"))[0]["dataset_choice"] == BY_ORDER
                assert "current" not in str(await PublicMethods(node, "").call("status", {}))
                shown = await at_terminal(node, "current\n", "task", verb, verb)
            await until_done([node])
            assert ("Which one should it use?" in shown, sent_from(node)) == (True, ({"current"}, ROWS))
        await command(node, *publish, "script", "--yes")
        assert (await answer(node, "task", "register", "script"))["dataset_choice"] == BY_ORDER


@pytest.mark.slow
async def test_a_program_trains_on_the_dataset_that_it_names(tmp_path):
    async with serving(tmp_path) as node:
        said = []
        program = connect(node.home.root, report=said.append)
        await by_program(node, lambda: program.train("mlp", data="current", rounds=1, participants=1))
        await until_done([node])
        assert sent_from(node) == ({"current"}, ROWS)
        assert "This site uses dataset current for the task, as its owner chose. Dataset shard also fits." in said


@pytest.mark.slow
async def test_the_stewards_form_shows_the_choice(tmp_path):
    async with stewarded(tmp_path) as (node, browser):
        ada, file = browser(PROXY), tmp_path / "task.toml"
        await command(node, "data", "add", "study", patients(tmp_path, "later"), "--task", 0, "--unit", "patient")
        file.write_text(f'name = "study"\nreward = 0.1\nrounds = 1\nparticipants = 1\nepsilon = 1\n{SCHEMA}')
        await command(node, "task", "publish", file, "--yes")
        assert "dataset study (also fitting: shard)" in (await ada.get("/steward")).text
        assert "This page is for <b>study</b>" in (await ada.get("/steward/tasks/1")).text
        page = await ada.get("/steward/tasks/1?data=shard")
        assert "Approved for dataset shard" in (await ada.post(**form(page, "approve"))).text
        await until_scored([node])
        assert sent_from(node)[0] == {"shard"}
        for path in ("/steward/tasks/1", "/tasks/1"):
            assert "as its owner chose. Dataset study also fits" in unescape((await ada.get(path)).text)
        assert "shard (also fitting: study)" in (await ada.get("/steward/audit")).text


@pytest.mark.release
@pytest.mark.slow
async def test_an_analysis_is_checked_for_its_named_table_and_a_study_uses_the_table_of_its_name(tmp_path):
    dictionary = tmp_path / "dictionary.toml"
    dictionary.write_text(
        "[schema]\n[schema.columns]\nage = { low = 0, high = 120, centre = 55, scale = 10 }\n"
        "pulse = { low = 0, high = 300, centre = 140, scale = 20 }\n"
    )
    async with stewarded(tmp_path) as (node, _):
        for name in ("earlier", "later"):
            await command(node, "data", "add", name, patients(tmp_path, name), "--schema", dictionary)
            await command(node, "data", "policy", name, "--ask-exact")
        publish = ("task", "publish", "--name", "a", "--set", "analysis=describe", "--approve", "--exact", "--yes")
        publish += ("--set", f"schema={dictionary}", "--set", "participants=3")
        assert "choose one with --data" in complaint(await by_command(node, *publish), 1)
        assert len(all_tasks(node.chain.tree)) == 1
        assert (await answer(node, *publish, "--data", "later"))["approval"]["dataset"] == "later"
        task = await by_program(
            node, lambda: connect(node.home.root).study("later", participants=3).linear("age ~ pulse")
        )
        assert (await answer(node, "task", "approve", task.id, "--exact"))["dataset"] == "later"


@pytest.mark.release
@pytest.mark.slow
def test_all_sites_of_a_notebooks_testnet_use_the_named_dataset(short_path):
    def samples(count):
        inputs = np.random.default_rng(count).normal(size=(count, 4)).astype("f4")
        return inputs, (inputs[:, 0] > 0).astype(int)

    with start_testnet(
        sites=[samples(100), samples(101)], config={"training": {"control": False}}, directory=short_path / "net"
    ) as net:
        stores = [DatasetStore.of(node.home) for node in net.nodes.values()]
        for store in stores:
            store_dataset(store, GateContext(), "current", load_shard(store.path("shard")))
        task = net.train("linear", data="current", rounds=1)
        task.wait(300)
    for store in stores:
        assert {one.dataset for one in store.ledger.entries(task.id) if one.event in RELEASES} == {"current"}


@pytest.mark.release
@pytest.mark.slow
def test_a_notebooks_own_model_is_approved_for_and_trained_on_the_named_dataset(short_path):
    torch = pytest.importorskip("torch")

    def build():
        return torch.nn.Sequential(torch.nn.Flatten(), torch.nn.Linear(4, 2))

    inputs = np.random.default_rng(0).normal(size=(200, 4)).astype("f4")
    labels = (inputs[:, 0] > 0).astype(int)
    sites = [(inputs[:100], labels[:100]), (inputs[100:], labels[100:])]
    with start_testnet(sites=sites, config={"training": {"control": False}}, directory=short_path / "net") as net:
        stores = [DatasetStore.of(node.home) for node in net.nodes.values()]
        for store in stores:
            old = load_shard(store.path("shard"))
            train, test = (replace(one, labels=1 - one.labels) for one in (old.train, old.test))
            store_dataset(store, GateContext(), "current", replace(old, train=train, test=test))
        task = net.train(build, data="current", rounds=1, epochs=20, learning_rate=0.1)
        model = task.wait(300).model()
        assert np.mean(np.asarray(model.predict(inputs)) == 1 - labels) > 0.7
    for store in stores:
        assert {one.dataset for one in store.ledger.entries(task.id) if one.event in RELEASES} == {"current"}
        assert [list(one.datasets) for one in RecipeStore(store.home).approvals()] == [["current"]]


@pytest.mark.release
@pytest.mark.slow
async def test_the_repetitions_of_a_task_keep_the_named_dataset(tmp_path):
    [home] = small_network(tmp_path, validators=1, repeats=True).homes
    add_current(home)
    read("task", "approve", "0", "--data", "current", "--home", home.root)
    async with running([home]) as [node]:
        await until(node, lambda: len(all_tasks(node.chain.tree)) > 3)
        ledger, tasks = node.duty_runner.gate.ledger, all_tasks(node.chain.tree)[:3]
    for task in tasks:
        assert {one.dataset for one in ledger.entries(task.id.hex()) if one.event in RELEASES} == {"current"}
        assert recorded_choice(ledger, task.id.hex()) == NAMED


@pytest.mark.slow
def test_a_home_that_took_no_part_names_the_dataset_that_it_evaluates_on(tmp_path):
    [home] = small_network(tmp_path, validators=1).homes
    evaluate, task = ("model", "eval", "--home", home.root), home.load_genesis().tasks[0].specification.name
    assert "has not taken part" not in run(*evaluate).stderr
    add_current(home)
    for options, notes in ((("--no-prior",), 1), (("--data", "current", "--no-prior"), 0), (("--prior",), 1)):
        said = run(*evaluate, *options, "--json")
        assert (said.exit_code, said.stderr.count("uses dataset shard as the model's local data")) == (0, notes)
    advice = said.stderr.split("`")[1].replace("SOURCE", str(home.root.parent / "current.npz"))
    read(*advice.split()[1:], "--home", home.root)
    said = run(*evaluate, "--data", "shard", "--prior")
    assert f"uses dataset {task} as the model's local data, which has the task's name" in said.stderr


@pytest.mark.release
@pytest.mark.slow
async def test_a_validator_that_does_not_train_takes_its_probes_from_the_namesake(tmp_path):
    probes = {"similarity": "prototypes", "probe_mode": "aggregator"}
    validator, client = small_network(tmp_path, validators=1, clients=1, **probes).homes
    genesis = validator.load_genesis()
    [task] = genesis.tasks
    task = replace(task, specification=replace(task.specification, clients_min=1, clients_start=1))
    for home in (validator, client):
        home.genesis_file.write_text(format_genesis(replace(genesis, tasks=(task,))))
    add_current(validator, task.specification.name)
    change_settings(validator, {"training": {"enabled": False}})
    async with running([validator, client]) as nodes:
        await until_done(nodes)
    [use] = read("data", "report", "--home", validator.root)["report"]["uses"]
    assert (use["probes"], use["dataset"], use["dataset_choice"]["others"]) == (1, task.specification.name, ["shard"])


class TwoTables(Site):
    """A site with the datasets `shard` and `study`, and an open task called `study`."""

    def __init__(self, folder):
        super().__init__(folder)
        self.number = self.publish(epsilon_milli=500)
        self.change(self.number, specification=replace(self.task(0).specification, name="study"))

    def add(self):
        self.command("data", "add", "study", patients(self.folder, "later"), "--task", 0)

    def enrol(self):
        """Register as automatic approval does, and return the bound dataset."""
        task = self.task(self.number)
        register_by_node(self.gate, self.context, task, lambda: bytes(32))
        return self.gate.ledger.binding(task.key).dataset


def test_only_a_repetition_inherits_the_named_dataset(tmp_path):
    site = TwoTables(tmp_path)
    site.add()
    first = site.task(site.number)
    save_advance_choice(site.home, first.key, {"dataset": "shard", "reason": "named", "others": ["study"]})
    site.enrol()
    second = replace(first, id=successor_id(first.id))
    third, unrelated = replace(first, id=successor_id(second.id)), replace(first, id=bytes(32))
    context = replace(site.context, tasks=(first, second, third, unrelated))
    chosen = [choose_dataset(site.gate, context, task).dataset for task in (second, third, unrelated)]
    assert chosen == ["shard", "shard", "study"]


@pytest.mark.parametrize(("is_fitting", "named", "chosen"), [(1, "", "study"), (0, "", "shard"), (0, "study", "study")])
def test_a_testnet_approves_code_for_the_namesake_only_if_it_fits(tmp_path, is_fitting, named, chosen):
    site = TwoTables(tmp_path)
    if is_fitting:
        site.add()
    else:
        other = LabelledData(np.eye(40, dtype="f4").reshape(40, 1, 5, 8), np.arange(40) % 2, ("a", "b"))
        store_dataset(site.gate.store, GateContext(), "study", Shard(other, other))
    task = site.task(site.number)
    assert recipe_dataset(site.home, TaskPublish(task.specification, task.terms), named) == chosen


def test_a_recipes_model_takes_the_approved_namesake_or_names_its_choice():
    task = {"name": "study", "id": "ab" * 32}
    assert approved_dataset(task, ["old"]) == ("old", "")
    assert approved_dataset(task, ["old", "study"])[0] == "study"
    name, note = approved_dataset(task, ["old", "new"])
    assert (name, "could also use new" in note, "recipe add FOLDER --data study" in note) == ("old", True, True)


@pytest.mark.parametrize("fault", ["policy", "damage", "named and removed"])
def test_no_other_dataset_replaces_one_that_cannot_be_used(tmp_path, fault):
    site = TwoTables(tmp_path)
    site.add()
    task = site.task(site.number)
    if fault == "policy":
        site.command("data", "policy", "study", "--requesters", "north")
    elif fault == "damage":
        site.gate.store.path("study").write_bytes(b"damaged")
    else:
        save_advance_choice(site.home, task.key, {"dataset": "gone", "reason": "named", "others": []})
    reason = "there is no dataset 'gone'" if fault == "named and removed" else "--data shard`"
    with pytest.raises(PolicyError, match=reason):
        site.enrol()
    with pytest.raises(PolicyError, match=reason):
        prepare_approval(site.gate, site.context, task, Choices())
    assert reason in pending_tasks(site.gate, replace(site.context, is_automatic=False))[-1]["obstacle"]
    assert site.gate.ledger.entries(task.key) == ()

    prepare_approval(site.gate, site.context, task, Choices("shard")).record()
    assert site.enrol() == "shard"


def test_a_running_task_keeps_its_dataset_when_its_namesake_is_added(tmp_path):
    site = TwoTables(tmp_path)
    site.register(site.number)  # the entry of version 0.9.0, without a note
    site.add()
    assert (site.train(site.number, 1).entry.dataset, site.enrol()) == ("shard", "shard")
    assert recorded_choice(site.gate.ledger, site.task(site.number).key) is None


def test_an_approval_overrules_an_automatic_registration_that_is_under_way(tmp_path, monkeypatch):
    site, prepare = TwoTables(tmp_path), enrolment._registration_entry
    site.add()

    def approve_meanwhile(*arguments):
        monkeypatch.undo()
        prepare_approval(site.gate, site.context, site.task(site.number), Choices("shard")).record()
        return prepare(*arguments)

    monkeypatch.setattr(enrolment, "_registration_entry", approve_meanwhile)
    with pytest.raises(PolicyError, match="has just chosen dataset shard"):
        site.enrol()
    assert site.enrol() == "shard"
