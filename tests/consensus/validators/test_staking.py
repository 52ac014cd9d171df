"""Stake, jail, slashing and the validator set, each rule on a real chain; quotes are from the protocol."""

from dataclasses import replace
from typing import Any

import pytest

from bflnode.consensus.chain.task import Phase
from bflnode.consensus.chain.transaction import Evidence
from bflnode.consensus.codec.rejection import Premature, Reason, Rejection
from bflnode.consensus.codec.types import TOKEN
from bflnode.consensus.ledger import genesis_state, validate_block
from bflnode.consensus.state.supply import money
from bflnode.consensus.state.tables import (
    ADMISSION_POOL,
    MAX_UNBONDING,
    NEXT_RELEASE,
    OFFENCES,
    STAKES,
    OffenceKind,
    Stake,
    Unbonding,
    current_attendance,
    current_queue,
    current_validators,
    stake_of,
)
from bflnode.consensus.state.workspace import EventKind, Workspace
from bflnode.consensus.validators import staking
from bflnode.consensus.validators.staking import ValidatorStatus, validator_status
from tests.consensus.harness import Harness, at_phase
from tests.consensus.setups import OUTSIDER, PARAMETERS, START_MS, make_keys, make_setup

UNBONDING_MS, JAIL_MS = PARAMETERS.unbonding_ms, PARAMETERS.jail_ms
BLOCK_MS = 2_000
"""Between blocks of a chain that isn't busy: six of them are longer than `JAIL_MS`."""

POOL = 100 * TOKEN


def pool(harness: Harness) -> int:
    record = ADMISSION_POOL.get(harness.tree)
    assert record is not None
    return record.amount


def kinds(harness: Harness) -> list[EventKind]:
    return [event.kind for event in harness.events]


def chain(**changes: Any) -> Harness:
    """A network without a task."""
    return Harness(specifications=(), **changes)


# BOND


def test_bonded_tokens_leave_the_free_balance_and_vote_from_the_next_height_on() -> None:
    harness = chain(actors=5, stakes=(10, 10, 10, 10))
    assert validator_status(harness.tree, harness.account(4)) is ValidatorStatus.NONE
    before = current_validators(harness.tree).hash
    harness.block(harness.bond(4, 30, fee=2))
    assert (harness.balance(4), harness.stake(4)) == (968, Stake(30, (), None, False))
    assert harness.header is not None
    assert harness.header.validators_hash == before
    assert harness.header.next_validators_hash == current_validators(harness.tree).hash != before
    assert current_validators(harness.tree).stake_of(harness.account(4)) == 30
    assert validator_status(harness.tree, harness.account(4)) is ValidatorStatus.ACTIVE
    harness.wait(100)
    assert len(harness.last_commit.signatures) == 5


def test_bond_adds_to_a_stake() -> None:
    harness = chain()
    harness.block(harness.bond(0, 5), harness.bond(0, 7, nonce=1))
    assert harness.stake(0).bonded == 22
    assert current_validators(harness.tree).total == 52


def test_more_than_the_free_balance_cannot_be_bonded() -> None:
    harness = chain()
    assert harness.refusal(harness.bond(0, 1_001)) == (Rejection, Reason.INSUFFICIENT_FUNDS)
    assert harness.refusal(harness.bond(0, 1_000, fee=1)) == (Rejection, Reason.INSUFFICIENT_FUNDS)
    assert harness.refusal(harness.sign(OUTSIDER, harness.bond(0, 1).body)) == (Rejection, Reason.UNKNOWN_ACCOUNT)
    harness.block(harness.bond(0, 1_000))
    assert harness.balance(0) == 0


def test_stake_transactions_use_up_nonces_and_expire() -> None:
    harness = chain()
    assert harness.refusal(harness.bond(0, 1, nonce=1)) == (Premature, Reason.WRONG_NONCE)
    assert harness.refusal(harness.unbond(0, 1, valid_until_ms=1)) == (Rejection, Reason.EXPIRED)
    harness.block(harness.bond(0, 1), harness.unbond(0, 1, nonce=1))
    assert harness.nonce(0) == 2


