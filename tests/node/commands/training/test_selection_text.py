"""How the terminal shows a task's pooled metrics."""

from bflnode.node.api.selection_types import NO_REPORTS, selection_facts
from bflnode.node.commands.operations.report_text import print_report
from bflnode.node.queries.selection import best_text, selection_json
from tests.consensus.rounds.test_selection import play, play_values, report, selecting


def shown(harness):
    return selection_json(harness.tree, harness.task)


def test_missing_reports_are_explained_only_once_they_were_due():
    harness = selecting()
    for _ in range(2):
        assert dict(selection_facts(shown(harness)))["best model"].startswith("none yet")
        harness.play_round()
    assert dict(selection_facts(shown(harness)))["best model"] == NO_REPORTS
    assert best_text(harness.task) == ""


def test_a_testnet_report_has_the_best_round_and_says_that_a_site_is_missing(capsys):
    harness = selecting()
    play_values(harness, 0.5)
    play(harness, [report(0.75), report(0.75), b""])
    assert best_text(harness.task) == "accuracy 75.0 % in round 2"
    options = dict.fromkeys(("dataset", "alpha", "rule", "combination", "clusters", "seed"))
    for nodes in (2, 3):
        chain = {"nodes": nodes, "id": "ab", "height": 1, "selection": shown(harness)}
        print_report({"chain": chain, "options": options, "rounds": [], "balances": [], "checks": []})
        text = capsys.readouterr().out
        assert "pooled accuracy" in text
        assert "round 2: accuracy 75.0 % on 200 test samples at 2 sites" in text
        assert ("sites scored the best model" in text) == (nodes == 3)
