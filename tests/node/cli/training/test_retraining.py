"""`task publish TASK` and the setting `sites`, on stopped homes. tests/node/studies/test_retraining.py runs them."""

import re
import shlex
from dataclasses import replace
from itertools import count
from pathlib import Path

import numpy as np
import pytest
import tomli_w

from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.codec.types import Hash
from bflnode.fl.data.samples import LabelledData, Shard, save_shard
from bflnode.fl.models.architectures import architecture
from bflnode.node.cli.datasets import approval
from bflnode.node.cli.training import task_publish
from bflnode.node.config.account_names import add_names
from bflnode.node.config.home import Home
from bflnode.node.config.settings import change_settings
from bflnode.node.tasks.task_file import nest
from bflnode.storage.blob_store import BlobStore
from tests.consensus.deciding import decision, removal, replace_key
from tests.consensus.economy.contract_harness import REQUESTER, accept, cancel, network, ordered, publish
from tests.node.command_line import complaint, read, run
from tests.node.nodes import small_network
from tests.node.stored_homes import home_of

from .test_image_tasks import photographs

NAMES = ("north", "south", "east", "west")
MODEL = architecture("mlp/1x2x2/2")
IMAGES = {"architecture": MODEL.id}
COLUMNS = {
    "age": {"centre": 60, "scale": 10},
    "arm": {"levels": ["a", "b"]},
    "days": {"centre": 900, "scale": 400},
    "visits": {"centre": 3, "scale": 2},
    "state": {"levels": ["well", "ill"]},
}
DICTIONARY = {"schema": {"version": 2, "columns": COLUMNS}}
TABLE = {**DICTIONARY, "outcome": "state"}
FIXED = {"schema": {"target": "ill", "classes": {"no": [0], "yes": [1]}, "columns": {"age": COLUMNS["age"]}}}
PLAN = [
    {"analysis": "describe", "columns": ["age", "days"], "by": "arm"},
    {"name": "treated", "analysis": "logistic", "formula": "arm == b ~ age"},
    {"analysis": "logistic", "formula": "state == ill ~ arm", "weights": {"propensity": "treated"}},
    {"analysis": "cox", "formula": "Surv(days, state == ill) ~ arm * age", "subset": "age >= 18", "censor_at": 800},
    {
        "analysis": "poisson",
        "formula": "visits ~ age",
        "offset": "log(days)",
        "site_effects": "none",
        "errors": "robust",
    },
    {"analysis": "linear", "formula": "days ~ age", "per_site": True, "complete_rows": ["visits"]},
]

KINDS = {
    "images": {**IMAGES, "classes": ["cat", "dog"]},
    "tuned": {**IMAGES, "rounds": 4, "training.epochs": 2, "training.learning_rate": 0.02, "clusters": 3, "rho": 3}
    | {"shared": 0.6, "momentum": 0.1, "election": "race", "compression": "int8", "screen": "strict"}
    | {"times.registration": 30, "times.approval": 50, "times.training": 40, "wait_for_all": True},
    "plain": {**IMAGES, "local_training": "plain", "label_check": False, "intensity": [0, 1], "classes": ["a", "é"]},
    "generated probe": {**IMAGES, "rule": "paa", "psi": 2},
    "robust": {**IMAGES, "rule": "paa", "similarity": "updates", "combination": "trimmed-mean", "hostile": 0.34},
    "optimiser": {**IMAGES, "server_optimiser": "yogi", "eta": 0.0316, "tau": 1e-9},
    "selection": {**IMAGES, "select": "loss", "patience": 4, "min_test_samples": 3},
    "masked": {**IMAGES, "secure_aggregation": True, "colluders": 2},
    "private images": {**IMAGES, "epsilon": 3},
    "text": {"encoder": "minilm", "text": "note", "target": "kind", "classes": ["a", "b"]},
    "class means": {"encoder": "minilm", "text": "note", "target": "kind", "classes": ["a", "b"], "epsilon": 2},
    "newton": {**TABLE, "epsilon": 1.5, "columns": ["age", "arm"], "screen": "off"},
    "exact newton": {**TABLE, "epsilon": 0, "solver": "newton", "rounds": 5},
    "shared noise": {**TABLE, "shared_noise": True},
    "gradient": {**TABLE, "solver": "gradient", "training.learning_rate": 0.2},
    "table without noise": {**TABLE, "architecture": "mlp", "epsilon": 0},
    "numeric": {**DICTIONARY, "outcome": "days"},
    "splines": {**TABLE, "architecture": "splines"},
    "gam": {**TABLE, "architecture": "gam", "times.registration": 7 * 86_400},
    "trees": {**TABLE, "architecture": "trees", "depth": 2, "rounds": 9, "training.learning_rate": 0.1},
    "analysis": {**FIXED, "analysis": "logistic", "columns": ["age"], "site_effects": False},
    "private analysis": {**DICTIONARY, "analysis": "describe", "columns": ["age"], "epsilon": 1},
    "plan": {**DICTIONARY, "analyses": PLAN},
    "named sites": {**TABLE, "sites": list(NAMES[:3]), "min_participants": 2},
}

