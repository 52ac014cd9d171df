"""Followers, members' votes, jailing and archiving under random schedules; `make simulate` runs 2,000."""

from dataclasses import replace

import pytest

from bflnode.consensus.governance import decisions, votes
from bflnode.consensus.rounds import archiving
from bflnode.consensus.validators import staking
from bflnode.node.sync.block_feed import BlockFeed
from bflnode.node.sync.sources import Sources
from bflnode.storage.task_archives import TaskArchives

from .mutants import does_nothing, replaced
from .scale import simulate_scale
from .violations import ArchiveError, FollowerError, JailError, MembershipError

MORE_SEEDS = range(80)
"""Tried if the known seed no longer notices a mutant: any change of the product changes a schedule."""


def _counts_every_approval(tally):
    return lambda weights, approvers: (len(approvers) * max(weights.values()), tally(weights, approvers)[1])


def _resumes_in_reverse(summarise):
    return lambda view, task, progress, allowance: summarise(
        view, task, replace(progress, peaks=progress.peaks[::-1]), allowance
    )


MUTANTS = {
    "withholding source kept": (replaced(Sources, "_has_failed", does_nothing(False)), FollowerError, 0),
    "votes sent to followers": (
        replaced(BlockFeed, "consensus_peers", lambda _: lambda feed: feed._peers.accounts()),
        FollowerError,
        0,
    ),
    "stake votes instead of members": (
        replaced(decisions, "decision_votes", lambda _: votes.electorate),
        MembershipError,
        10,
    ),
    "non-members' approvals counted": (replaced(decisions, "tally", _counts_every_approval), MembershipError, 6),
    "every absent validator jailed": (
        replaced(staking, "_worth_jailing", lambda _: lambda absent, validators: absent),
        JailError,
        0,
    ),
    "deleted records not kept": (replaced(TaskArchives, "keep_deleted", does_nothing()), ArchiveError, 0),
    "root resumed in the wrong order": (replaced(archiving, "_summarise", _resumes_in_reverse), ArchiveError, 0),
}


@pytest.mark.slow
def test_no_schedule_breaks_a_rule():
    """At least four schedules, and more until everything has happened."""
    missing = {
        "pushed blocks applied",
        "validators added by a decision",
        "validators removed by a decision",
        "validators jailed",
        "tasks archived over several blocks",
    }
    for seed in MORE_SEEDS:
        missing -= dict(simulate_scale(seed).covered).keys()
        if seed >= 3 and not missing:
            return
    pytest.fail(f"no schedule covers {missing}")


def test_a_run_depends_on_its_seed_alone():
    assert simulate_scale(1) == simulate_scale(1)


@pytest.mark.parametrize("name", MUTANTS)
def test_a_planted_defect_is_found(name):
    mutation, error, known = MUTANTS[name]
    with pytest.raises(error):
        [simulate_scale(seed, mutation=mutation) for seed in (known, *MORE_SEEDS)]
