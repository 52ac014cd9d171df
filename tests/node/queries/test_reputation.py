"""What anybody can see of a requester's book: who stands where, and which tasks made it so."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from bflnode.consensus.chain.task import Phase, TaskStatus
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.codec.rejection import Reason
from bflnode.node.config.home import Home
from tests.consensus.economy.contract_harness import ORDER, VALUED_TERMS, accept, network, publish
from tests.consensus.harness import Harness
from tests.node.command_line import complaint, read, run
from tests.node.stored_homes import home_of

SILENT = 3
"""Commits to a model in each task, and never reveals it."""


def play_task(harness: Harness, clients: tuple[int, ...]) -> None:
    """A task of one learning round."""
    publish(harness, VALUED_TERMS, rounds=1, clients_min=2, clients_start=len(clients))
    accept(harness)
    harness.block(*(harness.register(actor, task=harness.task_id) for actor in clients))
    harness.play_to(Phase.REVEAL)
    harness.play_round(actors=(0, 1, 2))
    while harness.task.status is TaskStatus.VALUING:
        harness.step()


@pytest.fixture(scope="module")
def played() -> Harness:
    """Two tasks that the silent client spoils for itself, and a third that still waits for participants."""
    harness = network()
    harness.registers = False
    for _ in range(2):
        play_task(harness, (0, 1, 2, SILENT))
    publish(harness, VALUED_TERMS, name="third", rounds=1)
    accept(harness)
    return harness


@pytest.fixture(scope="module")
def home(played: Harness, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Home]:
    return home_of(tmp_path_factory.mktemp("book") / "home", played)


def test_a_book_says_who_is_barred(home: Home, played: Harness) -> None:
    book = read("reputation", "show", "--home", home.root)
    assert book["requester"] == account_text(played.task.requester)
    entries = {entry["account"]: entry for entry in book["accounts"]}
    honest, silent = (entries[account_text(played.account(actor))] for actor in (0, SILENT))
    assert (honest["good"], honest["bad"], honest["standing"], honest["is_barred"]) == (2, 0, 2.5, False)
    assert (silent["good"], silent["bad"], silent["standing"], silent["is_barred"]) == (0, 2, -5.5, True)
    assert played.rejection(played.register(SILENT, task=played.task_id)).reason is Reason.BARRED


def test_one_account_is_shown_alone_even_if_the_book_lacks_it(home: Home, played: Harness) -> None:
    stranger = account_text(played.account(0))
    (entry,) = read("reputation", "show", stranger, "--requester", stranger, "--home", home.root)["accounts"]
    assert (entry["standing"], entry["tasks"], entry["advance"]) == (2.0, 0, 2.0)


def test_history_names_the_tasks_that_made_a_standing(home: Home, played: Harness) -> None:
    silent = account_text(played.account(SILENT))
    history = read("reputation", "history", silent, "--home", home.root)
    assert [(step["shown"], step["standing"]) for step in history["tasks"]] == [("bad", -2.0), ("bad", -5.5)]
    assert history["standing"] == history["tasks"][-1]["standing"]
    shown = run("reputation", "history", silent, "--home", home.root).stdout
    assert "-5.500, barred" in shown
    assert shown.count("bad: broke more commitments than it kept") == 2


def test_a_task_says_which_part_of_the_pay_for_reputation_one_would_have(home: Home, played: Harness) -> None:
    shown = read("task", "show", "third", "--home", home.root)["prospect"]
    pot = ORDER.reward // 4
    assert (shown["standing"], shown["part"], shown["amount"], shown["is_barred"]) == (2.5, 1.0, pot, False)
    assert (
        "2.500 points: 100 % of the reputation reward, 2.500000 per learning round"
        in run("task", "show", "third", "--home", home.root).stdout
    )


def test_who_is_barred_is_told_so_by_the_task(played: Harness, tmp_path: Path) -> None:
    own = home_of(tmp_path / "home", played, SILENT)
    assert "barred: `bflnode reputation history` shows" in run("task", "show", "third", "--home", own.root).stdout


def test_an_account_that_is_not_there_is_refused_in_one_line(home: Home) -> None:
    assert "no account" in complaint(run("reputation", "show", "ffff0000", "--home", home.root), exit_code=1)