WITH_FILES = {
    "probe": ({**IMAGES, "rule": "paa", "psi": 2}, "probe=samples.npz"),
    "validation": (
        {**IMAGES, "pay": "shapley", "valued": 2, "split.value": 60, "split.centre": 10},
        "validation=samples.npz",
    ),
    "initial": (IMAGES, "initial=start.safetensors"),
    "evaluate": (IMAGES, "evaluate=start.safetensors"),
}


class Consortium:
    """Four members on the ledger's harness, whose commands run on a fresh copy of its chain."""

    def __init__(self, monkeypatch, **changes):
        self.chain, self.drafts, self._files, self._numbers = network(**changes), [], [], count()
        self.chain.registers = False
        self.chain.block()
        self.names = {name: account_text(key.account) for name, key in zip(NAMES, self.chain.keys, strict=True)}
        draft = task_publish.draft_for_chain
        monkeypatch.setattr(task_publish, "draft_for_chain", lambda *given: self._drafted(draft(*given)))

    def _drafted(self, draft):
        self.drafts.append(draft)
        return draft

    def home(self, actor=0):
        home = home_of(Path(f"home{next(self._numbers)}"), self.chain, actor)
        add_names(home, self.names)
        for content in self._files:
            BlobStore(home.blobs, is_shared=True).put(content)
        return home.root

    def dry_run(self, source, *assignments):
        options = (word for one in assignments for word in ("--set", one))
        return "task", "publish", source, *options, "--dry-run", "--home", self.home()

    def publish(self, settings, *assignments):
        """Put a task on the chain as west's, and return its draft."""
        read(*self.dry_run(task_file(settings), *assignments))
        draft = self.drafts[-1]
        self._files += filter(None, (draft.schema, draft.plan, draft.manifest))
        sent = self.chain.sign(REQUESTER, draft.body, nonce=self.chain.nonce(REQUESTER))
        self.chain.block(sent)
        self.chain.task_id = Hash(sent.id)
        return draft