def test_who_has_less_than_the_minimum_does_not_vote() -> None:
    harness = chain(actors=5, stakes=(10, 10, 10, 10), parameters={"minimum_stake": 10})
    harness.block(harness.bond(4, 9))
    assert validator_status(harness.tree, harness.account(4)) is ValidatorStatus.WAITING
    assert harness.voting == (0, 1, 2, 3)
    harness.block(harness.bond(4, 1))
    assert harness.voting == (0, 1, 2, 3, 4)


def test_at_most_so_many_with_the_largest_stakes_vote(monkeypatch: pytest.MonkeyPatch) -> None:
    """at most MAX_VALIDATORS, by stake then key."""
    monkeypatch.setattr(staking, "MAX_VALIDATORS", 3)
    harness = chain(actors=6, stakes=(10, 10, 10), queue=(1, 2))
    harness.block(harness.bond(4, 11), harness.bond(5, 10))
    assert harness.voting == (0, 1, 4), "of equal stakes the lower key"
    assert current_queue(harness.tree) == (harness.account(1),), "who is no validator any more leaves the queue"
    assert validator_status(harness.tree, harness.account(2)) is ValidatorStatus.WAITING
    harness.block(harness.unbond(4, 11))
    assert harness.voting == (0, 1, 2), "the next one takes the place"


# UNBOND


def test_unbonded_tokens_are_free_after_the_unbonding_time() -> None:
    harness = chain()
    harness.block(harness.unbond(0, 4))
    release_ms = harness.now_ms + UNBONDING_MS
    assert harness.stake(0) == Stake(6, (Unbonding(4, release_ms),), None, False)
    assert (harness.balance(0), current_validators(harness.tree).total) == (1_000, 36)
    harness.wait(UNBONDING_MS - 1)
    assert harness.balance(0) == 1_000
    harness.wait(1)
    assert (harness.balance(0), harness.stake(0)) == (1_004, Stake(6, (), None, False))
    assert NEXT_RELEASE.get(harness.tree) is None


def test_several_amounts_are_freed_each_at_its_time() -> None:
    harness = chain()
    harness.block(harness.unbond(0, 1), harness.unbond(1, 2))
    harness.block(harness.unbond(0, 3), after_ms=1_000)
    harness.wait(UNBONDING_MS - 1_000)
    assert (harness.balance(0), harness.balance(1)) == (1_001, 1_002)
    assert [entry.amount for entry in harness.stake(0).unbonding] == [3]
    harness.wait(1_000)
    assert harness.balance(0) == 1_004


def test_unbonding_everything_leaves_the_set_and_in_the_end_no_record() -> None:
    harness = chain(queue=(2, 0))
    harness.block(harness.unbond(0, 10))
    assert harness.voting == (1, 2, 3)
    assert current_queue(harness.tree) == (harness.account(2),)
    assert validator_status(harness.tree, harness.account(0)) is ValidatorStatus.WAITING
    harness.wait(UNBONDING_MS)
    assert (harness.balance(0), STAKES.get(harness.tree, harness.account(0))) == (1_010, None)


def test_more_than_the_stake_cannot_be_unbonded() -> None:
    harness = chain(actors=5, stakes=(10, 10, 10, 10))
    assert harness.refusal(harness.unbond(0, 11)) == (Rejection, Reason.INSUFFICIENT_STAKE)
    assert harness.refusal(harness.unbond(4, 1)) == (Rejection, Reason.INSUFFICIENT_STAKE)


def test_tiny_unbonding_amounts_do_not_block_the_rest() -> None:
    harness = chain(stakes=(100, 10, 10, 10))
    harness.block(*(harness.unbond(0, 1, nonce=nonce) for nonce in range(MAX_UNBONDING)))
    harness.block(harness.unbond(0, 84))
    assert harness.stake(0).unbonding[MAX_UNBONDING - 1 :] == (Unbonding(85, harness.now_ms + UNBONDING_MS),)


def test_so_many_amounts_unbond_at_once_before_edition_4() -> None:
    harness = chain(stakes=(100, 10, 10, 10), edition=3)
    harness.block(*(harness.unbond(0, 1, nonce=nonce) for nonce in range(MAX_UNBONDING)))
    assert harness.refusal(harness.unbond(0, 1)) == (Rejection, Reason.LIMIT)
    harness.wait(UNBONDING_MS)
    harness.block(harness.unbond(0, 1))


