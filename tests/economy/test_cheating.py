"""What cheating earns in a real network: of eight nodes five cheat, each in a way of its own.

All ways have a network of their own in `python -m tests.economy`, which also measures what they do to the model.
"""

from dataclasses import replace
from statistics import fmean

import pytest

from tests.e2e.network import impatient

from .network import OPTIONS, Outcome, Plan, play

NODES, ROUNDS = 8, 2

HONEST = ("node0", "node1", "node2")
FREE_RIDER, COPIER, LIAR, FRIEND, CENTRE = "node3", "node4", "node5", "node6", "node7"

PLAN = Plan(
    "five ways to cheat at once",
    clients=("received", "copy", "flipped-labels", "no-reveal", "dead-centre"),
    needs_all=True,
)


@pytest.fixture(scope="module")
def outcome(tmp_path_factory: pytest.TempPathFactory) -> Outcome:
    directory = tmp_path_factory.mktemp("cheating") / "net"
    with impatient():
        return play(directory, PLAN, replace(OPTIONS, validators=NODES, rounds=ROUNDS))


def honest_income(outcome: Outcome) -> float:
    return fmean(outcome.incomes[name].models for name in HONEST)


def test_who_sends_back_what_it_received_is_paid_for_reputation_alone(outcome: Outcome) -> None:
    assert 0 < outcome.incomes[FREE_RIDER].models < honest_income(outcome) / 2


def test_who_trains_on_wrong_labels_is_paid_for_reputation_alone(outcome: Outcome) -> None:
    assert 0 < outcome.incomes[LIAR].models < honest_income(outcome) / 2


def test_who_copies_a_model_is_paid_nothing(outcome: Outcome) -> None:
    assert outcome.excluded[COPIER] == ROUNDS - 1, "in the first round it can only send back the base model"
    assert outcome.incomes[COPIER].models == 0


def test_a_friend_who_never_reveals_its_model_saves_the_requester_nothing(outcome: Outcome) -> None:
    assert outcome.excluded[FRIEND] == ROUNDS
    assert (outcome.status, outcome.rounds, outcome.unpaid) == ("done", ROUNDS, 0)


def test_a_computing_centre_that_dies_is_replaced_and_everybody_is_paid_by_worth(outcome: Outcome) -> None:
    assert outcome.centres
    assert CENTRE not in outcome.centres
    assert outcome.incomes[CENTRE].models > honest_income(outcome) / 2
