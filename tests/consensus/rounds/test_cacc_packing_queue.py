"""Turns as aggregator and as block proposer, on the real state machine."""

from collections import Counter
from itertools import groupby

import pytest

from bflnode.consensus.chain.specification import StrategyId
from bflnode.consensus.chain.task import Exclusion, Phase
from bflnode.consensus.chain.terms import BFLN_TERMS
from bflnode.consensus.economy.scheduling import open_tasks
from bflnode.consensus.state.tables import all_tasks
from bflnode.consensus.validators.leaders import current_leader
from tests.consensus import harness as harness_module
from tests.consensus.economy.contract_harness import network, publish
from tests.consensus.governance.test_upgrade import signed
from tests.consensus.harness import opened, similarity


@pytest.fixture
def last_is_central(monkeypatch):
    """Within a cluster, a client with a higher key is more similar to the others. Pairs still tie."""

    def graded(labels):
        matrix = similarity(labels, high=8_000)
        for i, row in enumerate(matrix):
            for j in range(len(row)):
                row[j] += 50 * (i + j) if i != j and labels[i] == labels[j] else 0
        return matrix

    monkeypatch.setattr(harness_module, "similarity", graded)


def chain(groups, validators=None, **changes):
    """A chain like a testnet's, with one site per digit of `groups`. The first sites validate."""
    settings = {
        "actors": len(groups),
        "stakes": (10,) * (validators or len(groups)),
        "founding_terms": BFLN_TERMS,
        "proposes_blocks": True,
        "deadlines": {"reveal_ms": 60_000, "available_ms": 60_000},
        "rule": StrategyId.PRIOR_ROWS,
        "clusters": len(set(groups)),
        "rounds": 201,
        "reward": 1_000,
    }
    harness = opened(**settings | changes)
    harness.labels = [int(group) for group in groups]
    return harness


def play(harness, rounds, actors=None):
    return [harness.actor(harness.play_round(actors).aggregation.aggregator) for _ in range(rounds)]


def longest_run(turns):
    return max(len(list(run)) for _, run in groupby(turns))


def assert_even(turns, actors):
    counts, share = Counter(turns), len(turns) / len(actors)
    assert set(counts) == set(actors), counts
    assert all(share / 2 <= count <= 2 * share for count in counts.values()), counts


@pytest.mark.slow
@pytest.mark.parametrize(
    ("groups", "validators"),
    [
        pytest.param("00000", 5, id="one cluster"),
        pytest.param("001122", 6, id="pairs"),
        pytest.param("00111", 4, id="a guest is the centroid"),
        pytest.param("00001", 5, id="unequal clusters"),
    ],
)
def test_equal_validators_share_200_rounds_and_their_blocks(last_is_central, groups, validators):
    harness = chain(groups, validators)
    turns = play(harness, 200)
    last = harness.settled(200).aggregation
    assert list(last.labels) == harness.labels
    assert validators == len(groups) or validators in last.centroids
    assert_even(turns, range(validators))
    assert longest_run(turns) == 1
    proposers = [harness.actor(block.header.proposer) for block in harness.blocks]
    assert_even(proposers, range(validators))
    assert longest_run(proposers) <= 3


def test_validators_join_by_centrality_then_cluster_size_and_the_aggregator_joins_last(last_is_central):
    harness = chain("0001111", queue=(5,))
    assert play(harness, 1) == [5]
    assert harness.queue == (6, 2, 1, 4, 0, 3, 5)
    assert play(harness, 1) == [6]
    assert harness.queue == (2, 1, 4, 0, 3, 5, 6)


def test_an_absent_validator_loses_its_place_and_gets_turns_again_on_its_return():
    harness = chain("0000")
    play(harness, 1)
    absent = harness.queue[0]
    present = [actor for actor in range(4) if actor != absent]
    assert sorted(play(harness, 6, present)) == sorted(2 * present)
    assert absent not in harness.queue
    play(harness, 2)
    assert sorted(play(harness, 4)) == [0, 1, 2, 3]


def test_a_validator_whose_model_is_excluded_does_not_join():
    harness = chain("0000", queue=(0,))
    harness.play_to(Phase.REVEAL)
    harness.play_to(Phase.AVAILABLE, actors=(0, 1, 2))
    assert harness.play_round().clients[3].exclusion is Exclusion.NO_REVEAL
    assert harness.queue == (1, 2, 0)


def test_many_small_validators_in_the_queue_propose_only_by_their_stake():
    harness = chain("000000", stakes=(100, 100, 100, 1, 1, 1))
    play(harness, 1)
    proposers = Counter(harness.actor(current_leader(harness.tree, height, 0)) for height in range(303))
    assert len(harness.queue) == 6
    assert sum(proposers[actor] for actor in (3, 4, 5)) <= 6


def test_a_queued_proposer_that_fails_is_followed_by_another():
    harness = chain("0000")
    play(harness, 1)
    for height in range(50):
        assert current_leader(harness.tree, height, 0) != current_leader(harness.tree, height, 1)


@pytest.mark.parametrize(
    ("groups", "validators", "elected"),
    [
        pytest.param("000111", 6, {2, 5}, id="only centroids"),
        pytest.param("0011", 4, {0, 1, 2, 3}, id="ties rotate"),
        pytest.param("000111", 5, {2, 4}, id="a guest yields to the most central validator"),
        pytest.param("00011", 3, {2}, id="a cluster of guests queues nobody"),
    ],
)
def test_paa_keeps_the_centroids_of_the_paper(last_is_central, groups, validators, elected):
    harness = chain(groups, validators, rule=StrategyId.PAA)
    play(harness, 1)
    assert Counter(play(harness, 2 * len(elected))) == dict.fromkeys(elected, 2)


def test_a_running_task_keeps_its_queue_after_an_upgrade_and_its_successor_rotates():
    harness = chain("00111", 4, edition=7, rounds=4, repeats=True, queue=(0,))
    harness.block(signed(harness, (0, 1, 2, 3), 8))
    assert play(harness, 4) == [0, 2, 0, 2]
    (successor,) = open_tasks(harness.tree)
    harness.task_id = successor.id
    harness.register_all()
    assert sorted(play(harness, 4)) == [0, 1, 2, 3]


def test_only_tasks_published_after_an_upgrade_rotate():
    harness = network(edition=7, actors=5)
    publish(harness)
    harness.block(signed(harness, (0, 1, 2, 3), 8))
    publish(harness)
    assert [task.rotates_queue for task in all_tasks(harness.tree)] == [False, False, True]
