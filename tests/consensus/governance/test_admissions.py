"""Edition 7: a vote begins on arrival, and admissions keep their signatures without allowing a replay."""

from dataclasses import replace
from itertools import permutations

import pytest

from bflnode.consensus.chain.transaction import AcceptVote, Action, ActionKind, Bond, Transaction, Upgrade
from bflnode.consensus.codec.rejection import Reason
from bflnode.consensus.codec.types import TOKEN
from bflnode.consensus.governance import decisions
from bflnode.consensus.state.membership import DECISIONS
from tests.consensus.deciding import decision, grant, member, new_actor, removal, replace_key
from tests.consensus.governance.test_upgrade import LAST_HEIGHT, approvals
from tests.consensus.governance.test_votes import chain, no_vote, offer, voters
from tests.consensus.harness import Harness


def vote_offer(harness: Harness, actor: int) -> Action:
    return Action(ActionKind.OFFER_VOTE, harness.account(actor))


def admission(harness: Harness, actor: int, **fields: int) -> Transaction:
    actions = member(harness, actor), grant(harness, actor, TOKEN), vote_offer(harness, actor)
    return decision(harness, *actions, by=voters(harness), **fields)


def arrival(harness: Harness, actor: int) -> Transaction:
    return harness.sign(actor, AcceptVote(), nonce=harness.nonce(actor))


@pytest.fixture
def harness() -> Harness:
    """Only actor 0 votes; the keys 9 to 11 are unused."""
    harness = chain(members=1)
    for _ in range(3):
        new_actor(harness)
    return harness


def test_a_site_that_never_arrives_blocks_no_decision_and_its_heir_gets_the_offer(harness: Harness) -> None:
    harness.block(admission(harness, 9))
    harness.block(decision(harness, removal(harness, 9, 10), by=[0]))
    assert voters(harness) == {0}
    assert harness.rejection(harness.sign(9, AcceptVote())).reason is Reason.BARRED

    harness.block(arrival(harness, 10))

    assert voters(harness) == {0, 10}
    assert harness.rejection(arrival(harness, 10)).reason is Reason.BARRED


def test_only_an_open_offer_of_a_vote_can_be_accepted(harness: Harness) -> None:
    harness.block(admission(harness, 9))
    assert harness.rejection(harness.sign(9, Bond(TOKEN))).reason is Reason.BARRED
    harness.block(decision(harness, no_vote(harness, 9), offer(harness, 8)))

    assert {harness.rejection(arrival(harness, actor)).reason for actor in (7, 8, 9)} == {Reason.BARRED}


def test_contradictory_and_unsupported_offers_of_a_vote_are_rejected(harness: Harness) -> None:
    old, by_stake = chain(members=1, edition=6), chain(members=0)
    for network, actions, reason in (
        (harness, [vote_offer(harness, 1)], Reason.DUPLICATE),
        (harness, [vote_offer(harness, 8), offer(harness, 8)], Reason.DUPLICATE),
        (harness, [vote_offer(harness, 8), no_vote(harness, 8)], Reason.MALFORMED),
        (old, [vote_offer(old, 8)], Reason.UNSUPPORTED),
        (by_stake, [vote_offer(by_stake, 8)], Reason.UNSUPPORTED),
    ):
        assert network.rejection(decision(network, *actions)).reason is reason
    assert old.rejection(arrival(old, 8)).reason is Reason.UNSUPPORTED


def test_arrivals_do_not_exceed_the_maximum_of_votes(harness: Harness, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(decisions, "MAX_MEMBERS", 2)
    harness.block(admission(harness, 9), admission(harness, 10))
    harness.block(arrival(harness, 9))

    assert {harness.rejection(one).reason for one in (arrival(harness, 10), admission(harness, 11))} == {Reason.LIMIT}


@pytest.mark.parametrize("order", list(permutations(range(3))))
def test_admissions_apply_in_any_order_and_only_once(harness: Harness, order: tuple[int, ...]) -> None:
    drafts = admission(harness, 9), admission(harness, 10), decision(harness, removal(harness, 8, 11))

    harness.block(*(drafts[index] for index in order))

    assert [applied.number for _, applied in DECISIONS.scan(harness.tree)] == [1, 2, 3]
    assert {harness.rejection(harness.sign(5, draft.body)).reason for draft in drafts} == {Reason.DUPLICATE}


@pytest.mark.parametrize("heir", [None, 10])
def test_the_admission_of_a_removed_member_cannot_be_replayed(harness: Harness, heir: int | None) -> None:
    admitted = admission(harness, 9)
    harness.block(admitted)
    harness.block(decision(harness, removal(harness, 9, heir)))

    assert harness.rejection(harness.sign(5, admitted.body)).reason is Reason.DUPLICATE


def test_a_nameless_admission_does_not_pay_twice(harness: Harness) -> None:
    admitted = decision(harness, replace(member(harness, 9), name=""), grant(harness, 9, TOKEN))
    harness.block(admitted)

    assert harness.rejection(harness.sign(5, admitted.body)).reason is Reason.DUPLICATE


def test_earlier_signatures_count_against_the_present_votes(harness: Harness) -> None:
    waiting = admission(harness, 10)
    harness.block(admission(harness, 9))
    harness.block(arrival(harness, 9))
    assert harness.rejection(waiting).reason is Reason.NO_QUORUM

    waiting = admission(harness, 10, number=1)
    harness.block(decision(harness, removal(harness, 9, 11), by=[0, 9]))
    assert harness.rejection(waiting).reason is Reason.NO_QUORUM
    harness.block(admission(harness, 10, number=1))


def test_other_decisions_and_namesakes_still_lapse(harness: Harness) -> None:
    waiting = admission(harness, 10)
    lapsing = (
        decision(harness, replace(member(harness, 10), name="SITE9")),
        decision(harness, member(harness, 10), grant(harness, 0, TOKEN)),
        decision(harness, member(harness, 10), removal(harness, 8)),
        admission(harness, 10, number=0),
    )
    harness.block(admission(harness, 9))
    assert {harness.rejection(one).reason for one in lapsing} == {Reason.DUPLICATE}

    harness.block(decision(harness, grant(harness, 0, TOKEN)))
    replace_key(harness, 8)
    assert harness.rejection(waiting).reason is Reason.DUPLICATE


def test_an_upgrade_revives_no_lapsed_admission() -> None:
    harness = chain(members=1, edition=6)
    first, second = (decision(harness, member(harness, new_actor(harness))) for _ in range(2))
    harness.block(first)
    assert harness.rejection(second).reason is Reason.DUPLICATE

    harness.block(harness.sign(0, Upgrade(7, LAST_HEIGHT, approvals(harness, [0], 7))))

    assert harness.rejection(second).reason is Reason.DUPLICATE
