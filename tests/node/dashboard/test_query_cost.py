"""Frequent queries do no work for the rounds and tasks that they do not show."""

from dataclasses import asdict, replace

import pytest

from bflnode.fl.scoring.comparison import BestAlone, CalibrationBin, Comparison, Score
from bflnode.fl.scoring.evaluation import Evaluation
from bflnode.node import journal as journal_module
from bflnode.node.journal import Journal, RoundEntry
from bflnode.node.queries import rounds
from bflnode.node.queries.chain_queries import ChainQueries
from bflnode.node.queries.reader import open_reader
from tests.consensus.economy.contract_harness import TERMS, ordered
from tests.node.dashboard.test_public_pages import visitor
from tests.node.stored_homes import home_of


@pytest.fixture(autouse=True)
def without_fsync(monkeypatch):
    monkeypatch.setattr(journal_module, "write_durably", lambda path, content: path.write_bytes(content))


def counted(monkeypatch, owner, name):
    calls, original = [], getattr(owner, name)
    monkeypatch.setattr(owner, name, lambda *arguments: (calls.append(arguments), original(*arguments))[1])
    return calls


@pytest.mark.parametrize(("control", "score"), [(0.5, "accuracy 75.0 % (alone 50.0 %)"), (None, "accuracy 75.0 %")])
def test_the_task_list_shows_the_last_round_and_reads_no_more_for_a_longer_task(tmp_path, monkeypatch, control, score):
    harness = ordered(TERMS)
    home, task = home_of(tmp_path, harness), harness.slot.task.hex()
    journal, work = Journal(home.rounds), []
    converted, checked = counted(monkeypatch, rounds, "entry_json"), counted(monkeypatch, ChainQueries, "_is_complete")
    for last in (20, 300):
        for number in range(1, last + 1):
            accuracy = 0.75 if number == last else 0.25
            journal.write(RoundEntry(task, number, 0, post_accuracy=accuracy, control_accuracy=control))
        with visitor(home) as browser:
            assert f'"metric">{score}<' in browser.get("/tasks").text
        work.append((len(converted), len(checked)))
        converted.clear(), checked.clear()
    assert work[0] == work[1]


def test_a_count_leaves_out_only_ended_tasks(tmp_path):
    harness = ordered(TERMS)
    for _ in range(harness.task.specification.rounds):
        harness.play_round()
    with open_reader(home_of(tmp_path, harness)) as reader:
        waiting, done = reader.tasks()
        assert (waiting["status"], done["status"]) == ("registration", "done")
        assert [reader.tasks(count) for count in (-1, 0, 1, 3)] == [[waiting]] * 2 + [[waiting, done]] * 2


def test_a_journal_entry_has_the_values_of_asdict():
    score = Score((CalibrationBin(0.25, 0.5, 4),), 0.5)
    comparison = Comparison(4, "site", score, better_alone=("auc",), best_alone=BestAlone("local_only", score))
    entry = RoundEntry("ab", 1, 0, post=Evaluation(0.5, 0.7, 4, (0.5, None)))
    for one in (entry, replace(entry, comparison=comparison)):
        assert {**rounds.entry_json(one), "metrics": None, "reported": None} == {**asdict(one), "metrics": None}
