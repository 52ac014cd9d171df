"""CACC's leaders and line of aggregators; quotes are from the protocol's section on consensus."""

from collections import Counter
from itertools import pairwise

import pytest

from bflnode.consensus.chain.block import Validator
from bflnode.consensus.chain.genesis import GenesisError
from bflnode.consensus.chain.quorum import ValidatorSet
from bflnode.consensus.chain.task import LINE_LENGTH, Phase
from bflnode.consensus.chain.terms import BFLN_TERMS
from bflnode.consensus.chain.transaction import Slot
from bflnode.consensus.codec.types import TOKEN, AccountId, Hash
from bflnode.consensus.rounds.cacc_packing_queue import packing_queue
from bflnode.consensus.state.tables import all_tasks, current_queue, current_validators, running_rounds, task_beacon
from bflnode.consensus.validators.leaders import current_leader, draw_aggregators, in_turn, leader
from tests.consensus.harness import Harness, at_phase, opened

ACCOUNTS = tuple(AccountId(bytes([number]) * 32) for number in range(1, 6))
VALIDATORS = ValidatorSet(tuple(Validator(account, 10) for account in ACCOUNTS))
A, B, C, D, E = ACCOUNTS
SLOT = Slot(Hash(bytes(32)), 1, 0)
BEACON = Hash(bytes(32))


def lead(queue: tuple[AccountId, ...], height: int, round_: int, acting: AccountId | None = None) -> AccountId:
    return leader(queue, VALIDATORS, acting, height=height, round_=round_)


def line_of(harness: Harness) -> tuple[AccountId, ...]:
    return tuple(member.account for member in harness.round.line)


def test_even_rounds_go_through_the_queue() -> None:
    """even r takes `q[(h + r/2) mod |q|]`."""
    queue = (C, A, E)
    assert [lead(queue, height, 0) for height in (3, 4, 5, 6)] == [C, A, E, C]
    assert [lead(queue, 3, round_) for round_ in (0, 2, 4, 6)] == [C, A, E, C]


def test_odd_rounds_go_through_all_validators() -> None:
    """odd r takes the next of *all* validators in turn."""
    found = [lead((C,), 5, round_) for round_ in range(1, 21, 2)]
    assert set(found) == set(ACCOUNTS)
    assert all(first != second for first, second in pairwise(found))


def test_empty_queue_takes_the_validators_in_turn() -> None:
    """with an empty queue always the latter."""
    rounds = [lead((), 5, round_) for round_ in range(10)]
    assert rounds == [lead((), height, 0) for height in range(5, 15)]
    assert set(Counter(rounds).values()) <= {1, 2, 3}
    assert set(rounds) == set(ACCOUNTS)


def test_turns_are_in_proportion_to_stake() -> None:
    small = (Validator(AccountId(bytes([9, number]) * 16), 1) for number in range(10))
    validators = ValidatorSet((Validator(A, 60), Validator(B, 30), *small))

    turns = Counter(in_turn(validators, turn) for turn in range(1_000))

    assert abs(turns[A] - 600) <= 5
    assert abs(turns[B] - 300) <= 5


def test_many_validators_of_little_stake_delay_nobody() -> None:
    """Among 200 silent ones with a hundredth of the stake, turns come to the others nearly always."""
    dust = {AccountId(bytes([number]) * 32) for number in range(10, 210)}
    large = (Validator(account, 4_000) for account in ACCOUNTS)
    validators = ValidatorSet((*large, *(Validator(account, 1) for account in dust)))

    silent = [leader((), validators, None, height=height, round_=0) in dust for height in range(1_000)]

    assert sum(silent) <= 20
    lines = [draw_aggregators((), validators, Hash(bytes([number]) * 32), SLOT) for number in range(100)]
    assert all(any(account not in dust for account in line) for line in lines)


