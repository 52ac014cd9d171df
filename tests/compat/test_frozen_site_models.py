"""The personalised models of real 0.5.0 homes get their round and id, and are scored as 0.5.0 measured them."""

import json
import shutil

import pytest

from bflnode.node.config.home import Home
from bflnode.node.models.stored_models import stored_models
from tests.node.command_line import run
from tests.node.duties.test_final_scoring import identity, scored
from tests.node.nodes import running

from .archives import awake
from .invited import DONE, output
from .test_frozen_invited import restore, set_clock_back

pytestmark = pytest.mark.slow

PREDICT = "model predict FOLDER/sites/inputs.npz --task builtin"


async def test_models_migrate_at_the_first_start_and_predict_as_before(short_path, monkeypatch):
    folder = awake(restore(short_path)).directory
    set_clock_back(folder, monkeypatch)
    home, before = Home(folder / "east"), output(folder, "east", PREDICT)
    assert {one.id for one in stored_models(home, "personalised")} == {""}

    async with running([home]) as [node]:
        sites = {task: await scored(node, task) for task in DONE}

    after = output(folder, "east", PREDICT)
    assert all(one.id and one.round for one in stored_models(home, "personalised"))
    assert (after["predictions"], after["applied"], after["cautions"]) == (before["predictions"], before["applied"], [])
    assert before["applied"] in map(identity, sites["builtin"]["scores"])
    journal = {entry["task"]: entry["metrics"] for entry in output(folder, "east", "journal")}
    for task, site in sites.items():
        measured = journal[output(folder, "east", f"task show {task}")["id"]]
        scores = {one["kind"]: one["metrics"] for one in site["scores"]}
        assert scores["personalised"] == pytest.approx(measured["post"], abs=1e-4)
        assert scores["local-only"] == pytest.approx(measured["control"], abs=1e-4)

    # Even where another model is better, a task of edition 6 only warns.
    file = home.own_models / f"{after['task']}.scores"
    stored = json.loads(file.read_text())
    stored["scores"]["best"] = "local-only"
    file.write_text(json.dumps(stored))
    told = run("model", "eval", "--task", "builtin", "--home", home.root).stderr
    assert ("applied: personalised" in told, "Predict with `--which local-only`" in told) == (True, True)
    assert output(folder, "east", f"{PREDICT} --which best")["applied"]["kind"] == "local-only"


def test_without_the_journal_the_round_is_not_guessed(tmp_path):
    shutil.rmtree(Home(restore(tmp_path) / "east").rounds)

    found = output(tmp_path, "east", PREDICT)

    assert (found["applied"]["round"], "does not record the round" in found["cautions"][0]) == (None, True)