@pytest.fixture
def consortium(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return Consortium(monkeypatch)


def task_file(settings):
    Path("task.toml").write_text(tomli_w.dumps(nest({"name": "patients", "reward": 0.5, **settings})))
    return "task.toml"


def advised(message, key):
    return next(word for word in shlex.split(message.replace("'s", "s")) if word.startswith(f"{key}=")).rstrip(",")


@pytest.mark.parametrize("kind", KINDS)
def test_another_member_gets_the_same_task_and_files(consortium, kind):
    earlier = consortium.publish(KINDS[kind])

    plan = read(*consortium.dry_run("patients"))

    assert (consortium.drafts[-1].body, consortium.drafts[-1].files) == (earlier.body, earlier.files)
    assert any(note.endswith("are those of task 1.") for note in plan["notes"])


@pytest.mark.parametrize("key", WITH_FILES)
def test_samples_and_models_are_asked_for_and_never_copied(consortium, key):
    data = LabelledData(np.ones((4, 1, 2, 2), np.float32), np.arange(4) % 2, ("0", "1"))
    save_shard(Path("samples.npz"), Shard(data, data))
    Path("start.safetensors").write_bytes(MODEL.initial_weights(77))
    settings, option = WITH_FILES[key]
    earlier = consortium.publish(settings, option).body

    assert f"add --set {key}=PATH" in complaint(run(*consortium.dry_run("1")), 1)
    read(*consortium.dry_run("1", option, *[f"architecture={MODEL.id}"] * (key == "evaluate")))

    body = consortium.drafts[-1].body
    sealed = replace(body.specification, validation_set=earlier.specification.validation_set)
    assert (sealed, replace(body.terms, seal=earlier.terms.seal)) == (earlier.specification, earlier.terms)


def test_another_seed_is_not_guessed(consortium):
    consortium.publish({**IMAGES, "seed": 9})

    refusal = complaint(run(*consortium.dry_run("1")), 1)

    read(*consortium.dry_run("1", advised(refusal, "seed")))


@pytest.mark.slow
def test_code_is_asked_for_and_keeps_its_settings(consortium):
    from tests.node.tasks.test_modules import IMAGE_MODEL, module_recipe

    module_recipe(Path("code"), IMAGE_MODEL)
    earlier = consortium.publish({"recipe": "code", "classes": ["a", "b", "c"], "rounds": 3, "momentum": 0.2})

    assert "add --set recipe=FOLDER" in complaint(run(*consortium.dry_run("1")), 1)
    read(*consortium.dry_run("1", "recipe=code"))

    assert consortium.drafts[-1].body == earlier.body


def test_options_override_the_earlier_task_and_other_differences_are_named(consortium):
    consortium.publish({**TABLE, "architecture": "gam", "participants": 2})

    plan = read(*consortium.dry_run("1", "epsilon=1.2"))

    assert (consortium.drafts[-1].body.terms.epsilon_milli, plan["participants"][1]) == (1200, 4)
    assert any("task 1, except participants and min_participants" in note for note in plan["notes"])


@pytest.mark.parametrize("choice", ["outcome=arm", 'columns=["age"]'])
def test_other_columns_need_the_dictionary_and_give_a_new_schema(consortium, choice):
    consortium.publish(TABLE)
    Path("DICTIONARY.toml").write_text(tomli_w.dumps(DICTIONARY))

    refusal = complaint(run(*consortium.dry_run("1", choice)), 1)
    advice = [one.replace("COLUMN", "state") for one in re.findall(r"--set (\S+)", refusal)]

    notes = read(*consortium.dry_run("1", choice, *advice))["notes"]
    assert "The settings are those of task 1. The schema is new." in notes


@pytest.mark.parametrize(
    ("settings", "start"),
    [
        (TABLE | {"screen": "on"}, 'screen = "on" changed the solver from Newton\'s method to DP-SGD'),
        (TABLE | {"combination": "median", "training.epochs": 2}, 'training.epochs and combination = "median" changed'),
        (KINDS["class means"] | {"screen": "on"}, 'screen = "on" changed the solver from class means to DP-SGD'),
        (TABLE | {"screen": "on", "solver": "gradient"}, ""),
        (TABLE | {"screen": "on", "architecture": "mlp"}, ""),
        (TABLE | {"screen": "on", "epsilon": 0}, ""),
        (TABLE | {"screen": "off"}, ""),
        (TABLE | {"architecture": "gam"}, ""),
        (KINDS["private images"] | {"screen": "on"}, ""),
    ],
)
def test_the_plan_names_the_settings_that_changed_the_solver(consortium, settings, start):
    plan = read(*consortium.dry_run(task_file(settings)))
    notes = [note for note in plan["notes"] if "changed the solver" in note]

    assert [note.startswith(f"Warning: {start}") for note in notes] == [True] * bool(start), notes
    if start:
        assert plan["training"].startswith("DP-SGD")


def test_without_a_dataset_the_plan_paces_the_default_budget_of_the_site_with_least_left(consortium):
    def line(*assignments):
        text = run(*consortium.dry_run(task_file(KINDS["gam"]), *assignments)).output
        return re.search(r"pacing (.*?) (on|public)", " ".join(text.split()))[1]

    fresh = "every site with the default limit has budget for 12 such tasks at epsilon 0.99, or 24 at 0.68"
    assert line().startswith(f"{fresh}; below about 1.3, a bad export no longer cancels a task")
    assert "cancels" not in line("auto_cancel=false")
    plans = [read(*consortium.dry_run("task.toml", f"epsilon={one}")) for one in (1.2, 1.3)]
    assert ["cancels the task" in one["comparison"] for one in plans] == [False, True]
    assert "pacing" not in read(*consortium.dry_run(task_file(KINDS["exact newton"])))

    consortium.publish({**TABLE, "epsilon": 3.5})
    accept(consortium.chain)
    consortium.chain.block(consortium.chain.register(1, task=consortium.chain.task_id))

    assert "12 such tasks at epsilon 0.42" in line()
    assert line('sites=["north", "east", "west"]').startswith(fresh)


def test_a_file_of_that_name_keeps_its_meaning_and_an_unknown_word_names_both(consortium):
    consortium.publish(TABLE)
    assert "no file or folder nothing, and as a task" in complaint(run(*consortium.dry_run("nothing")), 1)
    assert "as a task" not in complaint(run(*consortium.dry_run("nothing.toml")), 1)

    Path(task_file({**IMAGES, "name": "from the file"})).rename("patients")

    assert read(*consortium.dry_run("patients"))["name"] == "from the file"


def test_a_missing_schema_is_reported(consortium):
    consortium.publish(TABLE)
    consortium._files.clear()

    assert "does not have the schema of task 1: start the node" in complaint(run(*consortium.dry_run("1")), 1)


def test_the_plan_and_the_task_list_the_sites_and_whom_they_leave_out(consortium):
    consortium.publish({**TABLE, "sites": ["south", consortium.names["east"], "north"]})
    accept(consortium.chain)

    plan = run(*consortium.dry_run("1")).output
    shown = " ".join(run("task", "show", "1", "--home", consortium.home()).output.split())

    assert re.search(r"^outcome +column state$", plan, re.MULTILINE)
    keys = read(*consortium.dry_run("1"))
    assert (keys["sites"], len(keys["named_sites"]), keys["left_out"]) == (4, 3, [consortium.names["west"]])
    assert "It is only for east, north, south, and leaves out west." in plan
    assert "sites east, north, south leaves out west" in shown
    assert "not registered yet east, north, south " in shown


def test_copied_sites_follow_a_new_key_and_can_be_replaced_or_dropped(consortium):
    consortium.publish(KINDS["named sites"])
    actor = replace_key(consortium.chain, 2)
    heir = consortium.chain.keys[actor].account

    read(*consortium.dry_run("1"))
    assert heir in consortium.drafts[-1].body.terms.sites
    assert read(*consortium.dry_run("1", 'sites=["north"]'))["participants"] == [1, 1, 1]
    read(*consortium.dry_run("1", "sites=[]"))
    assert consortium.drafts[-1].body.terms.sites == ()


def test_a_removed_site_is_not_dropped_silently(consortium):
    consortium.publish(KINDS["named sites"])
    consortium.chain.block(decision(consortium.chain, removal(consortium.chain, 2)))

    refusal = complaint(run(*consortium.dry_run("1")), 1)

    assert "sites: east has been removed from the network: choose from north, south, west" in refusal
    status = run("status", "--home", consortium.home(2)).output
    assert ("account closed" in status, "not admitted yet" in status) == (True, False)


@pytest.mark.parametrize(
    ("settings", "reason"),
    [
        ({"sites": "north"}, "give a list of members' names"),
        ({"sites": ["north", "nowhere"]}, "sites: 'nowhere' names no account"),
        ({"sites": ["north", "North"]}, "are the same member"),
        ({"sites": ["north", "south"], "participants": 3}, "another number of participants"),
        ({"sites": ["north", "south"], "max_participants": 3}, "another number of max_participants"),
        ({"sites": ["north", "south"], "min_participants": 3}, "above the 2 named in sites"),
        ({"sites": ["north", "south"], "shared_noise": True}, "needs at least 3 sites"),
        ({"sites": list(NAMES[:3]), "architecture": "trees", "colluders": 2}, "needs at least 4 sites"),
        ({"sites": list(NAMES), "epsilon": 0, "secure_aggregation": True}, "secure aggregation without epsilon"),
    ],
)
def test_sites_that_cannot_be_honoured_are_refused(consortium, settings, reason):
    assert reason in complaint(run(*consortium.dry_run(task_file(TABLE | settings))), 1)


def test_the_plan_warns_of_other_sites_whose_default_budget_is_too_small(consortium):
    consortium.publish({**TABLE, "epsilon": 3.5})
    accept(consortium.chain)
    consortium.chain.block(*(consortium.chain.register(actor, task=consortium.chain.task_id) for actor in (0, 1)))

    def warnings(*assignments):
        return [note for note in read(*consortium.dry_run("1", *assignments))["notes"] if "default privacy" in note]

    (warning,) = warnings("epsilon=2")
    assert "(epsilon 4) at south. " in warning
    assert warnings("epsilon=1") == warnings("epsilon=2", 'sites=["north", "east"]') == []


def test_an_ambiguous_name_lists_tasks_to_choose_from(consortium):
    consortium.publish(TABLE)
    publish(consortium.chain, actor=2, name="patients")

    refusal = complaint(run(*consortium.dry_run("patients")), 1)

    assert re.search(r"instead: 2 \(from east \S+, proposed\); 1 \(from west \S+, proposed\)$", refusal.strip())


def test_a_task_that_was_cancelled_without_a_result_leaves_its_name_to_another_members(consortium):
    consortium.publish(TABLE)
    cancel(consortium.chain)
    publish(consortium.chain, actor=2, name="patients")
    home = consortium.home()

    assert read("task", "show", "patients", "--home", home)["number"] == 2
    assert "Using number 2 (proposed), the newest" in run("task", "show", "patients", "--home", home).stderr
    assert read("task", "reject", "patients", "--home", home)["task"] == consortium.chain.task_id.hex()


def test_a_newer_task_without_a_result_does_not_hide_a_finished_one(consortium):
    consortium.chain = ordered(rounds=1)
    consortium.chain.play_round()
    publish(consortium.chain)
    cancel(consortium.chain)

    shown = run("task", "show", "order", "--home", consortium.home(1))

    assert "Using number 1 (done), since newer ones were cancelled without a result" in shown.stderr


def test_a_folder_that_is_no_trial_does_not_hide_a_task(consortium):
    consortium.publish(IMAGES)
    Path("patients").mkdir()

    assert read(*consortium.dry_run("patients", "rounds=15"))["rounds"] == 15


def test_sites_are_told_how_to_get_a_class_that_the_publisher_lacks(consortium):
    def home_with(classes, actor):
        home = consortium.home(actor)
        change_settings(Home(home), {"training": {"enabled": True}, "tasks": {"automatic": False}})
        read("data", "add", "photos", photographs(Path(f"{home}-photos"), classes, [8], count=5), "--home", home)
        return home

    publishing = ("task", "publish", "--name", "photos", "--dry-run", "--home", home_with(["blue", "red"], REQUESTER))
    [note] = [one for one in read(*publishing)["notes"] if "classes of your dataset photos: blue, red." in one]
    listing = advised(note.rstrip("."), "classes").replace("OTHER", "green")
    complete = read(*publishing, "--set", listing)
    assert complete["class_names"] == ["blue", "red", "green"]
    assert not any("classes of your dataset" in one for one in complete["notes"])

    consortium.publish({"name": "photos", "architecture": "convnet/3x8x8/2", "classes": ["blue", "red"]})
    accept(consortium.chain)
    site = home_with(["Blue", "Green"], 0)
    [pending] = [one for one in read("task", "pending", "--home", site) if one["name"] == "photos"]
    commands = pending["obstacle"].partition("The requester runs: ")[2]
    assert complaint(run("task", "approve", "photos", "--home", site), 1).endswith(f"runs: {commands}\n")
    cancelling, again = commands.split(" && ")
    assert cancelling == f"bflnode task cancel {consortium.chain.task_id.hex()[:12]}"
    cancel(consortium.chain)
    plan = read(*shlex.split(again)[1:], "--dry-run", "--home", home_with(["blue", "red"], REQUESTER))
    assert (plan["architecture"], plan["class_names"]) == ("convnet/3x8x8/3", ["blue", "red", "Green"])
    assert not plan["obstacle"]


def test_a_person_may_choose_the_namesake_of_another_members_finished_task_and_a_script_may_not(
    consortium, monkeypatch
):
    consortium.chain = ordered(rounds=1)
    consortium.chain.play_round()
    publish(consortium.chain, actor=2)
    reject = ("task", "reject", "order", "--home", consortium.home())
    assert re.search(r"matches 2 tasks.*done since \d{4}-", complaint(run(*reject), 1))

    monkeypatch.setattr(approval, "has_terminal", lambda: True)
    declined, confirmed = run(*reject, typed="n\n"), run(*reject, typed="y\n")

    assert "is number 2, from east" in declined.output
    assert (declined.exit_code != 0, confirmed.exit_code) == (True, 0)


@pytest.mark.slow
def test_a_testnets_founding_task_is_copied_without_its_unused_deadline(tmp_path):
    home = small_network(tmp_path).homes[0]

    plan = read("task", "publish", "digits", "--dry-run", "--home", home.root)

    assert any("are those of task 0" in note for note in plan["notes"])
