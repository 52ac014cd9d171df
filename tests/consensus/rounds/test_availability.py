"""Which models the committee's votes include, and when they are known."""

from bflnode.consensus.chain.task import Exclusion, Phase
from tests.consensus.harness import Harness, at_phase

CLIENTS = 10


def framed(edition: int) -> Harness:
    """Three of ten say that they have nothing; of the next four one lacks the model of client 9."""
    harness = at_phase(Phase.AVAILABLE, actors=CLIENTS, stakes=(10,) * CLIENTS, edition=edition)
    harness.block(*(harness.available(actor, ()) for actor in range(3)))
    harness.block(harness.available(3, range(9)), *(harness.available(actor) for actor in range(4, 7)))
    return harness


def test_a_hostile_third_that_votes_first_shuts_out_no_honest_client() -> None:
    harness = framed(edition=2)
    assert harness.phase is Phase.AVAILABLE
    harness.block(harness.available(7))
    assert harness.phase is Phase.AGGREGATE
    assert harness.round.included == tuple(range(CLIENTS))


def test_first_edition_ends_the_vote_with_two_thirds_whatever_they_lack() -> None:
    harness = framed(edition=1)
    assert harness.phase is Phase.AGGREGATE
    assert harness.round.clients[9].exclusion is Exclusion.UNAVAILABLE


def test_members_that_a_proposer_leaves_out_of_its_commit_are_waited_for() -> None:
    """Else hostile ones need only lead one block to shut out whom they like."""
    harness = at_phase(Phase.AVAILABLE, actors=CLIENTS, stakes=(10,) * CLIENTS)
    harness.absent = frozenset({7, 8, 9})
    harness.block(*(harness.available(actor, range(9)) for actor in range(4)))
    harness.block(*(harness.available(actor) for actor in range(4, 7)))
    assert harness.phase is Phase.AVAILABLE
    harness.block(harness.available(7))
    assert harness.phase is Phase.AGGREGATE
    assert harness.round.included == tuple(range(CLIENTS))


def test_the_deadline_ends_the_vote_if_two_thirds_have_voted() -> None:
    harness = framed(edition=2)
    harness.wait_until_due()
    assert harness.phase is Phase.AGGREGATE
    assert harness.round.clients[9].exclusion is Exclusion.UNAVAILABLE


def test_the_votes_of_all_who_have_everything_wait_for_nobody() -> None:
    harness = at_phase(Phase.AVAILABLE, actors=CLIENTS, stakes=(10,) * CLIENTS)
    harness.block(*(harness.available(actor) for actor in range(7)))
    assert harness.phase is Phase.AGGREGATE