def test_the_last_validator_stays() -> None:
    """A change that would leave no validators is refused."""
    harness = chain(stakes=(10, 10), parameters={"minimum_stake": 5})
    harness.block(harness.unbond(0, 6))
    assert harness.refusal(harness.unbond(1, 6)) == (Rejection, Reason.LAST_VALIDATOR)
    harness.block(harness.unbond(1, 5))
    assert harness.voting == (1,)
    both = chain(stakes=(10, 10))
    taken = both.offer(both.unbond(0, 10), both.unbond(1, 10))
    assert [transaction.sender for transaction in taken] == [both.account(0)], "in one block neither"


# Who is away, and who may leave


def with_one_off(**changes: Any) -> Harness:
    """Four validators, of which the last one has just gone."""
    harness = chain(**changes)
    harness.absent = frozenset({3})
    harness.wait(100)
    harness.wait(100)
    return harness


def test_nobody_leaves_while_the_others_that_vote_are_no_quorum() -> None:
    """One of four is off: if another one left there would never be a block again."""
    harness = with_one_off()
    refusal = harness.rejection(harness.unbond(0, 10))
    assert (type(refusal), refusal.reason) == (Premature, Reason.VALIDATORS_AWAY)
    assert harness.account(3).hex()[:12] in str(refusal)
    assert "wait until they vote or are jailed" in str(refusal)
    harness.absent = frozenset()
    harness.wait(100)
    harness.block(harness.unbond(0, 10))
    assert harness.voting == (1, 2, 3)


def test_in_the_first_edition_a_leaving_may_stop_the_chain() -> None:
    harness = with_one_off(edition=1)
    harness.block(harness.unbond(0, 10))
    validators = current_validators(harness.tree)
    assert not validators.is_quorum(validators.weight_of(harness.account(actor) for actor in (1, 2)))


def test_as_much_may_go_as_those_that_vote_can_spare() -> None:
    harness = with_one_off(stakes=(100, 100, 100, 100), parameters={"minimum_stake": 5})
    assert harness.refusal(harness.unbond(0, 96)) == (Premature, Reason.VALIDATORS_AWAY), (
        "it would take all votes along"
    )
    harness.block(harness.unbond(0, 95))
    validators = current_validators(harness.tree)
    present = validators.weight_of(harness.account(actor) for actor in range(3))
    assert validators.is_quorum(present)
    assert harness.refusal(harness.unbond(1, 5)) == (Premature, Reason.VALIDATORS_AWAY)


def test_who_is_away_itself_may_leave() -> None:
    harness = with_one_off()
    harness.block(harness.unbond(3, 10))
    assert harness.voting == (0, 1, 2)


def test_who_was_late_once_keeps_others_from_leaving_for_one_block() -> None:
    harness = with_one_off()
    leaving = harness.unbond(0, 10)
    harness.absent = frozenset()
    assert harness.offer(leaving) == ()
    assert harness.offer(leaving) == (leaving,)


def test_nobody_leaves_in_reliance_on_a_newcomer_that_has_not_voted() -> None:
    harness = chain(actors=4, stakes=(10, 10, 10))
    harness.wait(100)
    harness.absent = frozenset({3})
    joining = harness.bond(3, 10)
    assert harness.offer(joining, harness.unbond(0, 10)) == (joining,)
    assert harness.offer(harness.unbond(0, 10)) == ()
    assert harness.refusal(harness.unbond(0, 10)) == (Premature, Reason.VALIDATORS_AWAY)
    harness.absent = frozenset()
    harness.wait(100)
    harness.block(harness.unbond(0, 10))
    assert harness.voting == (1, 2, 3)


def test_a_jailing_leaves_a_quorum_and_lets_others_leave() -> None:
    """Only who is in no commit is jailed, so what those in commits hold grows by it."""
    harness = with_one_off(edition=4, parameters={"attendance_window": 10, "missed_to_jail": 8})
    for _ in range(8):
        harness.wait(BLOCK_MS)
    assert harness.voting == (0, 1, 2)
    harness.block(harness.unbond(0, 10))
    assert harness.voting == (1, 2)


