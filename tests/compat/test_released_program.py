"""Programs that follow the user docs run as they are, also on the files of the release that they were written for."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from bflnode.client import column, read_runs
from tests.node.command_line import complaint, read, run
from tests.ready_python import ready_python

from . import released_program_12 as rule_file
from .answers import answer_changes, describe_outputs
from .archives import recorded, unpack
from .test_frozen_studies import assert_same_values, leaves
from .torchless import run_without_torch

PROGRAM = Path(__file__).with_name("released_program.py")


@pytest.mark.slow
def test_a_program_of_the_released_version_runs_unchanged(short_path: Path) -> None:
    finished = subprocess.run([ready_python(), PROGRAM, short_path], capture_output=True, text=True, check=False)

    assert finished.returncode == 0, finished.stderr
    found = json.loads(finished.stdout)
    assert found["experiment"] == "done"
    raw_weights = ("--no-prior", "--no-memory", "--class-rates", "equal")
    scores = read("model", "eval", *raw_weights, "--home", short_path / "net" / "node0")
    assert found["accuracy"] == scores["accuracy"]
    assert scores["auc"] > 0.95  # with random keys it is above 0.99, while the accuracy on 26 rows is 0.58 to 0.92


def test_a_program_of_version_0_3_runs_unchanged_on_the_files_of_that_version(tmp_path: Path) -> None:
    folder = unpack("4/studies", tmp_path)
    command = [ready_python(), PROGRAM.with_name("released_program_4.py"), folder]

    finished = subprocess.run(command, capture_output=True, text=True, check=False)

    assert finished.returncode == 0, finished.stderr
    found = json.loads(finished.stdout)
    predictions = recorded(folder, "north")["model predict FOLDER/sites/north.csv --task newton --no-prior"]
    terms = recorded(folder, "rpc")["analysis hazards"]["coefficients"]
    assert found["patients"] == [one["name"] for one in predictions["predictions"]]
    assert found["ratios"] == pytest.approx({term["term"]: term["ratio"] for term in terms})
    assert (found["members"], found["paid_rounds"], len(found["error_rates"])) == (4, [1, 2], 2)
    assert found["accuracy"] > 0.7, "chance is 0.5"


@pytest.mark.slow
def test_a_program_of_version_0_9_reads_the_default_table_model_and_continues_from_it(
    short_path: Path, tmp_path: Path
) -> None:
    before = json.loads((unpack("10/notebook", tmp_path) / "program.json").read_text())
    command = [ready_python(), PROGRAM.with_name("released_program_10.py"), short_path]

    finished = subprocess.run(command, capture_output=True, text=True, check=False)

    assert finished.returncode == 0, finished.stderr
    now = json.loads(finished.stdout)
    assert answer_changes(describe_outputs(before), describe_outputs(now)) == {}
    assert now["models"] == before["models"]
    assert all(one["predicts_by_its_tensors"] for one in now["models"].values())
    assert [one["continues_first"] for one in now["models"].values()] == [False, True, True]
    assert min(now["accuracy"].values()) > 0.8, "chance is 0.5, and the privacy noise is secret"


def test_an_experiment_of_version_0_10_is_read_without_its_custom_methods(tmp_path: Path) -> None:
    before = json.loads((unpack("11/notebook", tmp_path) / "program.json").read_text())["results"]["builtin"]

    now = [column(one.journal(), "post_accuracy").tolist() for one in read_runs(tmp_path / "builtin")]

    assert_same_values(before["post_accuracy"], json.loads(json.dumps(now), parse_constant=str))


@pytest.mark.slow
def test_the_hooks_of_a_rule_file_of_version_0_11_get_the_same_arguments_and_results(
    short_path: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    before = json.loads((unpack("12/notebook", tmp_path) / "program.json").read_text())
    monkeypatch.setattr(sys, "executable", ready_python())
    rule_file.install(short_path)

    now = rule_file.run_whole(short_path)

    assert now["notes"].keys() == before["notes"].keys()
    for part in ("results", "notes"):  # `queue` clustered by the equal prototypes of linear models, and now by updates
        unaffected = {key: value for key, value in before[part].items() if not key.startswith("queue")}
        assert_same_values(unaffected, now[part], tolerance=1e-4)


@pytest.mark.slow
def test_an_experiment_that_version_0_11_began_with_a_rule_file_is_reported_and_not_continued(tmp_path: Path) -> None:
    stopped = unpack("12/notebook", tmp_path) / "stopped-strict"
    before = rule_file.results(stopped)

    refusal = complaint(run("experiment", "resume", stopped), 1)

    assert "because it has the rules and defaults of edition 12" in refusal
    assert "bflnode experiment run" in refusal
    assert rule_file.results(stopped) == before
    (report,) = read("experiment", "report", stopped, "--no-plots")["experiments"]
    assert [row["method"] for row in report["last_round"]] == ["council", "queue"]


@pytest.mark.slow
def test_a_program_of_version_0_11_gets_the_same_results_from_its_model_files_without_torch(tmp_path: Path) -> None:
    before = json.loads((unpack("12/torchless", tmp_path) / "program.json").read_text())
    for name, calls in before["calls"].items():
        if name != "numeric":  # `predict` returned indices, and now returns their labels
            calls.update({call: calls[call.replace("predict:", "predict_labels:")] for call in calls})

    now = json.loads(run_without_torch(tmp_path))

    types = {path: value for path, value in leaves(before["calls"]) if path.endswith("/type")}
    assert types.items() <= dict(leaves(now["calls"])).items()
    assert answer_changes(describe_outputs(before["commands"]), describe_outputs(now["commands"])) == {}
    assert_same_values(before, now, tolerance=1e-4)
