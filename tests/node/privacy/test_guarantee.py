"""One budget for all private tasks: what was told stays told, whatever a home has forgotten."""

from dataclasses import replace

import pytest

from bflnode.consensus.chain.task import Participant, TaskStatus
from bflnode.consensus.chain.terms import BFLN_TERMS, Terms
from bflnode.consensus.codec.types import AccountId, BlobId, Hash
from bflnode.consensus.store.tables import PARTICIPANTS, TASKS, participant_key
from bflnode.consensus.store.tree import StateView
from bflnode.fl.dp.accounting import COUNT_COST, cost_at, exposure_of
from bflnode.node.privacy.guarantee import (
    Exposure,
    budget_text,
    epsilons_told,
    exposure,
    exposure_json,
    limit_agreed,
    reason_against,
    told_in_public,
)
from bflnode.node.state.journal import RoundEntry
from tests.consensus.economy.contract_harness import REQUESTER, TERMS, ordered
from tests.consensus.harness import Harness

SAMPLES = 200
ROUNDS = 3
WHOLE = exposure_of(2, SAMPLES)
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

    def exposure(self, *entries: RoundEntry, joining: Hash | None = None) -> Exposure:
        """What the account has told and agreed to tell, in tasks of epsilon 2."""
        found = exposure(self.view, self.account, entries, {} if joining is None else {joining: SAMPLES})
        return replace(found, told=found.told / WHOLE, agreed=found.agreed / WHOLE)


def trained(task: Hash, number: int, attempt: int = 0) -> RoundEntry:
    """What the journal says of a round that this node trained in."""
    return RoundEntry(task.hex(), number, attempt, exposure=WHOLE / ROUNDS)


def test_rounds_that_were_trained_in_add_up_and_a_task_that_runs_is_agreed_in_full() -> None:
    chain = Chain()
    first, second = chain.add(1, status=TaskStatus.CANCELLED), chain.add(2)

    found = chain.exposure(trained(first, 1), trained(second, 1), trained(second, 2))

    assert (found.told, found.agreed) == (pytest.approx(3 / 3), pytest.approx(1 / 3 + 1))


def test_a_round_that_is_tried_again_with_the_same_model_is_paid_once() -> None:
    chain = Chain()
    task = chain.add(1)

    again = replace(trained(task, 1, attempt=1), exposure=None)

    assert chain.exposure(trained(task, 1), again).told == pytest.approx(1 / 3)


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
    seen = exposure(state, harness.account(2), None)
    assert (seen.told, seen.agreed) == pytest.approx((COUNT_COST + third, cost_at(2, 1e-5)))
    assert told_in_public(state, replace(task, terms=BFLN_TERMS)) == {}


def test_a_round_that_is_tried_again_counts_for_whoever_may_have_shown_a_model() -> None:
    """The chain keeps the last attempt alone."""
    harness = learnt_privately()
    again = replace(harness.task, attempt=1)

    assert told_in_public(harness.tree, again)[harness.account(2)] == pytest.approx(
        2 * told_in_public(harness.tree, harness.task)[harness.account(2)] - COUNT_COST
    )


def test_a_home_from_a_backup_finds_on_the_chain_what_it_has_told() -> None:
    harness = learnt_privately()
    account, public = harness.account(0), exposure(harness.tree, harness.account(0), None)

    assert (
        exposure(harness.tree, account, ())
        == exposure(harness.tree, account, [replace(trained(harness.task_id, 1), exposure=0.08)])
        == public
    )


def test_models_for_a_chain_that_began_anew_stay_told() -> None:
    assert Chain().exposure(trained(Hash(bytes(32)), 1)).agreed == pytest.approx(1 / 3)


def test_what_is_not_private_or_not_ones_own_costs_nothing() -> None:
    chain = Chain()
    chain.add(1, terms=BFLN_TERMS, included=3)
    chain.add(2, included=None)

    assert chain.exposure() == Exposure()
    assert exposure_json(chain.exposure(), 4) is None


def test_people_see_what_is_told_and_what_is_left() -> None:
    chain = Chain()
    found = exposure(chain.view, chain.account, [trained(chain.add(1), 1)])

    shown = exposure_json(found, 4)
    assert shown is not None
    assert (shown["agreed_epsilon"], shown["limit"]) == (pytest.approx(2), 4)
    assert shown["left_epsilon"] == pytest.approx(3.1, abs=0.05)
    assert budget_text(shown) == (
        "epsilon 1.01 spent at delta 0.0029, 2 including reserved budget; the limit is 4, another task may ask for "
        "3.06. Bounded sums, Newton's method or DP-SGD with the Gaussian mechanism, "
        "for adding or removing one row (with --unit, one person). "
        "Membership inference between two records succeeds in at most 78 of 100 cases (guessing: 50)"
    )
    assert "there is no limit" in budget_text(exposure_json(found, 0) or {})


def test_a_task_that_would_pass_the_limit_is_refused_and_one_that_just_reaches_it_is_not() -> None:
    chain = Chain()
    specification = TASKS.get(chain.view, chain.add(1, included=None)).specification  # type: ignore[union-attr]
    specification = replace(specification, architecture="linear/1x1x14/2")

    entries = list[RoundEntry]()

    def refused(limit: float, terms: Terms = PRIVATE) -> str:
        agreed = exposure(chain.view, chain.account, entries, {Hash(bytes([1]) * 32): SAMPLES})
        return reason_against(terms, agreed, limit)

    assert refused(2) == refused(0) == ""
    assert "to epsilon 2, and training.epsilon is 1.9" in refused(1.9)
    entries += [trained(chain.add(2, status=TaskStatus.DONE), number) for number in range(ROUNDS)]
    assert "to epsilon 3.1, and training.epsilon is 2; with more, member" in refused(2)
    assert refused(4) == ""


def test_a_table_is_learnt_without_privacy_only_where_its_owner_says_so() -> None:
    ordinary = replace(BFLN_TERMS, schema=BlobId(b"s" * 32))

    assert "find out who is in yours" in reason_against(ordinary, Exposure(), 4)
    assert reason_against(ordinary, Exposure(), 0) == ""
    assert reason_against(BFLN_TERMS, Exposure(), 4) == "", "pictures are learnt as before"


def test_who_founds_a_network_has_agreed_to_what_its_models_tell() -> None:
    ordinary, open_hearted = replace(BFLN_TERMS, schema=BlobId(b"s" * 32)), replace(PRIVATE, epsilon_milli=8000)

    assert [limit_agreed(terms) for terms in (PRIVATE, ordinary, open_hearted, BFLN_TERMS)] == [None, 0, 8, None]
