"""Test vectors of whole rounds on the ledger: packing queue, aggregators and pay. `models` lists the cases."""

from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from itertools import product
from pathlib import Path
from unittest.mock import patch

from bflnode.consensus.chain.specification import StrategyId
from bflnode.consensus.rounds.clustering.cluster_count import cluster_history
from tests.consensus.economy.contract_harness import TERMS, accept, network, publish
from tests.consensus.rounds.clustering import test_base_models, test_kept_clusters

SITES = 6
"""The first four are validators, so some centroids cannot enter the queue."""

GROUPS = ("000000", "000011", "010212")

ROUNDS = 5

GROUP_HISTORIES = (
    "aaaabb aaaabb aaaabb aaaab- aaaabb",
    "aaaabb aaaabb aaaabb a---bb a---bb a---bb a---bb",
    "aaabbb aaabbb aaabb- aaabbb aaabbb",
    "aaabbx aaabbx aaabbx aaabb- aaabbx",
    "abcdef abcdef abcdef abcdef",
)
"""A word per round, and a letter per site: its kind of data, or a dash if it is absent."""


def queue_and_pay(_folder: Path, edition: int = 7) -> Iterator[bytes]:
    """Each round's clusters, centroids, aggregator, failover order and balances, with chosen and fixed clusters."""
    for groups, rule, is_adaptive in product(GROUPS, (StrategyId.PRIOR_ROWS, StrategyId.PAA), (True, False)):
        if rule is StrategyId.PAA and is_adaptive:
            continue
        harness = network(edition=edition, actors=SITES)
        harness.registers, harness.labels = False, [int(group) for group in groups]
        terms = replace(TERMS, adapts_clusters=is_adaptive)
        publish(harness, terms, rule=rule, rounds=ROUNDS, clusters=3, clients_start=SITES)
        accept(harness)
        harness.block(*(harness.register(actor, task=harness.task_id) for actor in range(SITES)))
        rounds = []
        for _ in range(ROUNDS):
            line, found = harness.line, harness.play_round().aggregation
            balances = [harness.balance(actor) for actor in range(SITES)]
            rounds.append((line, found.labels, found.centroids, harness.actor(found.aggregator), balances))
        yield repr(rounds).encode()


def group_bases(_folder: Path) -> Iterator[bytes]:
    """Each round's groups, base models and balances in edition 9, while sites are absent, return or stay alone."""
    for history in map(str.split, GROUP_HISTORIES):
        with patch.object(test_base_models, "network", partial(network, edition=9)):
            sites = test_base_models.Sites(history[0], replace(TERMS, adapts_clusters=True, has_group_models=True))
        rounds = []
        for kinds in history:
            labels = sites.play(kinds)
            participants = [sites.harness.participant(actor) for actor in range(SITES)]
            bases = [one.base for one in participants]
            states = [(bases.index(one.base), one.is_newcomer, one.is_leaving) for one in participants]
            rounds.append((labels, states, [sites.harness.balance(actor) for actor in range(SITES)]))
        yield repr(rounds).encode()


STABLE_HISTORIES = (
    "aaabb- aaabb- aaabb- aaabb- aaabbx aaabbx aaabbx",
    "aabbxo aabbxo aabbxo a-bbxo --bbxo aa--xo aabbxo",
    "aaabbo aaabbo aaabbo" + " ---bb-" * 11 + " a--bb-",
    "aaoooo aaoooo aaoooo --oooo",
)
"""As `GROUP_HISTORIES`. An `o` has one class, and a site outside the task registers a round before its letter."""


def stable_groups(_folder: Path) -> Iterator[bytes]:
    """Each round's clusters, result, history and balances in edition 10."""
    for history in map(str.split, STABLE_HISTORIES):
        histograms = {actor: (100, 0) for actor, kind in enumerate(history[0]) if kind == "o"}
        harness, rounds = network(actors=8, edition=10), []
        sites = test_base_models.Sites(history[0], histograms=histograms, harness=harness, clients_min=2)
        for number, (kinds, following) in enumerate(zip(history, [*history[1:], ""], strict=True), start=1):
            for actor, kind in enumerate(following):
                if kind != "-" and harness.round.position_of(harness.account(actor)) is None:
                    harness.block(harness.register(actor))
            labels, found = sites.play(kinds), harness.settled(number).aggregation
            stored = cluster_history(harness.tree, harness.task).to_bytes()
            balances = [harness.balance(actor) for actor in range(SITES)]
            rounds.append((labels, found.result_clusters, found.keeps_result, stored, balances))
        yield repr(rounds).encode()


CLUSTER_HISTORIES = (
    "aaaabb aaaab- aacc-- aacc-- aacc-- aacc-- aaaabb",
    "aaabbb aaaab- aaaab- aaaabb",
    "aabb-- aabb-- -abbbb aabbbb",
)
"""As `STABLE_HISTORIES`."""


def kept_clusters(_folder: Path) -> Iterator[bytes]:
    """Each round's clusters and base models in edition 12, under `paa` and with shrinkage."""
    methods = test_kept_clusters.PAA, test_kept_clusters.SHRINKAGE
    for method, history in product(methods, map(str.split, CLUSTER_HISTORIES)):
        sites, rounds = test_kept_clusters.clustered(history[0], method), []
        harness = sites.harness
        for kinds, following in zip(history[1:], [*history[2:], ""], strict=True):
            for actor, kind in enumerate(following):
                if kind != "-" and harness.round.position_of(harness.account(actor)) is None:
                    harness.block(harness.register(actor))
            labels = sites.play(kinds)
            participants = [harness.participant(actor) for actor in range(SITES)]
            bases = [one.base for one in participants]
            rounds.append((labels, [(bases.index(one.base), one.is_newcomer) for one in participants]))
        yield repr(rounds).encode()
