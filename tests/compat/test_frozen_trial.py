"""Trials' folders of 0.8.0 to 0.10.0 open whole, and their exports still read the site's own codes (see `trial`)."""

import json

import pytest

from bflnode import load_model
from tests.node.command_line import read

from .answers import answer_changes, describe_outputs
from .archives import recorded, unpack
from .invited import output
from .skewed import KINDS
from .test_frozen_consortium import assert_reexecuted
from .test_frozen_pending import assert_same_outputs
from .test_frozen_studies import assert_same_values
from .trial import PREDICT, RARE_WARD, SITES, WARD_CODES, task_on_new_network


@pytest.fixture(scope="module", params=[9, 10, 11])
def number(request):
    return request.param


@pytest.fixture(scope="module")
def trial(number, tmp_path_factory):
    folder = unpack(f"{number}/trial", tmp_path_factory.mktemp("trial"))
    for site in SITES:  # the homes are copies now
        output(folder, site, "data withdraw --confirm-list --yes")
    return folder


@pytest.mark.slow
def test_every_output_keeps_its_keys_types_and_values(trial, monkeypatch):
    assert_same_outputs(trial, "south", monkeypatch)


def test_the_report_is_the_same_and_the_chain_verifies(trial):
    before, now = recorded(trial, "report"), read("testnet", "report", trial)

    assert answer_changes(describe_outputs(before), describe_outputs(now)) == {}
    assert_same_values(before, now, tolerance=1e-4)
    assert_reexecuted(read("chain", "verify", "--reexecute", "--home", trial), 1)


@pytest.mark.parametrize("kind", KINDS)
def test_the_released_export_and_a_new_one_predict_from_the_sites_file_as_before(kind, number, trial, tmp_path):
    before = [one["probability"] for one in recorded(trial, "south")[f"{PREDICT} {kind}"]["predictions"]]
    read("model", "export", "--which", kind, "-o", tmp_path / "new.safetensors", "--home", trial / "south")

    for file in (trial / "results" / f"{kind}.safetensors", tmp_path / "new.safetensors"):
        model = load_model(file)
        logits = model(model.read(trial / "sites" / "south.csv"))

        assert logits.softmax(1).amax(1).tolist() == pytest.approx(before, abs=1e-4)
        stated = "" if number == 9 and file.parent != tmp_path else "yes" if kind == "global" else "no"
        assert (model.differential_privacy.partition(" ")[0], model.unfinished) == (stated, "")
        found = read("model", "predict", trial / "sites" / "south.csv", "--model", file)["predictions"]
        assert [one["probability"] for one in found] == pytest.approx(before, abs=1e-4)


def test_homes_of_format_10_share_blobs_and_know_how_many_persons_have_each_mapped_cell(tmp_path):
    folder = unpack("10/trial", tmp_path / "trial")
    assert any(path.stat().st_nlink > 1 for path in (folder / "south").rglob("*") if path.is_file())
    output(folder, "south", "data withdraw --confirm-list --yes")

    output(folder, "south", "model export --which global -o FOLDER/new.safetensors")

    for file in (folder / "results" / "global.safetensors", folder / "new.safetensors"):
        mapping = load_model(file).column_mapping.decode()
        assert [code for code in (*WARD_CODES.values(), RARE_WARD) if code in mapping] == list(WARD_CODES.values())


def test_a_trial_with_a_held_out_validation_set_keeps_its_report_warnings_and_pay(tmp_path):
    folder = unpack("10/holdout", tmp_path)
    before = {name: recorded(folder, name) for name in ("report", "statement")}

    now = {"report": read("testnet", "report", folder), "statement": read("reward", "statement", "--home", folder)}

    assert answer_changes(describe_outputs(before), describe_outputs(now)) == {}
    assert_same_values(before, now, tolerance=1e-4)
    assert now["report"]["samples"]["notes"] == json.loads((folder / "_warnings.json").read_text())
    assert_reexecuted(read("chain", "verify", "--reexecute", "--home", folder), 1)


def settings_of(published):
    """The parts of `task_on_new_network` that come from the trial, and not from the new network or its edition."""
    plan, task, [dataset] = published["plan"], published["task show 0"], published["data list"]
    return {
        "plan": {key: plan[key] for key in ("name", "architecture", "rounds", "reward", "pay", "participants")},
        "specification": task["specification"],
        "terms": {key: task["terms"][key] for key in ("schema", "class_names", "epsilon_milli")},
        "method": task["method"],
        "dataset": {"unit": dataset["policy"]["unit"], "table": dataset["table"]},
    }


@pytest.mark.slow
@pytest.mark.parametrize("archive", [pytest.param("11/trial", marks=pytest.mark.release), "11/gam"])
def test_a_trials_folder_gives_a_new_network_the_same_dictionary_and_task(archive, short_path):
    folder = unpack(archive, short_path / "trial")
    before = recorded(folder, "task")

    now = task_on_new_network(folder, short_path / "north")

    assert answer_changes(describe_outputs(before), describe_outputs(now)) == {}
    assert_same_values(settings_of(before), settings_of(now))
