"""Slow, quick, dead and boastful clients: how long COMMIT and REVEAL wait for whom."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

import pytest

from bflnode.consensus.chain.genesis import default_deadlines, default_parameters
from bflnode.consensus.chain.specification import ProbeMode
from bflnode.consensus.chain.task import Exclusion, Phase, TaskStatus
from bflnode.consensus.chain.transaction import MAX_SAMPLES
from bflnode.consensus.codec.types import TOKEN
from tests.consensus.harness import Harness
from tests.consensus.setups import SPECIFICATION, Setup

GRACE_MS = default_parameters().clock_tolerance_ms + default_parameters().propose_timeout_ms

BLOCK_MS = 2_000


def network(clients: int, samples: Mapping[int, int] | None = None, **changes: Any) -> Harness:
    """A network with the defaults of a real one, whose first learning round has opened."""
    fields = {"clients_start": clients, "clients_max": 20, "rounds": 50, "deadlines": default_deadlines(), **changes}
    task = replace(SPECIFICATION, **fields)
    harness = Harness(
        Setup(actors=clients, stakes=(10 * TOKEN,) * 4, specifications=(task,), parameters=default_parameters())
    )
    harness.register_all([(samples or {}).get(actor, 5_000) for actor in range(clients)])
    return harness


def learn(harness: Harness, seconds: Sequence[float], rounds: int) -> None:
    """Play learning rounds in which each client commits so long after OPEN; None never does."""
    end = harness.task.round + rounds
    while harness.task.status is TaskStatus.RUNNING and harness.task.round < end:
        current = harness.round
        if current.phase is not Phase.COMMIT:
            harness.step([actor for actor, needed in enumerate(seconds) if needed < 10**6], after_ms=BLOCK_MS)
            continue
        trained_s = (harness.now_ms + BLOCK_MS - current.opened_header_ms) / 1000
        ready = (actor for actor in range(len(seconds)) if seconds[actor] <= trained_s)
        harness.offer(*map(harness.commit, ready), after_ms=BLOCK_MS)


def excluded(harness: Harness, number: int) -> list[int]:
    """The clients that a settled round left out."""
    clients = harness.settled(number).clients
    return [actor for actor, client in enumerate(clients) if client.exclusion is not Exclusion.NONE]


@pytest.mark.parametrize("liars", [(), (11,), (10, 11)])
def test_a_claim_of_any_number_of_samples_ends_no_phase(liars: tuple[int, ...]) -> None:
    harness = network(12, dict.fromkeys(liars, MAX_SAMPLES))
    learn(harness, [0 if actor in liars else 60 for actor in range(12)], rounds=2)
    assert harness.task.status is TaskStatus.RUNNING
    assert [excluded(harness, number) for number in (1, 2)] == [[], []]


@pytest.mark.parametrize(
    ("edition", "megabytes", "seconds", "left_out"), [(6, 45, 100, [3]), (7, 45, 100, []), (7, 500, 140, [3])]
)
def test_a_client_gets_time_to_download_the_model_on_a_slow_link(
    edition: int, megabytes: int, seconds: int, left_out: list[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("tests.consensus.harness.MODEL_BYTES", megabytes * 10**6)
    harness = Harness(replace(network(4, model_bytes=megabytes * 10**6).setup, edition=edition))
    harness.register_all()
    learn(harness, [4] * 4, rounds=1)
    learn(harness, [4, 4, 4, seconds], rounds=1)
    assert excluded(harness, 2) == left_out


def test_first_edition_ends_the_phase_of_all_by_one_claim() -> None:
    harness = network(4)
    assert harness.genesis.edition > 1
    old = Harness(replace(harness.setup, edition=1))
    old.register_all([5_000, 5_000, 5_000, MAX_SAMPLES])
    learn(old, [60, 60, 60, 0], rounds=1)
    assert old.task.status is TaskStatus.CANCELLED


@pytest.mark.parametrize("least", [7, 8])
def test_clients_of_different_speed_do_not_cancel_their_task(least: int) -> None:
    harness = network(10, clients_min=least)
    learn(harness, [30] * 3 + [60] * 4 + [120] * 3, rounds=2)
    assert (harness.task.status, harness.task.round) == (TaskStatus.RUNNING, 3)
    assert [excluded(harness, number) for number in (1, 2)] == [[], []]


def test_a_client_that_is_twenty_times_slower_is_paid_in_each_round() -> None:
    harness = network(6)
    learn(harness, [5, 5, 5, 5, 5, 100], rounds=3)
    assert [excluded(harness, number) for number in (1, 2, 3)] == [[], [], []]


@pytest.mark.parametrize(
    ("edition", "samples", "left_out"), [(12, 1_500, [3]), (13, 1_500, []), (13, 20, [3]), (13, 1, [3])]
)
def test_a_site_is_waited_for_in_proportion_to_its_size(edition: int, samples: int, left_out: list[int]) -> None:
    harness = Harness(replace(network(4).setup, edition=edition))
    harness.register_all([10, 10, 10, samples])
    learn(harness, [2, 2, 2, 400], rounds=1)
    assert excluded(harness, 1) == left_out


def test_a_large_site_that_has_died_is_waited_for_only_by_its_own_pace() -> None:
    harness = network(6, {5: MAX_SAMPLES})
    learn(harness, [20] * 6, rounds=1)
    began_ms = harness.now_ms
    learn(harness, [20] * 5 + [10**9], rounds=1)
    assert 60_000 <= harness.now_ms - began_ms <= 70_000


def test_a_client_that_has_died_is_waited_for_three_times_as_long_as_usual() -> None:
    harness = network(6)
    learn(harness, [20] * 6, rounds=1)
    began_ms = harness.now_ms
    learn(harness, [20] * 5 + [10**9], rounds=1)
    assert excluded(harness, 2) == [5]
    assert 60_000 <= harness.now_ms - began_ms <= 70_000


def test_a_third_of_the_clients_that_has_died_is_waited_for_ten_times_as_long_as_usual() -> None:
    harness = network(6, clients_min=3)
    learn(harness, [20] * 6, rounds=1)
    began_ms = harness.now_ms
    learn(harness, [20] * 4 + [10**9] * 2, rounds=1)
    assert excluded(harness, 2) == [4, 5]
    assert 200_000 <= harness.now_ms - began_ms <= 210_000


def test_a_client_that_got_slower_is_paid_again_once_it_has_registered_anew() -> None:
    """It misses three rounds that wait for as long as it needed before; then it has the time of a new one."""
    harness = network(6)
    learn(harness, [10] * 6, rounds=1)
    learn(harness, [10] * 5 + [45], rounds=7)
    paid = [len(harness.settled(number).included) for number in range(1, 9)]
    assert paid == [6, 5, 5, 5, 5, 6, 6, 6]


def test_who_never_came_costs_thirty_times_what_most_needed_and_then_a_grace_period() -> None:
    harness = network(6)
    harness.registers = False
    learn(harness, [6] * 5 + [10**9], rounds=1)
    assert 180_000 <= harness.now_ms - harness.settled(1).opened_header_ms <= 190_000
    began_ms = harness.now_ms
    learn(harness, [6] * 5 + [10**9], rounds=1)
    assert harness.now_ms - began_ms <= 24_000


def test_a_further_attempt_tells_nothing_of_a_clients_pace() -> None:
    harness = network(4, clients_min=4)
    learn_ms = 20_000
    harness.wait(learn_ms)
    harness.block(*(harness.commit(actor) for actor in range(3)))
    while harness.slot.attempt == 0:
        harness.wait(30_000)
    harness.block(*(harness.commit(actor) for actor in range(4)))
    paces = [harness.participant(actor).pace_ms for actor in range(4)]
    assert paces == [learn_ms + 100] * 3 + [0]


@pytest.mark.parametrize("halt_ms", [500, 30_000])
@pytest.mark.parametrize("phase", [Phase.COMMIT, Phase.REVEAL])
def test_what_was_sent_before_a_halt_is_in_time_after_it(phase: Phase, halt_ms: int) -> None:
    harness = network(10)
    harness.play_to(phase)
    act = harness.commit if phase is Phase.COMMIT else harness.reveal
    harness.block(*(act(actor) for actor in range(7)), after_ms=200)
    sent = tuple(act(actor) for actor in range(7, 10))
    assert harness.offer(*sent, after_ms=100 + halt_ms) == sent
    assert all(client.is_candidate for client in harness.round.clients)


def test_grace_is_longer_than_what_a_leaders_clock_and_a_lost_round_take() -> None:
    harness = network(10)
    harness.play_to(Phase.REVEAL)
    harness.block(*(harness.reveal(actor) for actor in range(7)))
    assert harness.round.deadline_ms - harness.round.clock_ms == GRACE_MS


def test_copies_are_not_among_those_that_are_enough() -> None:
    """Else two copiers end REVEAL for honest clients, and then there are too few."""
    harness = network(10, clients_min=7)
    harness.block(*(harness.commit(actor, model=harness.model(min(actor, 7))) for actor in range(10)))
    early = [0, 1, 2, 3, 7, 8, 9]
    harness.block(*(harness.reveal(actor, model=harness.model(min(actor, 7))) for actor in early))
    assert not harness.round.is_in_grace


def test_a_claim_weighs_at_most_four_times_the_median() -> None:
    harness = network(4, {3: MAX_SAMPLES})
    assert [client.samples for client in harness.round.clients] == [5_000, 5_000, 5_000, 20_000]


@pytest.mark.parametrize(("edition", "jump_ms", "counted_ms"), [(1, 90_000, 30_000), (2, 90_000, GRACE_MS)])
def test_a_jump_of_header_time_uses_up_next_to_nothing(edition: int, jump_ms: int, counted_ms: int) -> None:
    """All clocks were behind and are corrected, or the chain stood still: who trains goes on."""
    harness = Harness(replace(network(4).setup, edition=edition))
    harness.register_all()
    harness.wait(jump_ms)
    assert harness.round.clock_ms - harness.round.opened_ms == counted_ms


def test_blocks_that_come_when_they_are_due_count_in_full() -> None:
    harness = network(4)
    for _ in range(3):
        harness.wait(30_000)
    assert harness.round.clock_ms - harness.round.opened_ms == 90_000


@pytest.mark.parametrize("is_away", [False, True])
def test_a_replacement_that_is_there_has_a_whole_window_for_its_probe(is_away: bool) -> None:
    """The PROBEs of all three in line are missing; all clients have committed."""
    harness = network(6, probe_mode=ProbeMode.AGGREGATOR)
    second = harness.line[1]
    harness.absent = frozenset({second} if is_away else ())
    for _ in range(3):
        harness.wait(20_000)
    harness.block(*(harness.commit(actor) for actor in range(6)))
    while harness.round.acting == 0:
        harness.wait(10_000)
    assert harness.round.acting == (2 if is_away else 1)
    assert harness.round.deadline_ms - harness.round.clock_ms == default_deadlines().commit_ms
