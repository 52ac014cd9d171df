"""Runs of an earlier edition or trainer are reported as they ran, and are neither continued nor reused."""

import re
import shlex
import subprocess
from pathlib import Path

import pytest

from bflnode.consensus.chain.edition import LATEST_EDITION
from bflnode.node.experiments.file import ExperimentError
from bflnode.node.experiments.report import write_report
from bflnode.node.experiments.store import describe, open_folder
from tests.node import command_line

from .test_own_rules import make as make
from .test_own_rules import run

SMALL = {"rounds": 2, "clients": 3, "architecture": "linear"}
FIXED_DELTA, LARGER_DELTA = "at delta min(1e-5, n^-1.1)", "at delta max(n, 100)^-1.1"


def stored_with(folder, **facts):
    folder.save_metadata(**facts)
    return open_folder(folder.path)


def rounds(folder):
    return [one["round"] for one in describe(folder)["runs"]]


def report(folder):
    write_report([folder], folder.path, with_plots=False)
    return " ".join((folder.path / "report.md").read_text().split())


def repeated(message):
    """Follow the advice of a refusal, and open the new folder."""
    if copying := re.search("`(cp .*?)`", message):
        subprocess.run(shlex.split(copying[1]), check=True)
    _, *words = shlex.split(re.search("run `(.*?)`", message)[1])
    if "remove `edition`" in message:
        subprocess.run(["sed", "-i", "/^edition/d", words[2]], check=True)
    return open_folder(Path(command_line.read(*words)["directory"]))


def test_a_new_experiment_needs_the_latest_edition(make):
    with pytest.raises(ExperimentError, match=r"edition is 12, but .* need edition \d+: leave out edition"):
        make(None, ["fedavg"], edition=12)


@pytest.mark.parametrize("original", ["kept", "gone", "with edition"])
def test_a_run_of_an_earlier_edition_is_kept_and_its_refusal_repeats_it(make, tmp_path, original):
    rules = 'class Mine(Mechanism):\n    name = "mine"\n'  # a relative path, which the repetition must find
    folder = make(
        rules, into="runs/my results", **SMALL, **({"edition": LATEST_EDITION} if original == "with edition" else {})
    )
    folder = stored_with(run(folder, stop_after=1), edition=12)
    if original == "gone":
        (tmp_path / "x.toml").unlink()

    with pytest.raises(ExperimentError, match=r"cannot be completed, because it has the rules .* edition 12") as raised:
        run(folder)

    assert rounds(folder) == [1]
    assert ("remove `edition`" in str(raised.value)) == (original == "with edition")
    assert rounds(repeated(str(raised.value))) == [2]


def test_a_run_of_an_earlier_trainer_is_neither_continued_nor_reused_and_its_refusal_repeats_it(make):
    folder = stored_with(run(make(None, ["fedavg"], **SMALL), stop_after=1), format=1)
    before = report(folder)

    refusal = command_line.complaint(command_line.run("experiment", "resume", folder.path), 1)
    again = command_line.run("experiment", "run", folder.source / "x.toml", "-o", folder.path)

    assert "cannot be completed, because an earlier version of bflnode began it" in refusal
    assert command_line.complaint(again, 1) == refusal
    assert (rounds(folder), report(folder)) == ([1], before)
    assert rounds(repeated(refusal)) == [2]
    with pytest.raises(ExperimentError, match="cannot be reused, because an earlier version of bflnode began it"):
        make(None, ["fedavg"], seeds=[1, 2], **SMALL)


def test_the_runs_of_an_earlier_edition_are_not_reused(make):
    stored_with(run(make(None, ["fedavg"], **SMALL)), edition=12)

    with pytest.raises(ExperimentError, match=r"cannot be reused, because .* edition 12.*another folder"):
        make(None, ["fedavg"], seeds=[1, 2], **SMALL)


@pytest.mark.parametrize(
    ("edition", "task", "local"),
    [
        (5, "plain; image shifts off; local label prior; min_steps 0", "plain; image shifts off; min_steps 0"),
        (6, "regularised; image shifts auto; local label prior; min_steps 0", "plain; image shifts off; min_steps 0"),
        (8, "regularised; image shifts auto; local label prior; min_steps 20", "regularised; image shifts auto"),
        (9, "regularised; image shifts auto; local label prior; min_steps 20", "regularised, without label smoothing"),
        (12, "regularised; image shifts auto; local label prior; min_steps 20", "regularised, without label smoothing"),
    ],
)
def test_the_report_states_the_training_of_the_stored_edition(make, edition, task, local):
    folder = make(None, ["local"], task={}, rounds=1, clients=2, training={"batch_size": 64})
    text = report(stored_with(run(folder, stop_after=1), edition=edition))

    assert f"Training of task: {task}" in text
    assert f"Training of local: {local}" in text
    assert ("Caution: local trains less" in text) == (edition < 7)


def test_a_stored_experiment_keeps_the_learning_rate_of_its_encoders_head(make):
    folder = make(None, ["fedavg"], encoder="resnet18", rounds=10)

    rates = [
        one.experiment.training.learning_rate for one in (open_folder(folder.path), stored_with(folder, edition=12))
    ]

    assert rates == [0.002, 0.01]


def test_a_finished_run_of_an_earlier_edition_is_named_and_reported_with_its_delta(make, caplog):
    folder = run(make(None, ["private"], **SMALL))
    assert FIXED_DELTA in report(folder)

    run(stored_with(folder, edition=12))

    assert "is outdated, because it has the rules and defaults of edition 12" in caplog.text
    assert LARGER_DELTA in report(open_folder(folder.path))
    assert FIXED_DELTA in report(stored_with(folder, format=2))