def test_queue_of_dead_members_costs_one_round_a_block() -> None:
    """a queue of dead or hostile members costs one time-out per block, not |q|."""
    accounts = [AccountId(bytes([number]) * 32) for number in range(100)]
    validators, dead = ValidatorSet(tuple(Validator(account, 10) for account in accounts)), tuple(accounts[:33])

    def lost_rounds(height: int) -> int:
        leaders = (leader(dead, validators, None, height=height, round_=round_) for round_ in range(2 * len(dead)))
        return next(round_ for round_, account in enumerate(leaders) if account not in dead)

    lost = Counter(map(lost_rounds, range(300)))
    assert max(lost, key=lost.__getitem__) == 1
    assert max(lost) == 3, "a dead one may have the turn of all validators as well"


def test_acting_aggregator_leads_at_round_0_only() -> None:
    """while a round is in AGGREGATE the acting aggregator comes first, at round 0."""
    assert lead((C,), 5, 0, acting=E) == E
    assert lead((C,), 5, 2, acting=E) == C
    assert lead((C,), 5, 1, acting=E) == lead((C,), 5, 1)


def test_queue_member_without_bond_is_passed_over() -> None:
    """`q` = the packing queue (bonded validators only)."""
    stranger = AccountId(bytes(32))
    assert lead((stranger, C), 1, 0) == C
    assert lead((stranger,), 5, 0) == lead((), 5, 0)
    assert lead((C,), 5, 0, acting=stranger) == C


def test_current_leader_is_the_acting_aggregator_during_aggregate() -> None:
    harness = at_phase(Phase.AGGREGATE, edition=1, queue=(2, 3, 1))
    assert current_leader(harness.tree, harness.height + 1, 0) == harness.account(2)
    harness.wait_until_due()
    assert current_leader(harness.tree, harness.height + 1, 0) == harness.account(3)


WITH_TERMS = {"founding_terms": BFLN_TERMS, "deadlines": {"reveal_ms": 60_000, "available_ms": 60_000}}


def test_the_queue_of_a_genesis_task_with_terms_proposes_blocks_if_the_genesis_says_so():
    harness = at_phase(Phase.AGGREGATE, queue=(2, 3), proposes_blocks=True, **WITH_TERMS)
    assert {current_leader(harness.tree, height, 0) for height in range(20)} == {harness.account(2)}
    without_terms = at_phase(Phase.AGGREGATE, queue=(2, 3))
    harness.play_round()
    without_terms.play_round()
    assert harness.queue == without_terms.queue != (2, 3)
    assert {current_leader(harness.tree, height, 0) for height in range(20)} == set(map(harness.account, harness.queue))


def test_any_other_task_with_terms_leaves_blocks_to_all_validators():
    harness = at_phase(Phase.AGGREGATE, queue=(2, 3), **WITH_TERMS)
    assert len({current_leader(harness.tree, height, 0) for height in range(20)}) == 4
    harness.play_round()
    assert harness.queue == (2, 3)


def test_a_founding_queue_proposes_only_even_heights_and_only_while_its_task_runs():
    harness = opened(alternates_proposers=True, **WITH_TERMS)
    harness.play_to(Phase.REVEAL)
    harness.play_to(Phase.AGGREGATE, actors=(0, 1, 2))
    everybody = {validator.account for validator in current_validators(harness.tree).validators}

    def leaders(first):
        return {current_leader(harness.tree, height, 0) for height in range(first, 60, 2)}

    assert (leaders(0), leaders(1)) == ({running_rounds(harness.tree)[0].aggregator}, everybody)
    harness.play_round()
    queue = set(packing_queue(harness.tree, all_tasks(harness.tree)[0]))
    assert queue < everybody
    assert (leaders(0), leaders(1)) == (queue, everybody)
    while running_rounds(harness.tree):
        harness.play_round()
    assert leaders(0) == leaders(1) == everybody


@pytest.mark.parametrize("setup", [{**WITH_TERMS, "edition": 5}, {**WITH_TERMS, "proposes_blocks": True}, {}])
def test_alternating_proposers_need_edition_6_and_a_queue_of_the_tasks_own(setup):
    with pytest.raises(GenesisError, match="alternates_proposers"):
        at_phase(Phase.COMMIT, alternates_proposers=True, **setup)


