"""A testnet of 0.7.0 with two groups, a label report and an own loop opens whole and predicts as before.

`grouped` describes it, and `test_outdated_tasks` ends its running tasks.
"""

import numpy as np
import pytest
import torch

from bflnode import load_model
from tests.node.command_line import read

from .answers import answer_changes, describe_outputs
from .archives import recorded, unpack
from .grouped import COMMANDS, COMMANDS_WITH_RECIPE, DONE, RUNNING_ROUNDS, SETTLED_ROUNDS, SWAPPED, TASKS
from .invited import output
from .skewed import KINDS, PREDICT
from .test_frozen_consortium import assert_reexecuted
from .test_frozen_invited import set_clock_back
from .test_frozen_studies import assert_same_values
from .verdicts import with_right_verdicts


@pytest.fixture(scope="module")
def grouped(tmp_path_factory):
    return unpack("8/grouped", tmp_path_factory.mktemp("grouped"))


@pytest.fixture(scope="module")
def north(grouped):
    return with_right_verdicts(recorded(grouped, "north"), own_loop="own")


def test_the_archive_has_running_tasks_with_two_clusters_a_label_report_and_an_own_loop(grouped, north):
    swapped = recorded(grouped, SWAPPED)["status"]["account"]
    clients = north[f"round {SETTLED_ROUNDS} --task labels"]["clients"]

    assert all(north[f"task show {task}"]["round"] < rounds for task, rounds in RUNNING_ROUNDS.items())
    assert [cluster["size"] for cluster in north["clusters --task clusters"]["clusters"]] == [2, 2]
    assert [(one["account"], one["exclusion"]) for one in clients if one["label_report"]] == [(swapped, "labels")]
    assert "def train(" in (grouped / "sites" / "network" / "recipe.py").read_text()
    assert north["task show loop"]["model_label"].startswith("recipe network")


@pytest.mark.parametrize("site", ["north", pytest.param(SWAPPED, marks=pytest.mark.slow)])
def test_every_output_keeps_its_keys_types_and_values(site, grouped, monkeypatch):
    set_clock_back(grouped, monkeypatch)
    outputs = with_right_verdicts(recorded(grouped, site), own_loop="own")
    before = {line: outputs[line] for line in COMMANDS}

    now = {line: output(grouped, site, line) for line in COMMANDS}

    assert answer_changes(describe_outputs(before), describe_outputs(now)) == {}
    del before["status"]["version"], before["members"]["time_ms"]
    assert ["is outdated" in note for note in now["status"]["task_notes"]] == [True] * len(RUNNING_ROUNDS)
    assert_same_values(before, now, tolerance=1e-4)


@pytest.mark.slow
@pytest.mark.parametrize("line", COMMANDS_WITH_RECIPE)
def test_a_model_with_an_own_loop_predicts_as_before(line, grouped, north):
    assert_same_values(north[line], output(grouped, "north", line), tolerance=1e-4)


@pytest.mark.parametrize("kind", KINDS[1:])
@pytest.mark.parametrize("task", DONE)
def test_a_sites_exported_model_predicts_as_before(task, kind, grouped, north):
    before = north[f"{PREDICT} {task} --which {kind}"]["predictions"]
    recipe = grouped / "sites" / "network" if task == "own" else None
    model = load_model(grouped / "results" / f"{task}-{kind}.safetensors", recipe=recipe)

    logits = model(torch.from_numpy(np.load(grouped / "sites" / "inputs.npz")["inputs"]))

    assert logits.softmax(1).amax(1).tolist() == pytest.approx([one["probability"] for one in before], abs=1e-4)


@pytest.mark.parametrize("task", DONE)
def test_a_result_proof_still_proves_its_model(task, grouped, north):
    model = grouped / "results" / f"{task}.safetensors"
    trust = ("--genesis", grouped / "genesis.json", "--trusting-period", "any")

    found = read("proof", "check", f"{model}.proof", "--model", model, *trust)

    assert north[f"model list --scores --task {task}"]["result"] in str(found)


def test_the_chain_verifies_by_executing_everything_again(grouped):
    assert_reexecuted(read("chain", "verify", "--reexecute", "--home", grouped / "north"), len(TASKS))