def test_a_proposer_that_leaves_votes_out_shields_no_offender() -> None:
    """Whoever leads says who was there: punishments don't depend on it, even if the rest is no quorum."""
    harness = with_one_off()
    harness.block(harness.evidence(1, 0))
    assert harness.voting == (1, 2, 3)


# EVIDENCE


def test_evidence_takes_half_of_everything_and_the_vote() -> None:
    """Slash half the bond, tombstone, drop from the queue."""
    harness = chain(stakes=(101, 10, 10, 10), queue=(0, 1))
    harness.block(harness.unbond(0, 31))
    harness.block(harness.evidence(2, 0))
    release_ms = harness.stake(0).unbonding[0].release_ms
    assert harness.stake(0) == Stake(35, (Unbonding(15, release_ms),), None, True)
    assert pool(harness) == POOL + 51
    assert harness.voting == (1, 2, 3)
    assert current_queue(harness.tree) == (harness.account(1),)
    assert validator_status(harness.tree, harness.account(0)) is ValidatorStatus.TOMBSTONED
    [(key, offence)] = OFFENCES.scan(harness.tree)
    assert key == harness.account(0) + harness.height.to_bytes(8, "big") + bytes([OffenceKind.DOUBLE_SIGN])
    assert (offence.slashed, offence.time_ms) == (51, harness.now_ms)
    assert offence.transaction == harness.blocks[-1].transactions[0].id
    assert kinds(harness)[-2:] == [EventKind.SLASHED, EventKind.TOMBSTONED]


def test_one_account_is_punished_once_for_ever() -> None:
    harness = chain()
    first, second = harness.evidence(1, 0), harness.evidence(2, 0, height=9)
    assert harness.offer(first, second, first) == (first,)
    assert harness.refusal(second) == (Rejection, Reason.TOMBSTONED)
    assert harness.stake(0).bonded == 5


def test_anybody_may_send_evidence_and_nobody_gains() -> None:
    """anyone may send it (no nonce, no fee)."""
    harness = chain()
    harness.block(harness.evidence(OUTSIDER, 0))
    assert harness.stake(0).is_tombstoned
    assert money(harness.tree)["free"] == 4_000


def test_evidence_that_proves_nothing_is_refused() -> None:
    harness = Harness()
    evidence = harness.evidence(1, 0).body
    assert isinstance(evidence, Evidence)
    forged = replace(evidence, offender=harness.account(2))
    assert harness.refusal(harness.sign(1, forged)) == (Rejection, Reason.BAD_SIGNATURE)
    same = replace(evidence, second=evidence.first)
    assert harness.refusal(harness.sign(1, same)) == (Rejection, Reason.WRONG_EVIDENCE)


def test_a_tombstone_is_for_ever_and_what_is_left_can_be_taken_out() -> None:
    harness = chain()
    harness.block(harness.evidence(1, 0))
    assert harness.refusal(harness.bond(0, 1)) == (Rejection, Reason.TOMBSTONED)
    assert harness.refusal(harness.unjail(0)) == (Rejection, Reason.TOMBSTONED)
    harness.block(harness.unbond(0, 5))
    harness.wait(UNBONDING_MS)
    assert (harness.balance(0), harness.stake(0)) == (1_005, Stake(0, (), None, True))
    assert harness.refusal(harness.bond(0, 10)) == (Rejection, Reason.TOMBSTONED)


def test_old_evidence_counts_while_something_can_be_taken() -> None:
    in_time, too_late = chain(), chain()
    for harness in (in_time, too_late):
        harness.block(harness.unbond(0, 10))
    in_time.block(in_time.evidence(1, 0), after_ms=UNBONDING_MS - 1)
    assert in_time.stake(0).total == 5
    too_late.wait(UNBONDING_MS)
    assert too_late.refusal(too_late.evidence(1, 0)) == (Rejection, Reason.INSUFFICIENT_STAKE)