def test_edition_5_refuses_a_task_with_terms_that_proposes_blocks():
    with pytest.raises(GenesisError, match=r"proposes_blocks.* is not supported by edition 5"):
        at_phase(Phase.COMMIT, edition=5, proposes_blocks=True, **WITH_TERMS)


def test_line_is_the_queue_then_validators_drawn_from_the_beacon() -> None:
    """Next aggregator = head of the queue; if it is empty, validators in an order drawn from the beacon."""
    assert draw_aggregators((D, B, A, C), VALIDATORS, BEACON, SLOT) == (D, B, A)
    drawn = draw_aggregators((), VALIDATORS, BEACON, SLOT)
    assert len(set(drawn)) == LINE_LENGTH
    filled = draw_aggregators((drawn[1],), VALIDATORS, BEACON, SLOT)
    assert filled[0] == drawn[1]
    assert len(set(filled)) == LINE_LENGTH


def test_drawn_line_depends_on_the_beacon() -> None:
    lines = {draw_aggregators((), VALIDATORS, Hash(bytes([number]) * 32), SLOT) for number in range(20)}
    assert len(lines) > 5
    assert {line[0] for line in lines} == set(ACCOUNTS)


def test_a_few_micro_tokens_choose_no_line() -> None:
    """Places are drawn by scale. By the remainder, as in the first edition, each micro-token makes another line."""

    def lines(earlier: tuple[Validator, ...] | None) -> set[tuple[AccountId, ...]]:
        changed = (
            ValidatorSet((Validator(A, 4 * TOKEN + extra), *(Validator(other, 30 * TOKEN) for other in (B, C, D, E))))
            for extra in range(200)
        )
        return {draw_aggregators((), validators, BEACON, SLOT, earlier) for validators in changed}

    assert len(lines(())) == 1
    assert len(lines(None)) > 20


def test_a_few_micro_tokens_choose_no_turn() -> None:
    """Turns go by scale as well: a hundredth of a token more moves hardly one in a thousand."""
    others = tuple(Validator(account, 30 * TOKEN) for account in (B, C, D, E))
    before, after = (ValidatorSet((Validator(A, 4 * TOKEN + extra), *others)) for extra in (0, TOKEN // 100))
    assert sum(in_turn(before, turn) != in_turn(after, turn) for turn in range(10_000)) <= 10


def test_the_next_line_is_drawn_by_stakes_of_before_the_beacon_was_known() -> None:
    """Whoever is still a validator counts with its stake at the OPEN before; newcomers are drawn after them."""
    harness = opened(actors=5, stakes=(10, 10, 10, 10))
    stakes = current_validators(harness.tree)
    harness.block(harness.bond(4, 1_000), harness.bond(3, 1_000))
    while harness.slot.attempt == 0:
        harness.wait_until_due()
    queue, beacon = packing_queue(harness.tree, harness.task), task_beacon(harness.tree, harness.task)
    assert line_of(harness) == draw_aggregators(queue, stakes, beacon, harness.slot, stakes.validators)
    left = ValidatorSet((Validator(A, 10), Validator(E, 10_000)))
    assert draw_aggregators((), left, BEACON, SLOT, VALIDATORS.validators[:3]) == (A, E)


def test_line_is_as_long_as_there_are_validators() -> None:
    alone = ValidatorSet((Validator(A, 1),))
    assert draw_aggregators((), alone, BEACON, SLOT) == (A,)


def test_line_of_the_running_round_is_the_recorded_one() -> None:
    harness = opened(edition=1, queue=(2, 3, 1))
    expected = tuple(harness.account(actor) for actor in (2, 3, 1))
    assert line_of(harness) == expected
    harness.play_to(Phase.AGGREGATE)
    harness.wait_until_due()
    assert line_of(harness) == expected
    assert current_queue(harness.tree)[:2] == expected[1:]
