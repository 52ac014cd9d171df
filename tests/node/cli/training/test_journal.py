"""`journal` and `model` fit one screen after several tasks, and `--full` shows the rest."""

import os
from pathlib import Path

import pytest

from bflnode.consensus.chain.transaction import Slot
from bflnode.node.config.home import Home
from bflnode.node.journal import Journal
from bflnode.node.models.served_task import write_choice
from tests.consensus.economy.contract_harness import REQUESTER, ordered
from tests.node.command_line import complaint, read, run
from tests.node.stored_homes import home_of
from tests.screens import one_screen

ROUNDS, EARLIER_TASKS = 20, 5


@pytest.fixture
def here(tmp_path, monkeypatch):
    """The default home, with a long journal in which the baseline peaks in a round that the summary omits."""
    harness = ordered()
    harness.play_round((0, 1, 2))
    home = home_of(tmp_path, harness, REQUESTER)
    journal = Journal(home.rounds)
    for task in (*(bytes([number]) * 32 for number in range(EARLIER_TASKS)), harness.task_id):
        for number in range(1, ROUNDS + 1):
            alone = 0.801 if number == 2 else 0.718
            journal.update(Slot(task, number, 0), post_accuracy=0.9 + number / 1000, control_accuracy=alone)
    write_choice(home, harness.task_id.hex())
    monkeypatch.setenv("BFLNODE_HOME", str(home.root))


@pytest.mark.usefixtures("here")
@pytest.mark.parametrize("command", ["journal", "model"])
def test_one_screen_names_the_model_in_service_the_baseline_and_the_next_step(command):
    text = " ".join(one_screen(command).split())

    assert "In service: the shared model" in text
    assert "after round 20: the personalised model has accuracy 92.0 %, the local-only model 71.8 %" in text
    assert text.count("Next step: ") == 1


@pytest.mark.usefixtures("here")
def test_status_has_the_same_baseline():
    assert "cannot tell after round 20: accuracy 92.0 %, alone 71.8 %" in one_screen("status")


@pytest.mark.usefixtures("here")
def test_the_full_journal_and_its_json_have_every_round():
    everything = ROUNDS * (EARLIER_TASKS + 1)

    assert len(read("journal")) == everything
    assert sum(map(run("journal", "--full").stdout.count, ("71.8 %", "80.1 %"))) == everything + 1  # the verdict
    assert [text in run("journal").stdout for text in ("90.1 %", "90.2 %", "92.0 %")] == [True, False, True]


@pytest.mark.usefixtures("here")
def test_the_full_list_of_models_has_every_file():
    listed = run("model", "--full").stdout

    assert [line["id"] for line in read("model") if line["id"][:12] not in listed] == []


@pytest.mark.usefixtures("here")
def test_rounds_without_any_metric_get_a_sentence_instead_of_a_table_of_dashes():
    journal = Journal(Home(Path(os.environ["BFLNODE_HOME"])).rounds)
    for number in (1, 2):
        journal.update(Slot(b"s" * 32, number, 0), base="ab" * 32, training_s=0.2)

    assert "This node took part in 2 rounds, and has no test metrics of them." in run("journal", "--full").stdout


@pytest.mark.usefixtures("here")
def test_the_journal_of_one_task_has_no_other_rounds():
    task = read("task", "list")[-1]

    assert [entry["task"] for entry in read("journal", "--task", task["number"])] == [task["id"]] * ROUNDS
    assert run("journal", "--task", task["name"]).stdout.startswith(f"task 1 ({task['name']})")
    assert "absent" in complaint(run("journal", "--task", "absent"), 1)
