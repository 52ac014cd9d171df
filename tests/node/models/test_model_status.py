"""An exported file says whether it has differential privacy, and whether its task was unfinished."""

import hashlib
from dataclasses import replace

import pytest

import bflnode
from bflnode.fl.models import model_file
from bflnode.node.models.model_files import checked_model, with_description
from bflnode.node.models.model_status import privacy_text, unfinished_text
from bflnode.node.studies.repeats.identity import with_contents
from tests.node.command_line import read, run
from tests.node.stored_homes import learning_home


@pytest.fixture(scope="module")
def home(tmp_path_factory):
    return learning_home(tmp_path_factory.mktemp("running") / "home").root


def test_a_running_tasks_export_says_so_when_it_is_written_and_loaded(home, tmp_path, caplog):
    rounds = f"round 2 of {read('task', 'show', 0, '--home', home)['specification']['rounds']}"
    done = run("model", "export", "--home", home, "-o", tmp_path / "model")
    caplog.clear()
    model = bflnode.load_model(tmp_path / "model")

    assert f"unfinished: it is from {rounds}" in done.stderr
    assert f"unfinished: it is from {rounds}" in caplog.text
    assert (model.unfinished, model.differential_privacy) == (rounds, "no (the task trained without it)")
    assert f"Differential privacy: {model.differential_privacy}" in done.stdout


def test_exporting_a_model_again_after_an_upgrade_keeps_the_identity_of_a_request(home, tmp_path, monkeypatch):
    read("model", "export", "--home", home, "-o", tmp_path / "model")
    weights, description = checked_model((tmp_path / "model").read_bytes())
    monkeypatch.setattr(model_file, "_AS_TRAINED", model_file.IMAGES)  # the releases' text on inputs
    released = with_description(weights, replace(description, differential_privacy="", unfinished=""))

    assert hashlib.sha256(released).hexdigest() in str(with_contents({"initial": "model"}, tmp_path))


def test_a_task_that_stopped_early_is_finished():
    assert unfinished_text({"is_finished": True, "round": 2, "planned_rounds": 8}) == ""


@pytest.mark.parametrize(("rates", "answer"), [("equal", "yes"), ("given", "yes"), ("site", "no"), ("pooled", "no")])
def test_exact_class_rates_end_the_guarantee(rates, answer):
    assert (
        privacy_text({"is_private": True, "epsilon": 2, "applied": {"kind": "global", "class_rates": rates}}).split()[0]
        == answer
    )
