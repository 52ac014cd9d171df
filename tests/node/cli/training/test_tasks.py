"""The verbs about tasks, on the chain of a stopped node: what they show, and what they refuse without asking others."""

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from bflnode.consensus.codec.types import TOKEN
from bflnode.consensus.rounds.publication import PUBLISHING_PRICE
from bflnode.node.config.home import Home
from tests.consensus.economy.contract_harness import REQUESTER, TERMS, VALUED_TERMS, accept, network, ordered, publish
from tests.consensus.harness import Harness
from tests.node.command_line import complaint, read, run
from tests.node.stored_homes import home_of

VALUED = 'name = "pets"\narchitecture = "cnn"\nreward = 3\nrounds = 4\npay = "shapley"\nvalidation = "digits"\n'
ORDER = 'name = "pets"\narchitecture = "mlp/1x6x5/2"\nreward = 3\nrounds = 4\n'


@pytest.fixture
def order(tmp_path: Path) -> Path:
    file = tmp_path / "order.toml"
    file.write_text(ORDER)
    return file


def idle(**changes: Any) -> Harness:
    """A network on which nothing is ordered yet."""
    harness = network(**changes)
    harness.wait(100)
    return harness


def requesters_home(root: Path, harness: Harness) -> Home:
    return home_of(root / "home", harness, REQUESTER)


def test_a_dry_run_says_what_everything_costs_and_writes_nothing(tmp_path: Path, order: Path) -> None:
    home = requesters_home(tmp_path, idle())
    plan = read("task", "publish", order, "--dry-run", "--home", home.root)
    assert (plan["escrow"], plan["cost"]) == (12 * TOKEN, 12 * TOKEN + PUBLISHING_PRICE)
    assert (plan["pay"], sum(plan["parts"].values())) == ("bfln", 0)
    assert not home.blobs.exists() or not list(home.blobs.glob("??/*"))
    shown = run("task", "publish", order, "--dry-run", "--home", home.root).stdout
    assert "12.100000 tokens" in shown
    assert "participants, by cluster size" in shown
    assert plan["disk_bytes"] > plan["kept_rounds"] * plan["download_bytes"] > 0
    assert f"for the models of {plan['rounds']} rounds (storage.keep_rounds)" in shown


def test_a_dry_run_says_what_each_part_goes_to(tmp_path: Path, order: Path) -> None:
    home = requesters_home(tmp_path, idle())
    order.write_text(
        'name = "pets"\narchitecture = "cnn"\nreward = 3\nrounds = 4\npay = "shapley"\nvalidation = "digits"\n'
    )
    plan = read("task", "publish", order, "--dry-run", "--home", home.root)
    assert sum(plan["parts"].values()) == plan["escrow"]
    shown = run("task", "publish", order, "--dry-run", "--home", home.root).stdout
    for part in ("65 %", "25 %", "by contribution (approximate Shapley value)", "the computing centre"):
        assert part in shown


def test_a_dry_run_says_why_a_task_can_not_be_published(tmp_path: Path, order: Path) -> None:
    poor = home_of(tmp_path / "poor", idle(balance=5 * TOKEN))
    assert "insufficient-funds" in read("task", "publish", order, "--dry-run", "--home", poor.root)["obstacle"]
    old = home_of(tmp_path / "old", idle(edition=1))
    refusal = complaint(run("task", "publish", order, "--dry-run", "--home", old.root), 1)
    assert ("edition 1" in refusal, "bflnode chain upgrade" in refusal) == (True, True)


def test_publishing_needs_a_running_node_and_an_order_that_makes_sense(tmp_path: Path, order: Path) -> None:
    home = requesters_home(tmp_path, idle())
    assert "bflnode start" in complaint(run("task", "publish", order, "--yes", "--home", home.root), 3)
    assert "give --yes, or --dry-run" in complaint(run("task", "publish", order, "--json", "--home", home.root), 2)
    order.write_text("prize = 3\n")
    assert "is missing" in complaint(run("task", "publish", order, "--home", home.root), 1)
    assert "check the path" in complaint(run("task", "publish", tmp_path / "none", "--home", home.root), 1)


def test_without_a_verb_tasks_and_data_are_listed(tmp_path: Path) -> None:
    home = requesters_home(tmp_path, ordered())
    read("data", "add", "mine", "digits", "--home", home.root)
    for group in ("task", "data"):
        listed = read(group, "--home", home.root)
        assert listed == read(group, "list", "--home", home.root)
        assert len(listed) > 0
        assert "options go after the subcommand" in complaint(run(group, "--home", home.root, "list"), 2)


