"""A participant is dropped only for three missed rounds in a row."""

from bflnode.consensus.chain.task import is_dropped
from bflnode.consensus.state.workspace import EventKind
from tests.consensus.economy.contract_harness import TERMS, ordered
from tests.consensus.rounds.screening.test_verdicts import FAULTY, FOUR, play


def test_three_misses_drop_a_site_and_leaving_does_not():
    harness = ordered(TERMS, FOUR, rounds=5, clients_min=2)
    harness.block(harness.leave(2))
    found = []
    for _ in range(3):
        harness.play_round(actors=range(3))
        found.append([is_dropped(one.misses, is_leaving=one.is_leaving) for one in map(harness.participant, FOUR)])
    assert found == [[False] * 4, [False] * 4, [False, False, False, True]]


def test_a_site_that_is_expelled_at_its_first_miss_is_not_reported_as_dropped():
    harness = ordered(rounds=5)
    for _ in range(3):
        play(harness, FAULTY[:3])  # it stays while it delivers, because the task needs three clients
    harness.block(harness.commit(1), harness.commit(2))
    while not harness.participant(0).is_leaving:
        harness.wait_until_due()
    [event] = (one for one in harness.events if one.kind is EventKind.CLIENT_LEFT)
    assert (harness.participant(0).misses, event.detail) == (1, "commitments that it didn't keep")
