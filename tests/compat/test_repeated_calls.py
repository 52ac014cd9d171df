"""A released notebook's calls never pay again silently, and their tasks predict as before (see `repeated_calls`).

Versions 0.5.0 to 0.7.0 ("6/calls" to "8/calls") kept no request log, and 0.8.0 ("9/calls") is the first that did. A
stopped home cannot publish, so there a new request is refused for the chain's edition.
"""

import json
import re
import shutil
from contextlib import contextmanager

import pytest
import torch
from torch import nn

from bflnode.consensus.chain.edition import LATEST_EDITION
from bflnode.datasets import load_shard
from bflnode.fl.data.samples import as_float
from bflnode.node.actions.publishing import drafting
from bflnode.node.studies import training_request
from bflnode.studies import PublicationError, connect
from tests.node.command_line import read
from tests.node.paying import published
from tests.node.studies.capture.test_recipe_source import notebook
from tests.node.studies.test_paid_once import with_four_sites
from tests.waiting import eventually

from .archives import awake, unpack
from .paid_by_release import paid_by_release
from .released import VERSION_0_12, has
from .repeated_calls import CALLS, Network, findings, smoothed_loss
from .test_frozen_studies import assert_same_values

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("forked_recipes")]


UNLOGGED = ("6/calls", "7/calls", "8/calls")

LOGGED = "9/calls"


@pytest.fixture(scope="module")
def frozen(request, tmp_path_factory):
    folder = unpack(getattr(request, "param", LOGGED), tmp_path_factory.mktemp("calls"))
    for config in folder.glob("*/*/config"):  # the homes are copies now
        read("data", "withdraw", "--confirm-list", "--yes", "--home", config.parent)
    return folder


def released(frozen, network):
    return json.loads((frozen / "released.json").read_text())[network]


def north(folder, lines=None):
    return connect(folder / "north", report=(lines if lines is not None else []).append)


def assert_repeats(frozen, network, node):
    before = released(frozen, network)
    tasks = {label: call(node) for label, call in CALLS[network].items()}
    assert {label: task.id for label, task in tasks.items()} == {label: one["id"] for label, one in before.items()}
    assert_same_values(before, {label: findings(task, network, frozen) for label, task in tasks.items()}, 1e-5)


@contextmanager
def running_copy(folder, place):
    """A copy of a testnet, which `testnet up` has upgraded."""
    network = awake(shutil.copytree(folder, place / "net"))
    for home in network.testnet.homes:
        read("data", "withdraw", "--confirm-list", "--yes", "--home", home.root)
    network.up()
    try:
        status = "chain", "upgrade", "status", "--home", network.directory / "north"
        eventually("the upgrade applies", lambda: read(*status)["edition"] == LATEST_EDITION)
        yield network
    finally:
        network.down()


def advised_task(node, call, folder):
    """The task that a call returns, or that its refusal names, with the recipe that the release wrote for it."""
    try:
        return call(node), False
    except PublicationError as error:
        number = re.search(r"`training\((\d+)\)` opens that task; to train again, give a new `name=`", str(error))[1]
    digest = read("task", "show", number, "--home", folder / "north")["architecture"].removeprefix("recipe/")
    return node.training(int(number), next(folder.glob(f"north/data/recipes/{digest}/code"), None)), True


@pytest.mark.parametrize("network", CALLS)
@pytest.mark.parametrize("frozen", UNLOGGED, indirect=True)
def test_an_unlogged_call_returns_its_task_or_names_it_and_that_task_predicts_as_before(frozen, network):
    before, node = released(frozen, network), north(frozen / network)

    found = {label: advised_task(node, call, frozen / network) for label, call in CALLS[network].items()}

    assert {label: task.id for label, (task, _) in found.items()} == {label: one["id"] for label, one in before.items()}
    assert any(is_refused for _, is_refused in found.values()) or network == "tables"  # whose drafts may be unchanged
    assert_same_values(before, {label: findings(task, network, frozen) for label, (task, _) in found.items()}, 1e-5)


@pytest.mark.parametrize("frozen", ["7/calls"], indirect=True)
def test_after_the_chain_upgrade_an_unlogged_call_pays_only_under_a_new_name(frozen, short_path):
    with running_copy(frozen / "images", short_path) as net:
        node, home = north(net.directory), ("--home", net.directory / "north")
        nonce = read("account", *home)["next_nonce"]

        for label, call in CALLS["images"].items():
            assert advised_task(node, call, net.directory)[0].id == released(frozen, "images")[label]["id"]
        assert read("account", *home)["next_nonce"] == nonce

        again = node.train("linear", name="again", rounds=1)
        assert (again.number, node.train("linear", name="again", rounds=1).id) == (len(CALLS["images"]), again.id)


@pytest.mark.parametrize("network", CALLS)
def test_after_the_update_each_logged_call_returns_its_task_and_predictions(frozen, network):
    assert_repeats(frozen, network, north(frozen / network))


@pytest.mark.parametrize("network", CALLS)
def test_after_the_chain_upgrade_they_do_too_and_pay_nothing(frozen, network, short_path):
    with running_copy(frozen / network, short_path) as net:
        home = "--home", net.directory / "north"
        nonce = read("account", *home)["next_nonce"]

        assert_repeats(frozen, network, north(net.directory))

        assert read("account", *home)["next_nonce"] == nonce
        assert len(read("task", "list", *home)) == len(CALLS[network])


