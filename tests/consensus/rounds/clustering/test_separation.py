"""The scale-free test for groups, on planted similarities."""

import hashlib

import numpy as np
import pytest

from bflnode.consensus.codec.types import MAX_CLIENTS
from bflnode.consensus.rounds.clustering.separation import MIN_GAP, find_groups
from bflnode.consensus.rounds.clustering.spectral import by_first_appearance
from bflnode.consensus.state.task_tables import ClusterHistory

from .test_cluster_count import Sites


def planted(kinds, level, gap, noise=0, effects=0, seed=0):
    """Uniform errors up to `noise`, from a hash, so that no version of numpy changes them."""
    count, labels = len(kinds), np.array(list(kinds))
    words = np.frombuffer(hashlib.shake_256(bytes([seed])).digest(2 * count * count), "<u2").astype(np.int64)
    errors = np.triu(words.reshape(count, count) % (2 * noise + 1) - noise, 1)
    own = np.zeros(count, np.int64) + effects
    matrix = level + gap * (labels[:, None] == labels) + errors + errors.T + np.add.outer(own, own)
    np.fill_diagonal(matrix, 10_000)
    return matrix


def found(matrix, earlier_count=1, most=8):
    labels = {site: label for label, group in enumerate(find_groups(matrix, earlier_count, most)) for site in group}
    return "".join(str(labels[site]) for site in range(len(matrix)))


def scale_free():
    sites = Sites()
    sites.history = ClusterHistory(is_scale_free=True)
    return sites


@pytest.mark.parametrize("kinds", ["0101", "00011", "000011", "012012", "00112233", "000001111222"])
@pytest.mark.parametrize("scale", [1, 6])
def test_the_result_does_not_depend_on_the_scale(kinds, scale):
    assert found(planted(kinds, 2_000, 600 * scale, 80 * scale)) == kinds
    assert found(planted(kinds, 2_000, 0, 300 * scale)) == "0" * len(kinds)


def test_a_small_gap_forms_no_groups_however_regular():
    assert [found(planted("0011", 5_000, gap)) for gap in (MIN_GAP - 1, MIN_GAP)] == ["0000", "0011"]


def test_sizes_neither_hide_groups_nor_form_them():
    effects = [-900, -300, 0, 900, -700, 100, 400, 800]
    assert found(planted("00001111", 4_000, 700, 60, effects)) == "00001111"
    assert found(planted("00000000", 4_000, 0, 60, [-1_000] * 4 + [1_000] * 4)) == "00000000"


def test_groups_that_exist_need_only_the_gap():
    matrix = planted("00001111", 4_000, 1_000, 800)
    assert [found(matrix, earlier_count) for earlier_count in (1, 2)] == ["00000000", "00001111"]


def test_some_groups_may_be_closer_than_others():
    assert (
        found(planted("001122", 0, 800, 50) + planted("000011", 0, 4_000) - 10_000 * np.eye(6, dtype=int)) == "001122"
    )


def test_the_sums_hold_the_most_sites_with_extreme_similarities():
    kinds = "01" * (MAX_CLIENTS // 2)
    assert found(planted(kinds, -10_000, 20_000), most=2) == kinds


def test_three_rounds_suffice_however_low_the_similarities():
    sites = scale_free()
    assert [sites.play("aabb", within=1_200, between=600) for _ in range(3)] == ["0000", "0000", "0011"]


@pytest.mark.parametrize("early", ["0000", "0011"])
def test_rounds_after_convergence_change_nothing(early):
    sites = scale_free()
    sites.play(early, 5)
    assert sites.play("abab", 50, within=300, between=-6_000) == early


def test_vectors():
    """Edition 9's choices near the thresholds, which no later version may change."""
    digest, counts = hashlib.sha256(), set()
    for seed, kinds in enumerate(["0101", "00011", "000011", "012012", "00112233", "000001111222"] * 4):
        sites = scale_free()
        for number in range(8):
            present = [site for site in range(len(kinds)) if site != number - 4]
            matrix = planted(kinds, 1_000 + 300 * number, 250 + 40 * seed, 500, seed=8 * seed + number)
            labels = sites.observe(present, matrix[np.ix_(present, present)])
            assert labels == by_first_appearance(labels)
            digest.update(bytes(labels) + sites.history.to_bytes())
            counts.add(max(labels) + 1)
    assert counts == {1, 2, 3, 4}
    assert digest.hexdigest() == "a9bae4c0914558246fe2953c979dc867173e8454b5a9400771909104f888fc12"


def test_vectors_of_a_fixed_number():
    """Edition 9's clusters with absent and late sites, which no later version may change."""
    digest, counts = hashlib.sha256(), set()
    for seed, kinds in enumerate(["0101", "00011", "012012", "00112233", "000001111222"] * 3):
        sites = Sites()
        sites.history = ClusterHistory(is_scale_free=True, is_fixed=True)
        for number in range(10):
            present = [site for site in range(len(kinds) - (number < seed % 8)) if site != number - 4]
            matrix = planted(kinds, 3_000 - 500 * number, 250 + 40 * seed, 500, seed=10 * seed + number)
            labels = sites.observe(present, matrix[np.ix_(present, present)], most=2 + seed % 3)
            digest.update(bytes(labels) + sites.history.to_bytes())
            counts.add(max(labels) + 1)
    assert counts >= {2, 3, 4}
    assert digest.hexdigest() == "791a6ea25b8bb61395be37abcfd97fc4ee225a4dd86f7d205c7072d25e241fae"


@pytest.mark.parametrize("count", [2, 3, 4, 5])
def test_trying_all_splits_of_few_sites_first_changes_no_result(monkeypatch, count):
    random = np.random.default_rng(count)
    cases = []
    for _ in range(60):
        sides = random.integers(0, 2, count)
        upper = np.triu(random.integers(0, 400, (count, count)) + random.integers(900) * (sides[:, None] == sides), 1)
        cases.append((upper + upper.T + 10_000 * np.eye(count, dtype=np.int64), int(random.integers(1, 3)), 5))
    found = [find_groups(*case) for case in cases]
    assert {len(groups) for groups in found} == ({1, 2} if count >= 4 else {1})

    monkeypatch.setattr("bflnode.consensus.rounds.clustering.separation.MAX_TRIED_SITES", 0)
    assert found == [find_groups(*case) for case in cases]
