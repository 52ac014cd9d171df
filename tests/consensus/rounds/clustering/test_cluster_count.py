"""The data chooses the number of clusters: the rule on planted matrices, and its effect on the ledger."""

from dataclasses import replace

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from bflnode.consensus.chain.edition import rules_of
from bflnode.consensus.chain.terms import terms_faults, unsupported_term
from bflnode.consensus.codec.types import MAX_CLIENTS
from bflnode.consensus.rounds.clustering import cluster_count
from bflnode.consensus.rounds.clustering.cluster_count import (
    MAX_ABSENCE,
    MAX_WEIGHT,
    MERGE_GAP,
    SPLIT_GAP,
    choose_clusters,
)
from bflnode.consensus.rounds.clustering.spectral import by_first_appearance, triangle_from_matrix
from bflnode.consensus.state.task_tables import CLUSTER_HISTORIES, ClusterHistory, ComparedSite
from tests.consensus.economy.contract_harness import ORDER, TERMS, ordered
from tests.consensus.harness import similarity
from tests.consensus.rounds.screening.test_verdicts import FAULTY, FOUR, play

ADAPTIVE = replace(TERMS, adapts_clusters=True)


class Sites:
    history = ClusterHistory()

    def observe(self, numbers, matrix, most=8):
        accounts = tuple(number.to_bytes(32, "big") for number in numbers)
        labels, history = choose_clusters(self.history, accounts, triangle_from_matrix(matrix), most)
        self.history = ClusterHistory.from_bytes(history.to_bytes(), max_bytes=80_000)
        return labels

    def play(self, groups, rounds=1, within=7000, between=4000, most=8):
        """`groups` has a letter for each site, or a dash if it is absent. Returns the last round's labels."""
        numbers = [number for number, group in enumerate(groups) if group != "-"]
        for _ in range(rounds):
            labels = self.observe(numbers, similarity(groups.replace("-", ""), within, between), most)
        return "".join(map(str, labels))


@pytest.mark.parametrize("groups", ["0101", "01010", "012" * 4, "0123" * 3, "0001", "00110012"])
def test_groups_and_outliers_need_evidence_from_several_rounds(groups):
    sites = Sites()
    assert [sites.play(groups) for _ in range(3)] == ["0" * len(groups)] * 2 + [groups]


def test_a_partition_that_changes_every_round_is_no_evidence():
    sites = Sites()
    assert {sites.play(groups) for groups in ("aabb", "abab", "abba") * 4} == {"0000"}


def test_sizes_form_no_groups():
    matrix, sites = np.kron([[6000, 6200], [6200, 9500]], np.ones((3, 3), int)), Sites()
    np.fill_diagonal(matrix, 10_000)
    assert {sites.observe(range(6), matrix) for _ in range(5)} == {(0,) * 6}


@pytest.mark.parametrize("early", ["0000", "0011"])
def test_rounds_after_convergence_change_nothing(early):
    sites = Sites()
    sites.play(early, 5)
    assert sites.play("abab", 50, within=1500, between=-3000) == early


def test_a_weak_separation_keeps_groups_but_creates_none():
    sites = Sites()
    assert [sites.play("aabb", 20, between=level) for level in (6000, 4000, 6000, 7000)] == [
        *("0000", "0011", "0011", "0000")
    ]


def test_noise_is_set_apart_at_once_and_a_repaired_site_returns():
    assert Sites().play("aaaxy", between=0, most=2) == "00011"
    sites = Sites()
    assert sites.play("aaaxy", between=0) == "00012"
    assert sites.play("aaaaa", 3) == "00000"


def test_sites_miss_rounds_join_and_leave_while_similarities_fall():
    sites = Sites()
    sites.play("aabb", 4, within=9000, between=6000)
    late = {"within": 3000, "between": 0}
    assert sites.play("aab-", 2, **late) == "001"
    assert sites.play("aabbb", **late) == "00111"
    assert sites.play("--bbb", MAX_ABSENCE + 1, **late) == "000"
    assert len(sites.history.sites) == 3


def test_a_site_is_no_outlier_because_its_only_peer_missed_rounds():
    sites = Sites()
    sites.play("aaabb")
    assert sites.play("aaab-", 3) == "0000"
    assert sites.play("aaabb", 2) == "00011"


def test_a_newcomer_after_convergence_releases_no_outlier():
    sites = Sites()
    sites.play("aaax", 3, between=0)
    assert sites.play("aaaxa", within=500, between=0) == "00010"


