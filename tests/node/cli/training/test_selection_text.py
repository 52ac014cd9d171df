"""How the terminal shows a task's pooled metrics."""

from dataclasses import replace

import pytest

from bflnode.consensus.codec.rejection import Rejection
from bflnode.consensus.lightclient.proof_file import describe_result
from bflnode.node.api.selection_types import NO_REPORTS, selection_facts
from bflnode.node.cli.testnets.report_text import print_report
from bflnode.node.queries.reader import open_reader
from bflnode.node.queries.selection import best_text, selection_json
from tests.consensus.economy.contract_harness import REQUESTER
from tests.consensus.rounds import test_model_selection
from tests.consensus.rounds.test_model_selection import in_edition, play, play_history, play_values, report
from tests.node.command_line import read, run
from tests.node.stored_homes import home_of


def shown(harness):
    return selection_json(harness.tree, harness.task)


@pytest.mark.parametrize(("edition", "rounds"), [(5, 2), (6, 1)])
def test_missing_reports_are_explained_only_once_they_were_due(edition, rounds):
    harness = in_edition(edition)
    for _ in range(rounds):
        assert dict(selection_facts(shown(harness)))["best model"].startswith("none yet")
        harness.play_round()
    assert dict(selection_facts(shown(harness)))["best model"] == NO_REPORTS
    assert best_text(harness.task) == ""


def test_a_testnet_report_has_the_best_round_and_says_that_a_site_is_missing(capsys):
    harness = in_edition(5)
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


def test_restarts_and_uncompared_rounds_are_shown():
    harness = in_edition(6)
    play_history(harness, "ab9 abc1 abc2 bc9")
    assert shown(harness)["not_compared"] == [0, 3]
    assert shown(harness)["cautions"] == [
        "The reporting sites changed, so selection and patience restarted at round 1.",
        "Other sites scored 1 of the rounds, last round 3: these were not compared.",
    ]


@pytest.mark.parametrize(("history", "is_marked"), [("ab1 ab2", False), ("ab1 bc2", True)])
def test_the_faults_of_edition_5_are_marked(history, is_marked):
    harness = in_edition(5)
    harness.play_round()
    play_history(harness, history)
    said = " ".join(text for _, text in selection_facts(shown(harness)))
    assert ("different sites" in said, "use cluster models" in said) == (is_marked, True)


@pytest.mark.parametrize(
    ("history", "actor", "proven"),
    [
        ("abc9 abc1", 0, "task's initial model"),
        ("abc1 abc9", 0, "model of cluster"),
        ("abc1 abc9", REQUESTER, "global"),
    ],
)
def test_the_best_model_is_the_one_that_the_site_scored_and_has_a_proof(history, actor, proven, tmp_path):
    harness = in_edition(6, rounds=1)
    play_history(harness, history)
    home, proof = home_of(tmp_path / "home", harness, actor), tmp_path / "proof"
    with open_reader(home) as reader:
        found = reader.result("order", "best")
        proof.write_bytes(bytes.fromhex(reader.proof(kind="result", number="best", task="order")["proof"]))
    expected = harness.participant(actor).base if "cluster" in proven else harness.task.best.model
    check = ("proof", "check", proof, "--genesis", home.genesis_file, "--trusting-period", "any")
    assert found["id"] == read(*check)["proven"]["output"] == expected.hex()
    assert f"this is the {proven}" in run(*check).stdout
    assert any("may be much worse" in text for text in found["cautions"]) == (actor == REQUESTER)
    with pytest.raises(Rejection, match="neither the initial"):
        describe_result(harness.task, harness.settled(1), harness.settled(1).clients[0].revealed.model)


@pytest.mark.parametrize(("loss", "is_marked"), [(5e-7, True), (9e-5, True), (1e-3, False), (-1.0, False)])
def test_a_metric_near_the_chains_resolution_gets_a_caution(loss, is_marked, monkeypatch):
    monkeypatch.setattr(
        test_model_selection, "ACCURACY", replace(test_model_selection.ACCURACY, metric="loss", is_maximised=False)
    )
    harness = in_edition(6)
    play_values(harness, loss)
    assert any("millionths" in text for text in shown(harness)["cautions"]) == is_marked