def test_tokens_due_in_the_block_of_the_evidence_are_free_already() -> None:
    """What its header time makes due comes first in a block."""
    harness = chain()
    harness.block(harness.unbond(0, 4))
    harness.block(harness.evidence(1, 0), after_ms=UNBONDING_MS)
    assert (harness.balance(0), harness.stake(0).bonded) == (1_004, 3)


def test_who_never_had_a_stake_cannot_be_punished() -> None:
    harness = chain(actors=5, stakes=(10, 10, 10, 10))
    assert harness.refusal(harness.evidence(1, 4)) == (Rejection, Reason.INSUFFICIENT_STAKE)


def test_evidence_against_the_last_validator_waits_for_another() -> None:
    harness = chain(stakes=(10,))
    accusation = harness.evidence(1, 0)
    assert harness.refusal(accusation) == (Premature, Reason.LAST_VALIDATOR)
    harness.block(harness.bond(1, 10), accusation)
    assert harness.voting == (1,)


def test_of_two_offenders_in_a_block_one_stays_where_nobody_else_is() -> None:
    harness = chain(stakes=(10, 10))
    assert len(harness.offer(harness.evidence(2, 0), harness.evidence(2, 1))) == 1
    assert harness.voting == (1,)


# Jail


def with_absent(absent: int, blocks: int, after_ms: int = BLOCK_MS, **changes: Any) -> Harness:
    """A chain with some blocks that miss one actor in their commits; 8 of 10 are too many, in more than `JAIL_MS`.

    By default it has edition 4, the last one that jails one of four validators.
    """
    harness = chain(parameters={"attendance_window": 10, "missed_to_jail": 8}, **{"edition": 4, **changes})
    harness.absent = frozenset({absent})
    for _ in range(blocks + 1):
        harness.wait(after_ms)
    return harness


def test_who_misses_too_many_commits_is_jailed_and_leaves_the_queue() -> None:
    """Jail who misses >= 95 of the last 100 commits: out of the set from the next height, leaves the queue."""
    harness = with_absent(1, 7, queue=(1, 2, 3))
    assert harness.voting == (0, 1, 2, 3)
    assert [member.count for member in current_attendance(harness.tree).members] == [0, 7, 0, 0]
    harness.wait(BLOCK_MS)
    assert harness.voting == (0, 2, 3)
    assert harness.stake(1) == Stake(10, (), harness.now_ms + JAIL_MS, False), "it costs no stake"
    assert current_queue(harness.tree) == (harness.account(2), harness.account(3))
    assert validator_status(harness.tree, harness.account(1)) is ValidatorStatus.JAILED
    assert kinds(harness) == [EventKind.JAILED]
    harness.wait(BLOCK_MS)
    assert [member.account for member in current_attendance(harness.tree).members] == [
        harness.account(actor) for actor in (0, 2, 3)
    ]


@pytest.mark.parametrize(("edition", "is_jailed"), [(1, True), (2, False)])
def test_who_restarts_on_a_busy_chain_is_not_jailed(edition: int, is_jailed: bool) -> None:
    """Free transfers make a hundred blocks in seconds: only who is away for `jail_ms` as well is never there."""
    harness = with_absent(1, 20, after_ms=100, edition=edition)
    assert (1 not in harness.voting) == is_jailed
    harness.wait(START_MS + JAIL_MS - harness.now_ms - 1)
    assert (1 not in harness.voting) == is_jailed
    harness.wait(1)
    assert 1 not in harness.voting


