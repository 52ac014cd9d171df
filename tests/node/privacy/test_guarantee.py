"""The privacy loss that anybody can compute from the chain."""

from dataclasses import replace

import pytest

from bflnode.consensus.chain.task import Participant, TaskStatus
from bflnode.consensus.chain.terms import BFLN_TERMS, Terms
from bflnode.consensus.codec.types import AccountId, BlobId, Hash
from bflnode.consensus.state.tables import PARTICIPANTS, TASKS, participant_key
from bflnode.consensus.state.tree import StateView
from bflnode.fl.dp.accounting import COUNT_COST, cost_at, delta_of
from bflnode.node.api.chain_types import PrivacyBudget
from bflnode.node.privacy.budget_text import budget_text
from bflnode.node.privacy.guarantee import (
    PrivacyLoss,
    epsilons_told,
    exposure,
    limit_agreed,
    public_json,
    told_in_public,
)
from tests.consensus.economy.contract_harness import REQUESTER, TERMS, ordered
from tests.consensus.harness import Harness

SAMPLES = 200
ROUNDS = 3
WHOLE = cost_at(2, delta_of(SAMPLES))
"""What a task of epsilon 2 tells in all of its learning rounds."""

PRIVATE = replace(BFLN_TERMS, epsilon_milli=2000)


class Chain:
    """The state of a chain with some tasks, and one account in them."""

    def __init__(self) -> None:
        harness = Harness()
        self.view = StateView(harness.tree)
        self.account: AccountId = harness.account(1)
        self._task = harness.task

    def add(
        self, number: int, *, terms: Terms = PRIVATE, status: TaskStatus = TaskStatus.RUNNING, included: int | None = 0
    ) -> Hash:
        """Add a task in which so many of the account's models were aggregated; None if it takes no part.

        It is in round 2, or was after the last.
        """
        identifier, current = Hash(bytes([number]) * 32), ROUNDS if status is TaskStatus.DONE else 2
        task = replace(self._task, id=identifier, number=number, terms=terms, status=status, round=current)
        assert task.specification.rounds == ROUNDS
        TASKS.put(self.view, identifier, task)
        if included is not None:
            client = Participant(
                account=self.account,
                samples=SAMPLES,
                histogram=(),
                data_commitment=identifier,
                base=BlobId(identifier),
                misses=0,
                is_leaving=False,
                reputation=0,
                included=included,
            )
            PARTICIPANTS.put(self.view, participant_key(identifier, self.account), client)
        return identifier

    def exposure(self) -> PrivacyLoss:
        """What the account has spent and reserved, in tasks of epsilon 2."""
        found = exposure(self.view, self.account)
        return replace(found, told=found.told / WHOLE, agreed=found.agreed / WHOLE)


def test_a_running_task_is_reserved_in_full_and_a_cancelled_one_is_not() -> None:
    chain = Chain()
    chain.add(1, status=TaskStatus.CANCELLED)
    chain.add(2)

    assert (chain.exposure().told, chain.exposure().agreed) == (0, pytest.approx(1))


def learnt_privately() -> Harness:
    """Two of three rounds are settled, and in the second one the last of three clients has shown nothing."""
    harness = ordered(replace(TERMS, epsilon_milli=2000), rounds=ROUNDS, clients_min=2)
    harness.play_round()
    harness.play_round((0, 1, REQUESTER))
    return harness


def test_everybody_finds_on_the_chain_what_each_client_has_told() -> None:
    """Its own journal says the same: noise follows from the terms, the samples and the number of steps."""
    harness = learnt_privately()
    task, state = harness.task, harness.tree
    third = (cost_at(2, 1e-5) - COUNT_COST) / 3

    told = told_in_public(state, task)
    assert [(told[harness.account(actor)] - COUNT_COST) / third for actor in range(3)] == pytest.approx([2, 2, 1])
    assert epsilons_told(state, task, until=1)[harness.account(0)] == epsilons_told(state, task)[harness.account(2)]
    seen = exposure(state, harness.account(2))
    assert (seen.told, seen.agreed) == pytest.approx((COUNT_COST + third, cost_at(2, 1e-5)))
    assert told_in_public(state, replace(task, terms=BFLN_TERMS)) == {}


def test_a_round_that_is_tried_again_counts_for_whoever_may_have_shown_a_model() -> None:
    """The chain keeps the last attempt alone."""
    harness = learnt_privately()
    again = replace(harness.task, attempt=1)

    assert told_in_public(harness.tree, again)[harness.account(2)] == pytest.approx(
        2 * told_in_public(harness.tree, harness.task)[harness.account(2)] - COUNT_COST
    )


def test_what_is_not_private_or_not_ones_own_costs_nothing() -> None:
    chain = Chain()
    chain.add(1, terms=BFLN_TERMS, included=3)
    chain.add(2, included=None)

    assert chain.exposure() == PrivacyLoss()
    assert public_json(chain.exposure()) is None


def test_people_see_what_is_told_and_what_is_left() -> None:
    spent = public_json(PrivacyLoss(told=WHOLE / ROUNDS, agreed=WHOLE, samples=SAMPLES))
    assert spent is not None
    shown: PrivacyBudget = {**spent, "limit": 4, "left_epsilon": 3.06, "tasks_without_noise": []}

    assert budget_text(shown) == (
        "epsilon 1.01 spent at delta 0.0029, 2 including reserved budget; the limit is 4, another task may ask for "
        "3.06. Bounded sums, Newton's method or DP-SGD with the Gaussian mechanism, "
        "for adding or removing one row (with an identifier, one person). "
        "Membership inference between two records succeeds in at most 78 of 100 cases (guessing: 50)"
    )
    assert "there is no limit" in budget_text({**shown, "limit": None, "left_epsilon": None})


def test_who_founds_a_network_has_agreed_to_what_its_models_tell() -> None:
    ordinary, open_hearted = replace(BFLN_TERMS, schema=BlobId(b"s" * 32)), replace(PRIVATE, epsilon_milli=8000)

    assert [limit_agreed(terms) for terms in (PRIVATE, ordinary, open_hearted, BFLN_TERMS)] == [None, 0, 8, None]
