"""A testnet of 0.6.0 with label skew and an opposed site opens whole, verifies and predicts as before (see `skewed`).

`test_outdated_tasks` ends its running tasks.
"""

import numpy as np
import pytest
import torch

from bflnode import load_model
from bflnode.consensus.chain.screen_records import SKETCH_BYTES
from bflnode.fl.tensors.compression import MAGIC
from bflnode.node.config.home import Home
from bflnode.storage.blob_store import BlobStore
from tests.node.command_line import read

from .answers import answer_changes, describe_outputs
from .archives import recorded, unpack
from .invited import output
from .skewed import COMMANDS, COMMANDS_WITH_RECIPE, DONE, FLIPPED, KINDS, PREDICT, RECORDED_SITES, RUNNING_ROUNDS, TASKS
from .test_frozen_consortium import assert_reexecuted
from .test_frozen_invited import set_clock_back
from .test_frozen_studies import assert_same_values


@pytest.fixture(scope="module")
def skewed(tmp_path_factory):
    return unpack("7/skewed", tmp_path_factory.mktemp("skewed"))


@pytest.fixture(scope="module")
def north(skewed):
    return recorded(skewed, "north")


def test_the_archive_has_label_skew(skewed):
    counts = [np.bincount(np.load(skewed / "sites" / f"{site}.npz")["y"], minlength=3) for site in RECORDED_SITES]
    clients = recorded(skewed, "north")["round 1 --task builtin"]["clients"]

    assert [(one.argmax(), one.min() > 0) for one in counts] == [(0, False), (2, True)]
    assert sorted(client["classes"] for client in clients) == [[0, 1], *[[0, 1, 2]] * 3]


@pytest.mark.parametrize("task", TASKS)
def test_the_archive_has_an_opposed_site_and_sketches(task, skewed, north):
    flipped = recorded(skewed, FLIPPED)["status"]["account"]

    left_out = [one for one in north[f"round 2 --task {task}"]["clients"] if one["exclusion"] != "none"]

    assert [(one["account"], one["screening"]["is_opposed"]) for one in left_out] == [(flipped, True)]
    assert [len(one["sketch"]) for one in north[f"task show {task}"]["participants"]] == [2 * SKETCH_BYTES] * 4


def test_the_archive_has_running_tasks_with_8_bit_updates_and_with_an_own_loss(skewed, north):
    blobs = BlobStore(Home(skewed / "north").blobs)
    updates = [bytes.fromhex(client["model"]) for client in north["round 2 --task compressed"]["clients"]]

    assert [north[f"task show {task}"]["status"] for task in RUNNING_ROUNDS] == ["running"] * 2
    assert [blobs.path(update).read_bytes().startswith(MAGIC) for update in updates] == [True] * 4
    assert "def loss(" in (skewed / "sites" / "network" / "recipe.py").read_text()
    assert north["task show loss"]["model_label"].startswith("recipe network")


@pytest.mark.parametrize("task", DONE)
def test_the_archive_has_final_scores_of_three_different_models(task, north):
    found = north[f"model list --scores --task {task}"]

    assert (found["status"], {one["kind"] for one in found["scores"]}) == ("scored", set(KINDS))
    assert len({one["id"] for one in found["scores"]}) == len(KINDS)


@pytest.mark.parametrize("site", ["north", pytest.param(FLIPPED, marks=pytest.mark.slow)])
def test_every_output_keeps_its_keys_types_and_values(site, skewed, monkeypatch):
    set_clock_back(skewed, monkeypatch)
    outputs = recorded(skewed, site)
    before = {line: outputs[line] for line in COMMANDS}

    now = {line: output(skewed, site, line) for line in COMMANDS}

    assert answer_changes(describe_outputs(before), describe_outputs(now)) == {}
    del before["status"]["version"], before["members"]["time_ms"]
    assert ["is outdated" in note for note in now["status"]["task_notes"]] == [True] * len(RUNNING_ROUNDS)
    assert_same_values(before, now, tolerance=1e-4)


@pytest.mark.slow
@pytest.mark.parametrize("line", COMMANDS_WITH_RECIPE)
def test_a_model_with_an_own_loss_predicts_as_before(line, skewed, north):
    assert_same_values(north[line], output(skewed, "north", line), tolerance=1e-4)


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("task", ["builtin", "own"])
def test_an_exported_model_predicts_as_before(task, kind, skewed, north):
    """The exported global model of a built-in network assumes equal class rates."""
    option = "--class-rates equal" if (task, kind) == ("builtin", "global") else f"--which {kind}"
    before = north[f"{PREDICT} {task} {option}"]["predictions"]
    recipe = skewed / "sites" / "network" if task == "own" else None
    model = load_model(skewed / "results" / f"{task}-{kind}.safetensors", recipe=recipe)

    logits = model(torch.from_numpy(np.load(skewed / "sites" / "inputs.npz")["inputs"]))

    assert logits.softmax(1).amax(1).tolist() == pytest.approx([one["probability"] for one in before], abs=1e-4)


@pytest.mark.parametrize("task", DONE)
def test_a_result_proof_still_proves_its_model(task, skewed, north):
    model = skewed / "results" / f"{task}.safetensors"
    trust = ("--genesis", skewed / "genesis.json", "--trusting-period", "any")

    found = read("proof", "check", f"{model}.proof", "--model", model, *trust)

    assert north[f"model list --scores --task {task}"]["result"] in str(found)


def test_the_chain_verifies_by_executing_everything_again(skewed):
    assert_reexecuted(read("chain", "verify", "--reexecute", "--home", skewed / "north"), len(TASKS))
