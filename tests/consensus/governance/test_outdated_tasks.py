"""The upgrade to edition 13 ends and refunds the outdated tasks, and no others."""

import pytest

from bflnode.consensus.chain.task import Phase, TaskStatus
from bflnode.consensus.chain.terms import BFLN_TERMS
from bflnode.consensus.economy.scheduling import open_tasks
from bflnode.node.chain.outdated_tasks import outdated_reason
from tests.consensus.governance.test_upgrade import signed
from tests.consensus.harness import Harness

WITH_TERMS = {"founding_terms": BFLN_TERMS, "deadlines": {"reveal_ms": 60_000, "available_ms": 60_000}}


def upgraded(edition, phase, to=13, **changes):
    """A chain whose task was in this phase of its first round at the upgrade; None is the wait for participants."""
    harness = Harness(edition=edition, actors=5, **changes)
    if phase is not None:
        harness.register_all()
        harness.play_to(phase)
    harness.block(signed(harness, (0, 1, 2), to))
    return harness


@pytest.mark.parametrize("phase", [None, *Phase])
@pytest.mark.parametrize(("edition", "changes"), [(1, {}), (11, {}), (11, WITH_TERMS)])
def test_an_outdated_task_is_refunded_at_once_or_after_its_committed_round(edition, changes, phase):
    harness = upgraded(edition, phase, **changes)
    is_committed = phase not in (None, Phase.COMMIT)

    if is_committed:
        assert harness.play_round().aggregation is not None

    assert (harness.task.status, harness.task.escrow, harness.task.round) == (TaskStatus.CANCELLED, 0, 1)
    assert open_tasks(harness.tree) == ()
    assert "escrow was refunded" in outdated_reason(harness.tree, harness.task)
    assert harness.replayed().root == harness.tree.root


@pytest.mark.parametrize("phase", [None, Phase.COMMIT, Phase.ATTEST])
@pytest.mark.parametrize(
    ("edition", "to", "changes"), [(12, 13, {}), (12, 13, WITH_TERMS), (8, 13, {"clusters": 1}), (11, 12, WITH_TERMS)]
)
def test_any_other_task_and_any_earlier_upgrade_leave_a_task_to_finish(edition, to, changes, phase):
    harness = upgraded(edition, phase, to, **changes)
    if phase is None:
        harness.register_all()

    assert all(harness.play_round().aggregation for _ in range(3))
    assert harness.task.status is TaskStatus.DONE
