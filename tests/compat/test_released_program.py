"""A program that follows the user docs runs as it is, and the files that earlier programs wrote are still read."""

import json
import subprocess
from pathlib import Path

import pytest

from bflnode.client import column, read_runs
from tests.node.command_line import complaint, read, run
from tests.ready_python import ready_python

from .answers import answer_changes, describe_outputs
from .archives import unpack
from .test_frozen_studies import assert_same_values, leaves
from .torchless import run_without_torch

PROGRAM = Path(__file__).with_name("released_program.py")


def run_tables(results: Path) -> dict[Path, bytes]:
    return {table: table.read_bytes() for table in results.glob("runs/*/*.csv")}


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


def test_an_experiment_of_version_0_10_is_read_without_its_custom_methods(tmp_path: Path) -> None:
    before = json.loads((unpack("11/notebook", tmp_path) / "program.json").read_text())["results"]["builtin"]

    now = [column(one.journal(), "post_accuracy").tolist() for one in read_runs(tmp_path / "builtin")]

    assert_same_values(before["post_accuracy"], json.loads(json.dumps(now), parse_constant=str))


@pytest.mark.slow
def test_an_experiment_that_version_0_11_began_with_a_rule_file_is_reported_and_not_continued(tmp_path: Path) -> None:
    stopped = unpack("12/notebook", tmp_path) / "stopped-strict"
    before = run_tables(stopped)

    refusal = complaint(run("experiment", "resume", stopped), 1)

    assert "because it has the rules and defaults of edition 12" in refusal
    assert "bflnode experiment run" in refusal
    assert run_tables(stopped) == before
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
