"""Queries, commands and pages for tasks whose clients send vectors."""

import pytest

from bflnode.consensus.chain.sum_terms import Method
from bflnode.consensus.chain.transaction import SumOutcome
from bflnode.node.api.errors import InspectionError
from bflnode.node.cli.console.task_report import render_task
from bflnode.node.queries.reader import open_reader
from bflnode.node.queries.sum_tasks import SPOILT
from tests.consensus.economy.contract_harness import REQUESTER
from tests.consensus.harness import blob
from tests.consensus.rounds.test_sums import ALL, masked, settle
from tests.node.command_line import run
from tests.node.dashboard.test_public_pages import visitor
from tests.node.stored_homes import home_of


@pytest.fixture(scope="module")
def home(tmp_path_factory):
    harness = masked()
    settle(harness)
    settle(harness, SumOutcome.SPOILT)
    return home_of(tmp_path_factory.mktemp("sums") / "home", harness, REQUESTER)


def test_a_spoilt_round_is_explained_and_does_not_count_as_the_result(home):
    with open_reader(home) as reader:
        assert [line["is_spoilt"] for line in reader.rounds()] == [False, True]
        assert reader.round("2")["problem"] == SPOILT
        for found in reader.result(), reader.model():
            assert (found["id"], found["round"], found["method"]) == (blob("model", 1).hex(), 1, "newton")


def test_a_round_alone_selects_its_global_model(home):
    with open_reader(home) as reader:
        assert reader.model(number="1") == reader.model(number="1", cluster=0) != reader.model()
        with pytest.raises(InspectionError, match="99"):
            reader.model(number="99")


def test_a_model_proof_names_the_method_and_needs_a_sum_that_was_used(home, tmp_path):
    with open_reader(home) as reader:
        client = reader.models(number="1")[0]["client"]
    command = ("proof", "model", "--client", client, "--home", home.root, "-o", tmp_path / "proof", "--round")
    assert "spoilt sum" in run(*command, 2).output
    assert "by Newton's method" in run(*command, 1).output


def test_vectors_and_solver_states_are_listed_but_are_not_models(home):
    with open_reader(home) as reader:
        lines = reader.models(number="1")
        assert [line["kind"] for line in lines] == [*["vector"] * 4, "solver-state", "cluster"]
        assert reader.clusters("1")["similarities"] == []
        assert [reader.model(cluster=label, number="1")["id"] for label in (0, 1)] == [lines[-1]["id"]] * 2
        for choice in {"client": lines[0]["client"]}, {"cluster": 2}:
            with pytest.raises(InspectionError, match="only the global model"):
                reader.model(**choice)
        with pytest.raises(InspectionError, match="solver state of round 1, not a model"):
            reader.model(identifier=lines[4]["id"])


def test_pages_show_sum_rounds(home):
    with visitor(home) as browser:
        assert ">spoilt</td>" in browser.get("/").text
        assert "similarity matrix" not in browser.get("/rounds/1").raise_for_status().text
        assert "method on sums, with secure aggregation" in browser.get("/tasks/order").text


def test_an_analysis_shows_its_cohort_and_is_never_served(tmp_path, capsys):
    harness = masked(Method.LOGISTIC, 0)
    settle(harness, SumOutcome.FINISHED)
    with open_reader(home_of(tmp_path / "home", harness, REQUESTER)) as reader:
        render_task(reader.task())
        assert reader.status()["settled_rounds"] == 1
        assert reader.model()["task_name"] != "order"
        with pytest.raises(InspectionError, match="is an analysis and has no model"):
            reader.model(task="order")
    shown = " ".join(capsys.readouterr().out.split())
    assert "method logistic regression" in shown
    assert f"cohort {', '.join(harness.account(actor).hex()[:12] for actor in ALL)}" in shown


@pytest.mark.parametrize(("method", "has_count"), [(Method.NEWTON, True), (Method.LOGISTIC, False)])
def test_an_account_shows_no_placeholder_count_for_an_analysis(tmp_path, method, has_count):
    harness = masked(method, 0)
    home = home_of(tmp_path / "home", harness)
    with visitor(home) as browser:
        page = browser.get(f"/accounts/{harness.account(0).hex()}").raise_for_status().text
    for text in page, run("account", "--home", home.root).stdout:
        assert (" samples" in text) == has_count