def test_a_new_member_changes_no_task_and_the_warning_names_the_difference(frozen, monkeypatch):
    monkeypatch.setattr(drafting, "with_network_defaults", with_four_sites)
    lines = []

    for label in ("default", "named"):
        assert CALLS["images"][label](north(frozen / "images", lines)).id == released(frozen, "images")[label]["id"]
        assert "participants, min_participants" in lines[-1]


TUNED = {"name": "tuned", "rounds": 1, "learning_rate": 0.01, "momentum": 0.5, "seed": 2}


def without(settings, key):
    return {name: value for name, value in settings.items() if name != key}


@pytest.mark.parametrize(
    ("network", "model", "settings"),
    [
        ("images", None, {"rounds": 2}),
        ("images", None, {}),
        ("images", "mlp", {"rounds": 1}),
        ("images", None, {"name": "named", "rounds": 1}),
        ("images", "linear", {"name": "other", "rounds": 1}),
        ("images", "linear", {"name": "named", "rounds": 1, "participants": 3}),
        ("images", "linear", {"name": "named", "rounds": 1, "local_training": "plain"}),
        ("images", "linear", {"name": "named", "rounds": 1, "classes": ["a", "b", "c"]}),
        ("images", "linear", {**TUNED, "learning_rate": 0.02}),
        *(("images", "linear", without(TUNED, key)) for key in ("rounds", "learning_rate", "momentum")),
        ("tables", None, {"outcome": "state", "rounds": 2, "columns": ["age"]}),
        ("tables", None, {"outcome": "state", "name": "exact", "rounds": 1}),
        ("tables", None, {"outcome": "state", "name": "exact", "rounds": 1, "epsilon": 0, "columns": ["age"]}),
    ],
)
def test_a_changed_or_dropped_argument_publishes_anew(frozen, network, model, settings):
    with pytest.raises(PublicationError, match="a new task needs edition"):
        north(frozen / network).train(model, **settings)


def test_changed_code_publishes_anew(frozen):
    def other_loss(outputs, targets):
        return 2 * smoothed_loss(outputs, targets)

    with pytest.raises(PublicationError, match="a new task needs edition"):
        north(frozen / "images").train(Network, loss=other_loss, name="own-loss", rounds=1)


def test_the_column_global_has_the_score_of_the_model_also_without_class_rates(frozen, short_path):
    with running_copy(frozen / "images", short_path) as net:
        home = net.directory / "north"
        eventually(
            "it is scored", lambda: "served" in north(net.directory).training("tuned").wait().accuracy().headings
        )
        results = north(net.directory).training("tuned").wait()
    test = load_shard(north(net.directory).home.shard).test
    [row] = results.accuracy("loss").records

    def loss(model):
        return nn.functional.cross_entropy(model(torch.tensor(as_float(test.inputs))), torch.tensor(test.labels)).item()

    assert row["global"] == pytest.approx(loss(results.model()), rel=1e-4)
    assert row.get("global_site", row["global"]) == pytest.approx(
        loss(results.model("north", which="global")), rel=1e-4
    )
    evaluated = read("model", "eval", "--task", "tuned", "--class-rates", "equal", "--home", home)
    # The stored score may come from another processor, whose float32 sums round differently.
    assert evaluated["loss"] == pytest.approx(row["global_equal"], rel=1e-5)


def test_this_versions_calls_are_logged_and_outlast_new_defaults(frozen, short_path, monkeypatch):
    with running_copy(frozen / "images", short_path) as net:
        lines = []
        node = north(net.directory, lines)
        calls = [
            lambda: node.train("linear", rounds=1),
            lambda: node.train("linear", name="new", rounds=1, participants=3),
        ]
        unnamed, named = (call() for call in calls)
        assert (calls[0]().id, lines[-1].split()[0]) == (unnamed.id, "Reusing")
        monkeypatch.setattr(training_request, "DEFAULT_REWARD", 0.02)
        assert [call().id for call in calls] == [unnamed.id, named.id]

        dropped = node.train("linear", name="new", rounds=1)
        assert (dropped.id != named.id, calls[1]().id) == (True, named.id)
        named.cancel()
        assert calls[1]().id not in (named.id, dropped.id)


MODEL = """
import functools, torch
from bflnode.models import architecture

choose = functools.partial(architecture, "linear/1x8x8/10")

def build():
    return torch.nn.Sequential(torch.nn.Flatten(), torch.nn.Linear(64, choose().classes * bool(architecture)))
"""

CALLING = """
if __name__ == "__main__":
    import sys
    from bflnode.studies import connect
    connect(sys.argv[1]).train(build)
    connect(sys.argv[1]).train("mlp", name="paper", rule="paa", similarity="updates")
"""


@pytest.mark.skipif(not has(VERSION_0_12), reason="needs the repository's history")
def test_a_call_whose_recipe_had_internal_imports_keeps_its_task_and_its_recipe(tmp_path, short_path):
    (program := tmp_path / "program.py").write_text(MODEL + CALLING)
    with paid_by_release(VERSION_0_12, short_path, program) as home:
        node = connect(home.root, report=lambda _: None)

        repeated = node.train(notebook(MODEL)["build"])
        paper = node.train("mlp", name="paper", rule="paa", similarity="updates")
        changed = node.train(notebook(MODEL.replace("Flatten()", "Flatten(1)"))["build"])

        assert published(home) == [repeated.id, paper.id, changed.id]
    assert "bflnode.fl.models.architectures" in (repeated.code / "recipe.py").read_text()
    assert "bflnode.fl" not in (changed.code / "recipe.py").read_text()
