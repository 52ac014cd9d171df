"""Status, journal and dashboard while several tasks run."""

import pytest

from bflnode.node.cli.console.status_text import _idle_text
from bflnode.node.journal import Journal
from tests.consensus.economy.test_concurrent_rounds import FIRST, SECOND, running
from tests.consensus.harness import opened
from tests.node.command_line import read, run
from tests.node.dashboard.test_public_pages import visitor
from tests.node.stored_homes import home_of


def test_every_running_round_is_shown_and_the_journal_is_in_time_order(tmp_path):
    harness, tasks = running(FIRST, SECOND)
    slots = []
    for harness.task_id in sorted(tasks, reverse=True):
        slots.append(harness.play_round().slot)
    home = home_of(tmp_path / "home", harness)
    for slot in reversed(slots):
        Journal(home.rounds).update(slot, post_accuracy=0.5)
    here, ids = ("--home", home.root), sorted(task.hex() for task in tasks)

    status = read("status", *here)
    assert ([one["task"] for one in status["running_rounds"]], status["task"]) == (ids, ids[0])
    assert run("status", *here).stdout.count("phase commit") == 2
    assert read("round", "current", "--task", ids[1], *here)["status"] == "running"
    with visitor(home) as browser:
        assert browser.get("/").text.count("is in the commit phase") == 2
    journal = run("journal", *here).stdout
    numbers = {task["id"]: task["number"] for task in read("task", "list", *here)}
    assert journal.index(f"task {numbers[ids[1]]} (") < journal.index(f"task {numbers[ids[0]]} (")


def test_a_node_with_a_pending_task_is_not_called_idle():
    assert _idle_text({"pending_tasks": [{}]}) == "waiting for your decision on 1 task"
    assert _idle_text({"pending_tasks": [], "progress": []}) == "nothing to do"


@pytest.mark.parametrize("edition", [1, 3, 4])
def test_a_straggler_is_told_the_rule_of_its_edition(tmp_path, edition):
    harness = opened(edition=edition)
    harness.play_round((1, 2, 3))
    text = " ".join(read("reward", "explain", "--home", home_of(tmp_path / "home", harness).root)["explanation"])
    told = [words in text for words in ("of the samples", "last training time", "wait_for_all")]
    assert told == [edition == 1, edition > 1, edition >= 4]
