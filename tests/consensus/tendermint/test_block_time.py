"""Which time blocks have while clocks are right, wrong, and corrected."""

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from bflnode.consensus.chain.genesis import default_parameters
from bflnode.consensus.tendermint.block_time import BlockClock

PARAMETERS = default_parameters()
TOLERANCE_MS, HEARTBEAT_MS = PARAMETERS.clock_tolerance_ms, PARAMETERS.heartbeat_ms
NOON_MS, HOUR_MS = 1_800_000_000_000, 3_600_000


def moment(*, ahead_ms: int = 0, passed_ms: int = 0, off_ms: int = 0) -> BlockClock:
    """At noon, with a parent that was decided some time ago, when it was ahead of the right time by so much.

    `off_ms`: how far the own clock is ahead.
    """
    parent_ms = NOON_MS - passed_ms + ahead_ms
    return BlockClock(PARAMETERS, NOON_MS + off_ms, parent_ms, parent_ms, passed_ms)


def following(now: BlockClock, time_ms: int, passed_ms: int) -> BlockClock:
    """Some time after a block with that time was decided."""
    return BlockClock(PARAMETERS, now.clock_ms + passed_ms, time_ms, now.chain_after_ms(time_ms), passed_ms)


def test_a_block_has_the_time_of_its_leaders_clock() -> None:
    assert moment(ahead_ms=-100, passed_ms=600).proposed_ms() == NOON_MS


@pytest.mark.parametrize("direction", [-1, 1])
def test_a_time_within_the_tolerance_is_accepted_and_none_beyond(direction: int) -> None:
    now = moment(passed_ms=60_000)
    assert now.accepts(NOON_MS + direction * TOLERANCE_MS, 0)
    assert not now.accepts(NOON_MS + direction * (TOLERANCE_MS + 1), 0)


def test_blocks_may_be_older_in_later_rounds_but_not_further_ahead() -> None:
    now = moment(passed_ms=HOUR_MS)
    oldest = [next(age for age in (5, 10, 20, 40) if not now.accepts(NOON_MS - age * 1_000 - 1, r)) for r in range(4)]
    assert oldest == [5, 10, 20, 40]
    assert not any(now.accepts(NOON_MS + TOLERANCE_MS + 1, round_) for round_ in (0, 1, 10, 1_000_000))


@pytest.mark.parametrize("off_ms", [-HOUR_MS, HOUR_MS])
def test_whose_clock_is_wrong_accepts_the_others_times(off_ms: int) -> None:
    """The first block that it gets sets the chain's clock right, by which it also leads later rounds."""
    now = BlockClock.at_start(PARAMETERS, NOON_MS + off_ms, NOON_MS)
    for time_ms in range(NOON_MS + 400, NOON_MS + 60_000, 400):
        now = following(now, time_ms, 400)
        assert now.accepts(time_ms + 400, 0)
    right = replace(now, clock_ms=now.parent_ms + 400, chain_then_ms=now.parent_ms)
    assert right.accepts(now.proposed_ms(1), 1)


def test_after_all_clocks_are_set_back_the_chain_goes_on_at_half_speed_until_they_have_caught_up() -> None:
    """Corrected by an hour: two hours later clocks and chain agree."""
    now = moment(ahead_ms=HOUR_MS)
    for _ in range(2 * HOUR_MS // 400):
        now = following(now, now.proposed_ms(), 400)
        assert now.accepts(now.proposed_ms(), 0)
    assert abs(now.parent_ms - now.clock_ms) <= 400


def test_who_has_just_started_accepts_a_time_in_a_later_round_although_clocks_were_set_back() -> None:
    """It doesn't know how long ago the parent was decided."""
    newcomer = moment(ahead_ms=HOUR_MS)
    leader = replace(newcomer, passed_ms=60_000)
    assert [newcomer.accepts(leader.proposed_ms(round_), round_) for round_ in (0, 8)] == [False, True]


@given(
    st.lists(st.tuples(st.integers(1, 100_000), st.booleans()), max_size=50),
    st.integers(-HOUR_MS, HOUR_MS),
    st.sampled_from([-1, 1]),
)
def test_hostile_leaders_gain_the_tolerance_once(pauses: list[tuple[int, bool]], ahead_ms: int, direction: int) -> None:
    """They write the latest time that is accepted, or the earliest, one after the other, also if nodes restart."""
    now = moment(ahead_ms=ahead_ms)
    for passed_ms, has_restarted in pauses:
        furthest_ms = TOLERANCE_MS + max(0, direction * (now.chain_ms - now.clock_ms))
        time_ms = now.clock_ms + direction * furthest_ms
        assert now.accepts(time_ms, 0)
        assert not now.accepts(time_ms + direction, 0)
        assert furthest_ms <= TOLERANCE_MS + max(0, direction * ahead_ms)
        now = following(now, time_ms, passed_ms)
        if has_restarted:
            now = BlockClock.at_start(PARAMETERS, now.clock_ms, now.parent_ms)


@pytest.mark.parametrize("off_ms", [-HOUR_MS, 0, HOUR_MS])
def test_the_heartbeat_comes_when_its_time_has_passed_whatever_the_clock_shows(off_ms: int) -> None:
    waits_ms = [moment(passed_ms=passed_ms, off_ms=off_ms).work_in_ms(None) for passed_ms in (0, 10_000, HEARTBEAT_MS)]
    assert waits_ms == [HEARTBEAT_MS, HEARTBEAT_MS - 10_000, 0]


def test_a_clock_that_is_ahead_makes_no_deadline_due_before_its_time() -> None:
    """Else it would have one block made after the other until the deadline has come."""
    waits_ms = [
        moment(passed_ms=10_000, off_ms=off_ms).work_in_ms(NOON_MS + wait_ms)
        for off_ms in (0, HOUR_MS)
        for wait_ms in (20_000, 0)
    ]
    assert waits_ms == [20_000, 0, 20_000 - PARAMETERS.vote_timeout_ms, -PARAMETERS.vote_timeout_ms]


def test_a_deadline_comes_although_the_clock_was_set_back() -> None:
    """By the time that the next block will have: half of what passes."""
    waits_ms = []
    for passed_ms in (0, 20_000):
        now = moment(ahead_ms=HOUR_MS, passed_ms=passed_ms)
        waits_ms.append(now.work_in_ms(now.parent_ms + 10_000))
    assert waits_ms == [9_999, 0]