def test_show_says_who_has_not_accepted_a_task(tmp_path: Path) -> None:
    harness = network()
    publish(harness)
    accept(harness, 0, 1)
    home = requesters_home(tmp_path, harness).root
    shown = run("task", "show", "order", "--home", home).stdout
    assert "validators have not accepted it yet" in shown
    (waiting,) = [line for line in shown.splitlines() if line.startswith("not accepted by")]
    assert [harness.account(actor).hex()[:12] in waiting for actor in range(4)] == [False, False, True, True]
    assert "on the chain for good" in shown, "a site may still consent"
    assert "Sybil" not in shown
    assert "Sybil" in run("task", "show", "order", "--full", "--home", home).stdout


def test_show_says_what_the_chain_keeps_while_a_published_task_runs(tmp_path: Path) -> None:
    home = ("--home", requesters_home(tmp_path, ordered()).root)
    assert "on the chain for good" in run("task", "show", "order", *home).stdout
    assert "on the chain for good" not in run("task", "show", "task", *home).stdout, "accepted by joining"
    assert "on the chain for good" in run("task", "show", "task", "--full", *home).stdout


def test_show_counts_the_participants_that_it_leaves_out(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("bflnode.node.cli.console.task_report.MAX_SHOWN_PARTICIPANTS", 1)
    show = ("task", "show", "order", "--home", requesters_home(tmp_path, ordered()).root)
    summary, full = run(*show).stdout, run(*show, "--full").stdout
    assert (summary.count(" active"), full.count(" active")) == (1, 3)
    assert "--full adds 2 more participants" in summary


def test_show_has_the_deadlines_of_contribution_evaluation(tmp_path: Path) -> None:
    harness = network()
    publish(harness, replace(VALUED_TERMS, value_ms=3 * 3_600_000, judge_ms=600_000))
    shown = run("task", "show", "order", "--full", "--home", requesters_home(tmp_path, harness).root).stdout
    assert "up to 3.0 h for each computing centre, and 10.0 min for validators" in shown


def test_show_has_the_standing_of_participants_for_published_tasks_alone(tmp_path: Path) -> None:
    home = requesters_home(tmp_path, ordered())
    assert "round points   reputation" in run("task", "show", "order", "--home", home.root).stdout
    assert "round points   reputation" not in run("task", "show", "task", "--home", home.root).stdout
    assert [entry["standing"] for entry in read("task", "show", "order", "--home", home.root)["participants"]] == [
        2.0
    ] * 3


def test_everybody_sees_what_the_models_of_each_participant_have_told(tmp_path: Path) -> None:
    harness = ordered(replace(TERMS, epsilon_milli=2000))
    harness.play_round()
    home = requesters_home(tmp_path, harness)
    told = read("account", harness.account(0).hex(), "--home", home.root)["privacy"]
    assert (told["epsilon"], told["agreed_epsilon"]) == (pytest.approx(1.39, abs=0.01), pytest.approx(2))
    for shown in ("task", "show"), ("round", "1"):
        assert "epsilon spent" in run(*shown, "--home", home.root).stdout
        answer = read(*shown, "--home", home.root)
        assert [one["epsilon"] for one in answer.get("participants", answer.get("clients"))] == [told["epsilon"]] * 3
    text = run("account", harness.account(0).hex(), "--home", home.root).stdout
    assert "epsilon 1.39 spent at delta 1e-05, 2 including reserved budget; estimated from" in " ".join(text.split())
    assert read("account", "--home", home.root)["privacy"] is None, "the requester has shown nothing"


def test_a_result_that_is_not_here_needs_the_running_node(tmp_path: Path) -> None:
    harness = ordered()
    harness.play_round((0, 1, 2))
    home = requesters_home(tmp_path, harness)
    assert "start the node, which will fetch it" in complaint(run("task", "result", "--home", home.root), 1)
    stranger = home_of(tmp_path / "stranger", harness, 0)
    assert "you have published no task" in complaint(run("task", "result", "--home", stranger.root), 1)


def test_the_name_option_replaces_the_name_in_the_file(tmp_path: Path, order: Path) -> None:
    publish = ("task", "publish", order, "--dry-run", "--home", requesters_home(tmp_path, idle()).root)
    assert read(*publish, "--name", "lr-0.01")["name"] == "lr-0.01"
    for name in ("", "x" * 65, "é"):
        assert "--name" in complaint(run(*publish, "--name", name), 2)