def test_the_history_is_bounded_when_all_sites_change():
    sites = Sites()
    for start in (200, 0):
        sites.observe(range(start, start + 200), similarity([0] * 200))
    assert [site.absence for site in sites.history.sites] == [0] * 200 + [1] * (MAX_CLIENTS - 200)


@settings(max_examples=40)
@given(st.lists(st.sets(st.integers(0, 7), min_size=1), min_size=5, max_size=9), st.integers(1, 4), st.integers(0, 99))
def test_any_rounds_give_valid_labels_and_a_storable_history(rounds, most, seed):
    sites, generator = Sites(), np.random.default_rng(seed)
    for numbers in rounds:
        upper = np.triu(generator.choice([-10_000, 0, 10_000], (len(numbers),) * 2), 1)
        labels = sites.observe(sorted(numbers), upper + upper.T + np.diag([10_000] * len(numbers)), most)
        assert (len(labels), labels, max(labels) < most) == (len(numbers), by_first_appearance(labels), True)


def planted_round(generator, gap, noise, earlier_groups):
    """Arguments of `choose_clusters` for established sites in two or three groups that lead by about `gap`."""
    count = int(generator.integers(4, 11))
    labels = generator.permutation(count) % generator.integers(2, 4)
    errors = np.triu(generator.integers(-noise, noise + 1, (count, count)), 1)
    level = int(generator.integers(-3_000, 8_000))
    triangle = triangle_from_matrix(np.array(similarity(labels, level + gap, level)) + errors + errors.T)
    accounts = tuple(number.to_bytes(32, "big") for number in range(count))
    sites = tuple(ComparedSite(account, MAX_WEIGHT) for account in accounts)
    return ClusterHistory(sites, triangle, earlier_groups), accounts, triangle, int(generator.integers(2, 9))


@pytest.mark.parametrize("noise", [0, 1, 150])
@pytest.mark.parametrize(("earlier_groups", "threshold"), [(1, SPLIT_GAP), (2, MERGE_GAP), (3, MERGE_GAP)])
def test_skipping_the_spectral_clustering_changes_no_result(monkeypatch, noise, earlier_groups, threshold):
    generator = np.random.default_rng((noise, earlier_groups))
    gaps = (0, threshold - 300, threshold - 2, threshold - 1, threshold, threshold + 1, 1_500) * 3
    rounds = [planted_round(generator, gap, noise, earlier_groups) for gap in gaps]
    results = [choose_clusters.__wrapped__(*arguments) for arguments in rounds]
    monkeypatch.setattr(cluster_count, "_may_separate", lambda *_: True)
    assert [choose_clusters.__wrapped__(*arguments) for arguments in rounds] == results
    assert {history.groups > 1 for _, history in results} == {False, True}


def test_similar_sites_need_no_spectral_clustering(monkeypatch):
    monkeypatch.delattr(cluster_count, "spectral_partitions")
    assert Sites().play("aabbab", 5, within=7_001, between=7_002 - SPLIT_GAP) == "000000"


def test_only_edition_seven_has_the_term():
    assert [unsupported_term(ADAPTIVE, rules_of(edition)) for edition in (6, 7)] == ["adapts_clusters", ""]


def test_a_task_cannot_make_nodes_try_more_than_eight_clusters():
    for terms, clusters, fields in ((ADAPTIVE, 8, []), (ADAPTIVE, 9, ["specification.clusters"]), (TERMS, 9, [])):
        assert [fault.field for fault in terms_faults(replace(ORDER, clusters=clusters), terms)] == fields


def test_the_ledger_keeps_a_history_of_accepted_updates_until_the_task_ends():
    harness = ordered(ADAPTIVE, FOUR, rounds=4, clusters=8)
    assert [harness.play_round().aggregation.labels for _ in range(2)] == [(0, 0, 0, 0), (0, 0, 1, 1)]
    harness.labels = [0, 1, 1]
    assert play(harness, FAULTY).aggregation.labels == (0, 1, 1)
    assert [site.absence for site in CLUSTER_HISTORIES.get(harness.tree, harness.task_id).sites] == [1, 0, 0, 0]
    harness.play_round()
    assert CLUSTER_HISTORIES.get(harness.tree, harness.task_id) is None


@pytest.mark.parametrize("terms", [ADAPTIVE, TERMS])
def test_the_members_of_a_single_cluster_take_turns(terms):
    harness = ordered(terms, FOUR, rounds=9)
    harness.labels = [0] * 4
    rounds = [harness.play_round() for _ in range(9)]
    assert len({client.gross for settled in rounds for client in settled.clients}) == 1
    assert len({settled.aggregation.aggregator for settled in rounds[1:]}) == 4
