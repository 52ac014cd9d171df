"""A chain of the first edition gets the corrected rules by the signatures of its validators, and by nothing less."""

from collections.abc import Iterable

import pytest

from bflnode.consensus.chain.edition import LATEST_EDITION, EditionRules, rules_of
from bflnode.consensus.chain.specification import ProbeMode
from bflnode.consensus.chain.task import Phase, TaskStatus
from bflnode.consensus.chain.transaction import Approval, Fault, Transaction, Upgrade
from bflnode.consensus.codec.rejection import Reason
from bflnode.consensus.codec.types import ChainId
from bflnode.consensus.economy.scheduling import open_tasks
from bflnode.consensus.governance.upgrade import upgrade, upgrade_payload
from bflnode.consensus.state.tables import current_edition
from bflnode.consensus.state.workspace import Workspace
from tests.consensus.harness import Harness, at_phase

EDITION, LAST_HEIGHT = 2, 1_000


def first_edition(stakes: tuple[int, ...] = (10, 10, 10, 10), actors: int = 5) -> Harness:
    return Harness(edition=1, actors=actors, stakes=stakes)


def approvals(
    harness: Harness,
    actors: Iterable[int],
    edition: int = EDITION,
    last: int = LAST_HEIGHT,
    chain: ChainId | None = None,
) -> tuple[Approval, ...]:
    """Signatures of actors, in the order given."""
    payload, chain_id = upgrade_payload(edition, last), harness.genesis.chain_id if chain is None else chain
    return tuple(
        Approval(harness.account(actor), harness.keys[actor].sign("upgrade", chain_id, payload)) for actor in actors
    )


def signed(harness: Harness, actors: Iterable[int], edition: int = EDITION, last: int = LAST_HEIGHT) -> Transaction:
    """An UPGRADE with the approvals of actors, handed in by an actor without a stake."""
    return harness.sign(4, Upgrade(edition, last, approvals(harness, actors, edition, last)))


def test_the_new_rules_hold_from_the_next_block_on() -> None:
    harness = first_edition()
    work = Workspace(harness.genesis, harness.context(), harness.tree)
    upgrade(work, Upgrade(EDITION, LAST_HEIGHT, approvals(harness, (0, 1, 2))))
    assert (work.rules, current_edition(work.view)) == (EditionRules(), EDITION)

    harness.block(signed(harness, (0, 1, 2)))

    assert Workspace(harness.genesis, harness.context(), harness.tree).rules == rules_of(EDITION)
    assert harness.replayed().root == harness.tree.root


@pytest.mark.parametrize(("stakes", "is_enough"), [((20, 10), False), ((21, 10), True)])
def test_more_than_two_thirds_of_the_stake_must_sign(stakes: tuple[int, ...], is_enough: bool) -> None:
    """20 of 30 are two thirds; 21 of 31 are more."""
    harness = first_edition(stakes)
    transaction = signed(harness, (0,))
    if is_enough:
        harness.block(transaction)
        assert current_edition(harness.tree) == EDITION
    else:
        assert harness.rejection(transaction).reason is Reason.NO_QUORUM


def test_signatures_for_another_chain_edition_or_height_do_not_count() -> None:
    harness = first_edition()
    others = (
        approvals(harness, (0, 1, 2), chain=ChainId(bytes(32))),
        approvals(harness, (0, 1, 2), edition=EDITION + 1),
        approvals(harness, (0, 1, 2), last=LAST_HEIGHT + 1),
    )
    for found in others:
        transaction = harness.sign(4, Upgrade(EDITION, LAST_HEIGHT, found))
        assert harness.rejection(transaction).reason is Reason.BAD_SIGNATURE


def test_nobody_signs_twice() -> None:
    harness = first_edition()
    assert harness.rejection(signed(harness, (0, 0, 1))).reason is Reason.MALFORMED
    assert harness.rejection(signed(harness, (1, 0, 2))).reason is Reason.MALFORMED


def test_who_is_no_validator_any_more_does_not_count() -> None:
    harness = first_edition()
    transaction = signed(harness, (0, 1, 2))
    harness.block(harness.unbond(2, 10))
    assert harness.rejection(signed(harness, (0, 2, 4))).reason is Reason.NO_QUORUM
    harness.block(harness.bond(4, 20))  # 20 of 50 have signed
    assert harness.rejection(transaction).reason is Reason.NO_QUORUM
    harness.block(signed(harness, (0, 1, 4)))


def test_approvals_count_up_to_their_last_block() -> None:
    harness = first_edition()
    harness.wait(100)
    transaction = signed(harness, (0, 1, 2, 3), last=2)
    late = Harness(harness.setup)
    for _ in range(2):
        late.wait(100)
    assert late.rejection(transaction).reason is Reason.EXPIRED
    harness.block(transaction)


def test_a_chain_never_goes_back_nor_where_this_version_cannot_follow() -> None:
    harness = first_edition()
    unknown = signed(harness, (0, 1, 2, 3), edition=LATEST_EDITION + 1)
    assert "update bflnode" in str(harness.rejection(unknown))
    harness.block(signed(harness, (0, 1, 2, 3)))
    for edition in (0, 1, EDITION):
        assert harness.rejection(signed(harness, (0, 1, 2, 3), edition)).reason is Reason.DUPLICATE


@pytest.mark.parametrize("phase", [None, *Phase])
@pytest.mark.parametrize(
    ("queue", "probe_mode"), [((), ProbeMode.PUBLIC), ((1, 0), ProbeMode.PUBLIC), ((1, 0), ProbeMode.AGGREGATOR)]
)
def test_what_a_chain_is_in_the_middle_of_goes_on_after_an_upgrade(
    phase: Phase | None, queue: tuple[int, ...], probe_mode: ProbeMode
) -> None:
    """None is the time while a task waits for participants."""
    harness = Harness(edition=1, actors=5, queue=queue, probe_mode=probe_mode)
    if phase is None:
        harness.block(harness.register(0))
    else:
        harness.register_all()
        harness.play_to(phase)
    harness.block(signed(harness, (0, 1, 2)))
    while harness.task.status in (TaskStatus.REGISTRATION, TaskStatus.RUNNING):
        harness.step()
        assert harness.height < 100
    assert harness.task.status is TaskStatus.DONE
    assert len([record for record in map(harness.settled, (1, 2, 3)) if record.aggregation]) == 3
    assert not open_tasks(harness.tree)
    assert harness.replayed().root == harness.tree.root


def test_after_an_upgrade_aggregators_are_replaced_although_one_was_before() -> None:
    harness = at_phase(Phase.AGGREGATE, edition=1, actors=5, queue=(1, 0, 2))
    harness.wait_until_due()
    harness.block(signed(harness, (0, 1, 2)))
    for _ in range(2):
        harness.wait(20_000)
        harness.block(harness.aggregate(harness.line[-1]))
        harness.block(*(harness.attest(actor, Fault.MATRIX_MISMATCH) for actor in range(4)))
    assert harness.play_round().aggregation is not None


def test_a_task_that_ends_with_the_block_of_an_upgrade_is_not_open_any_more() -> None:
    harness = at_phase(Phase.ATTEST, edition=1, actors=5, rounds=1)
    harness.block(signed(harness, (0, 1, 2)), *(harness.attest(actor) for actor in range(4)))
    assert harness.task.status is TaskStatus.DONE
    assert not open_tasks(harness.tree)


def test_a_chain_that_began_with_the_latest_edition_needs_no_upgrade() -> None:
    harness = Harness(actors=5)
    assert harness.rejection(signed(harness, (0, 1, 2, 3), LATEST_EDITION)).reason is Reason.DUPLICATE