@pytest.mark.parametrize(("edition", "is_jailed"), [(1, True), (2, False)])
def test_who_is_in_a_commit_now_and_then_is_not_jailed(edition: int, is_jailed: bool) -> None:
    """A distant validator's precommits come after the next proposal, or hostile proposers leave them out."""
    harness = chain(edition=edition, parameters={"attendance_window": 10, "missed_to_jail": 8})
    for height in range(50):
        harness.absent = frozenset({1}) if height % 10 else frozenset()
        harness.wait(JAIL_MS // 10)
    assert (1 not in harness.voting) == is_jailed


@pytest.mark.parametrize(
    ("stakes", "absent", "jailed"),
    [
        ((10,) * 4, 1, 0),
        ((10,) * 5, 1, 1),
        ((10,) * 6, 1, 1),
        ((10,) * 7, 1, 0),
        ((10,) * 7, 2, 2),
        ((10,) * 8, 2, 1),
        ((20, 10, 10, 10, 10, 10), 1, 0),
        ((10, 10, 10, 10, 10, 24), 1, 1),
        ((45, 10, 10, 10), 1, 1),
    ],
)
def test_absent_validators_are_jailed_only_if_the_chain_then_tolerates_another_outage(stakes, absent, jailed) -> None:
    harness = chain(actors=len(stakes), stakes=stakes, parameters={"attendance_window": 10, "missed_to_jail": 8})
    harness.absent = frozenset(range(len(stakes))[-absent:])
    for _ in range(14):
        harness.wait(BLOCK_MS)
    assert len(harness.voting) == len(stakes) - jailed


def test_a_jump_of_the_clock_jails_nobody() -> None:
    """A block after a halt counts as at most `max_step_ms` away."""
    harness = chain(edition=4, parameters={"attendance_window": 10, "missed_to_jail": 1, "max_step_ms": JAIL_MS // 2})
    harness.absent = frozenset({1})
    harness.wait(100)
    harness.wait(100 * JAIL_MS)
    assert (harness.voting, current_attendance(harness.tree).members[1].away_ms) == ((0, 1, 2, 3), JAIL_MS // 2)
    harness.wait(100 * JAIL_MS)
    assert harness.voting == (0, 2, 3)


def test_misses_of_more_than_the_window_ago_do_not_count() -> None:
    harness = with_absent(1, 6)
    harness.absent = frozenset()
    for _ in range(4):
        harness.wait(BLOCK_MS)
    assert current_attendance(harness.tree).members[1].count == 7
    harness.absent = frozenset({1})
    for _ in range(7):
        harness.wait(BLOCK_MS)
    assert harness.voting == (0, 1, 2, 3), "it missed 13 in all"
    assert current_attendance(harness.tree).members[1].count == 6
    assert len(current_attendance(harness.tree).recorders) == 10


def test_unjail_puts_back_after_its_time() -> None:
    """UNJAIL after `jail_ms` header time puts it back."""
    harness = with_absent(1, 8)
    assert harness.refusal(harness.unjail(1)) == (Premature, Reason.JAILED)
    assert harness.refusal(harness.unjail(0)) == (Rejection, Reason.NOT_JAILED)
    harness.wait(JAIL_MS - 1)
    assert harness.refusal(harness.unjail(1)) == (Premature, Reason.JAILED)
    harness.absent = frozenset()
    harness.block(harness.unjail(1), after_ms=1)
    assert harness.voting == (0, 1, 2, 3)
    assert kinds(harness)[-1] is EventKind.UNJAILED
    harness.wait(100)
    assert current_attendance(harness.tree).members[1].count == 0, "it begins anew"


def test_bonding_and_unbonding_do_not_end_jail() -> None:
    harness = with_absent(1, 8)
    harness.block(harness.unbond(1, 10), harness.bond(1, 20, nonce=1))
    assert harness.stake(1).jailed_until_ms is not None
    assert harness.voting == (0, 2, 3)


def test_a_jailed_account_can_be_tombstoned() -> None:
    harness = with_absent(1, 8)
    harness.block(harness.evidence(0, 1))
    assert (harness.stake(1).bonded, harness.stake(1).is_tombstoned) == (5, True)


def test_a_jailing_that_would_leave_no_validator_is_left_out() -> None:
    """Of two that were never there one stays. No real commit is empty, so the rule is called by itself."""
    harness = chain(edition=4, stakes=(10, 10), parameters={"attendance_window": 2, "missed_to_jail": 1})
    harness.wait(100)
    work = Workspace(harness.genesis, harness.context(JAIL_MS), harness.tree)
    staking.begin_block(work, replace(harness.last_commit, signatures=()))
    assert current_validators(work.view).accounts == (harness.account(1),)
    assert stake_of(work.view, harness.account(1)).jailed_until_ms is None


def test_few_proposers_cannot_jail_anybody() -> None:
    """Jail needs the word of proposers that can't all be hostile, who could leave one out: of more than a third."""
    harness = with_absent(1, 20, stakes=(10, 10, 10, 10), queue=(0,))
    assert current_attendance(harness.tree).members[1].count == 10
    assert harness.voting == (0, 1, 2, 3), "all blocks are of one proposer with a quarter of the stake"
    heavier = with_absent(1, 8, stakes=(20, 10, 10, 10), queue=(0,))
    assert heavier.voting == (0, 2, 3), "a third and more holds somebody honest"


def test_only_who_recorded_the_misses_is_a_witness() -> None:
    """The others' blocks say that it was there."""
    harness = chain(edition=4, parameters={"attendance_window": 10, "missed_to_jail": 5}, queue=(0, 2))
    harness.wait(BLOCK_MS)
    for _ in range(20):
        leader = harness.actor(harness.context().proposer)
        voters = [actor for actor in range(4) if actor != 1 or leader != 0]
        harness.last_commit = harness.sign_commit(harness.blocks[-1], voters)
        harness.wait(BLOCK_MS)
    assert current_attendance(harness.tree).members[1].count == 5
    assert harness.voting == (0, 1, 2, 3)


def test_whoever_unbonds_in_a_learning_round_keeps_its_duties_in_it() -> None:
    """the snapshot stays."""
    harness = at_phase(Phase.AVAILABLE, queue=(2, 3, 1))
    harness.block(harness.unbond(0, 10), harness.unbond(3, 10))
    assert harness.voting == (1, 2)
    harness.play_to(Phase.ATTEST)
    harness.block(*(harness.attest(actor) for actor in range(4)))
    assert {vote.account for vote in harness.settled(1).attestations} == {harness.account(actor) for actor in range(4)}
    assert {validator.account for validator in harness.round.committee} == {harness.account(1), harness.account(2)}


# The state


def test_genesis_stakes_are_those_of_its_validators() -> None:
    harness = Harness(actors=5, stakes=(10, 20, 30, 40))
    assert [harness.stake(actor).bonded for actor in range(5)] == [10, 20, 30, 40, 0]
    assert money(harness.tree) == {
        "free": 5_000,
        "bonded": 100,
        "unbonding": 0,
        "pool": POOL,
        "escrow": 60 * TOKEN,
    }


def test_a_header_that_names_other_next_validators_is_refused() -> None:
    harness = Harness()
    block, _ = harness.build(harness.context(), [harness.unbond(0, 10)])
    header = replace(block.header, next_validators_hash=block.header.validators_hash)
    with pytest.raises(Rejection) as caught:
        validate_block(harness.genesis, harness.tree, harness.header, replace(block, header=header))
    assert caught.value.reason is Reason.WRONG_ROOT


def test_the_same_history_gives_the_same_state_again() -> None:
    harness = with_absent(1, 8)
    harness.block(harness.bond(0, 7), harness.unbond(3, 2), harness.evidence(0, 2))
    harness.wait(UNBONDING_MS)
    harness.block(harness.unjail(1))
    assert harness.replayed().root == harness.tree.root


def test_validators_below_the_minimum_make_no_genesis() -> None:
    setup = make_setup(parameters={"minimum_stake": 11})
    with pytest.raises(ValueError, match=r"genesis\.validators\[0\]\.stake: 10 is below parameters\.minimum_stake, 11"):
        genesis_state(setup.genesis(make_keys(4)))


def test_more_misses_than_the_window_has_make_no_genesis() -> None:
    setup = make_setup(parameters={"missed_to_jail": 101})
    with pytest.raises(ValueError, match=r"genesis\.parameters\.missed_to_jail: 101 is above attendance_window, 100"):
        genesis_state(setup.genesis(make_keys(4)))


def test_eligible_is_who_has_enough_and_no_blot() -> None:
    stake = Stake(10, (), None, False)
    parameters = replace(PARAMETERS, minimum_stake=10)
    assert staking.is_eligible(stake, parameters)
    blots = (replace(stake, bonded=9), replace(stake, jailed_until_ms=0), replace(stake, is_tombstoned=True))
    assert not any(staking.is_eligible(blot, parameters) for blot in blots)
