"""Successive tasks of a testnet."""

import pytest

from bflnode.consensus.chain.edition import rules_of
from bflnode.consensus.chain.genesis import GenesisError
from bflnode.consensus.chain.outdated import is_outdated
from bflnode.consensus.chain.specification import AggregationFunctionId, Similarity, StrategyId
from bflnode.consensus.chain.task import Phase, TaskStatus
from bflnode.consensus.chain.terms import BFLN_TERMS, terms_in_force, training_version
from bflnode.consensus.chain.transaction import TaskCancel
from bflnode.consensus.economy.reputation import reputation_score
from bflnode.consensus.economy.scheduling import open_tasks
from bflnode.consensus.state.membership import pool_amount
from bflnode.consensus.state.tables import all_tasks
from bflnode.consensus.validators.leaders import current_leader
from bflnode.node.models.retention import Retention
from bflnode.node.queries.references import find_task
from tests.consensus.governance.test_upgrade import signed
from tests.consensus.harness import Harness, at_phase, opened

REPEATING = {
    "founding_terms": BFLN_TERMS,
    "deadlines": {"reveal_ms": 60_000, "available_ms": 60_000},
    "proposes_blocks": True,
    "repeats": True,
    "rounds": 1,
    "reward": 1_000,
}


def test_tasks_follow_each_other_while_the_pool_can_pay():
    harness, scores = opened(**REPEATING, admission_pool=3_999), []
    for _ in range(3):
        harness.play_round()
        scores.append(reputation_score(harness.tree, harness.account(0), harness.account(1)))
        (successor,) = open_tasks(harness.tree)
        assert (successor.clients, successor.specification.clients_start) == (0, 4)
        assert find_task(successor.specification.name, all_tasks(harness.tree), harness.account(1)) == successor
        harness.task_id = successor.id
        harness.register_all()
        leaders = {current_leader(harness.tree, height, 0) for height in range(20)}
        assert leaders == set(map(harness.account, harness.queue))
    harness.play_round()
    assert scores == [2_000, 2_500, 3_250]
    assert (open_tasks(harness.tree), pool_amount(harness.tree)) == ((), 999)
    assert list(Retention(harness.tree, (), (), 50).kept_from.values()) == [2, 1, 1, 1]


@pytest.mark.parametrize("is_running", [False, True])
def test_cancelling_a_task_ends_the_series(is_running):
    harness = opened(**REPEATING) if is_running else Harness(**REPEATING)
    harness.block(harness.sign(0, TaskCancel(harness.task_id), nonce=harness.nonce(0)))
    if is_running:
        harness.play_round()
    assert open_tasks(harness.tree) == ()


@pytest.mark.parametrize(("edition", "version"), [(7, 1), (8, 2)])
def test_a_successor_keeps_the_training_version_across_an_upgrade_before_edition_13(edition, version):
    harness = opened(**REPEATING, edition=edition, actors=5)
    if edition < 8:
        harness.block(signed(harness, (0, 1, 2, 3), 8))
    harness.play_round()
    (successor,) = open_tasks(harness.tree)
    assert (successor.number, training_version(successor.terms)) == (1, version)


def test_a_task_that_ends_with_the_block_of_the_upgrade_has_one_successor_with_the_terms_in_force():
    harness = at_phase(Phase.ATTEST, **REPEATING, edition=11, actors=5)

    harness.block(signed(harness, (0, 1, 2, 3), 13), *(harness.attest(actor) for actor in range(4)))

    assert harness.task.status is TaskStatus.DONE
    assert [task.terms for task in open_tasks(harness.tree)] == [terms_in_force(BFLN_TERMS, rules_of(13))]


@pytest.mark.parametrize("edition", [7, 11])
@pytest.mark.parametrize("phase", [Phase.COMMIT, Phase.AGGREGATE])
def test_an_outdated_series_continues_at_the_upgrade_and_trains(edition, phase):
    harness = at_phase(phase, **REPEATING | {"rounds": 2}, edition=edition, actors=5)

    harness.block(signed(harness, (0, 1, 2, 3), 13))
    if phase is not Phase.COMMIT:
        harness.play_round()

    (successor,) = open_tasks(harness.tree)
    assert (harness.task.status, successor.number, is_outdated(successor)) == (TaskStatus.CANCELLED, 1, False)
    harness.task_id = successor.id
    if not successor.clients:  # else they have registered during the last round
        harness.register_all()
    assert all(harness.play_round().aggregation for _ in range(2))
    assert [(task.number, task.terms) for task in open_tasks(harness.tree)] == [(2, successor.terms)]
    assert harness.replayed().root == harness.tree.root


def test_the_upgrade_does_not_revive_a_series_that_was_cancelled():
    harness = opened(**REPEATING, edition=11, actors=5)
    harness.block(harness.sign(0, TaskCancel(harness.task_id), nonce=harness.nonce(0)))

    harness.block(signed(harness, (0, 1, 2, 3), 13))

    assert open_tasks(harness.tree) == ()


@pytest.mark.parametrize(
    ("edition", "combination", "shared", "renewed"),
    [
        (8, AggregationFunctionId.MEAN, 300, (0, True)),
        (8, AggregationFunctionId.MEAN, 500, (500, False)),
        (9, AggregationFunctionId.MEAN, 300, (300, False)),
        (8, AggregationFunctionId.MEDIAN, 300, (300, False)),
    ],
)
def test_only_the_default_from_before_group_models_is_replaced_by_them(edition, combination, shared, renewed):
    method = {"rule": StrategyId.PRIOR_ROWS, "combination": combination, "similarity": Similarity.UPDATES}
    harness = Harness(**REPEATING, **method, shared_permille=shared, edition=edition, actors=5)

    harness.block(signed(harness, (0, 1, 2, 3), 13))

    (successor,) = open_tasks(harness.tree)
    assert (successor.specification.shared_permille, successor.terms.has_stable_groups) == renewed


def test_a_task_that_times_out_has_a_successor():
    harness = opened(**REPEATING)
    while len(all_tasks(harness.tree)) == 1 and open_tasks(harness.tree):
        harness.wait(60_000)
    assert [task.status for task in all_tasks(harness.tree)] == [TaskStatus.CANCELLED, TaskStatus.REGISTRATION]


@pytest.mark.parametrize("change", [{"edition": 6}, {"founding_terms": None}])
def test_a_repeating_task_needs_edition_7_and_terms(change):
    with pytest.raises(GenesisError, match=r"tasks\[0\].repeats"):
        Harness(**REPEATING | change)
