"""The batched k-means against a plain reference that takes one start at a time, on points with many ties."""

import numpy as np
import pytest

from bflnode.consensus.rounds.clustering import spectral

from .test_spectral import noise, planted, planted_labels, symmetric


def squared_distances(points, centres):
    return ((points[:, np.newaxis] - centres) ** 2).sum(axis=2)


def reference_starts(points, clusters):
    distances = squared_distances(points, points)
    greedy = [distances.sum(axis=1).argmin()]
    while len(greedy) < clusters:
        greedy.append(np.minimum(distances, distances[greedy].min(axis=0)).sum(axis=1).argmin())
    yield greedy
    for first in sorted({index * len(points) // spectral.START_LIMIT for index in range(spectral.START_LIMIT)}):
        farthest = [first]
        while len(farthest) < clusters:
            farthest.append(distances[farthest].min(axis=0).argmax())
        yield farthest


def move_centres(points, labels, centres):
    for label in set(labels.tolist()):
        members = points[labels == label]
        centres[label] = members.sum(axis=0) // len(members)


def reference_run(points, centres):
    """The inertia and the labels after Lloyd's passes and Hartigan's moves."""
    everyone = np.arange(len(points))
    labels = squared_distances(points, centres).argmin(axis=1)
    for _ in range(spectral.LLOYD_LIMIT):
        move_centres(points, labels, centres)
        previous, labels = labels, squared_distances(points, centres).argmin(axis=1)
        if np.array_equal(labels, previous):
            break
    for move in range(spectral.MOVE_LIMIT + 1):
        move_centres(points, labels, centres)
        distances, sizes = squared_distances(points, centres), np.bincount(labels, minlength=len(centres))
        savings = distances[everyone, labels] * sizes[labels] // np.maximum(1, sizes[labels] - 1)
        changes = distances * sizes // (sizes + 1) - savings[:, np.newaxis]
        changes[everyone, labels] = 0
        if changes.min() >= 0 or move == spectral.MOVE_LIMIT:
            break
        client, label = divmod(changes.argmin(), len(centres))
        labels[client] = label
    return distances[everyone, labels].sum(), labels


def reference_k_means(points, clusters):
    runs = [reference_run(points, points[start]) for start in reference_starts(points, clusters)]
    return min(runs, key=lambda run: run[0])[1]


def lattice_points(random, sites, clusters):
    """Points of norm at most 1 on a coarse lattice, so that many coincide or are equally far apart.

    With a spacing of 1, rounding decides most steps.
    """
    columns, reach = random.integers(1, clusters + 1), random.choice([1, 1, 2, 5, 1000])
    spacing = random.choice([1, 3, (1 << spectral.POINT_BITS) // (reach * columns)])
    return random.integers(-reach, reach + 1, (sites, columns)) * spacing


def assert_same_labels(seed, sites, cases):
    random = np.random.default_rng((seed, sites))
    for case in range(cases):
        clusters = int(random.integers(2, min(sites, 9)))
        points = lattice_points(random, sites, clusters)
        assert spectral._k_means(points, clusters).tolist() == reference_k_means(points, clusters).tolist(), case


@pytest.mark.parametrize(("sites", "cases"), [(4, 20), (5, 15), (8, 10), (13, 6), (20, 5), (64, 3), (256, 1)])
def test_labels_are_those_of_one_start_at_a_time(sites, cases):
    assert_same_labels(0, sites, cases)


@pytest.mark.slow
@pytest.mark.parametrize("sites", [4, 6, 7, 11, 12, 25, 40, 100, 255, 256])
def test_labels_are_those_of_one_start_at_a_time_in_many_more_cases(sites):
    assert_same_labels(1, sites, 1000 // sites)


def test_a_cluster_that_is_left_empty_keeps_its_centre():
    points, centres = np.array([[0], [10], [11]]), np.array([[[5], [100]], [[0], [10]]])
    assert spectral._lloyd(points, centres).tolist() == [[0, 0, 0], [0, 1, 1]]


@pytest.mark.parametrize(("passes", "moves"), [(0, 0), (1, 0), (0, 3), (1, 1)])
def test_each_run_stops_at_the_limits_of_passes_and_moves(monkeypatch, passes, moves):
    monkeypatch.setattr(spectral, "LLOYD_LIMIT", passes)
    monkeypatch.setattr(spectral, "MOVE_LIMIT", moves)
    assert_same_labels(2, 40, 8)


@pytest.mark.parametrize("sites", [4, 9, 20, 50])
def test_spectral_partitions_are_those_of_one_start_at_a_time(monkeypatch, sites):
    matrices = [
        symmetric(noise(sites, sites, 10_000)),
        symmetric(noise(sites, sites, 1) * 5_000),
        planted(planted_labels(sites, 2), amplitude=0),
    ]

    def partitions():
        return [list(spectral.spectral_partitions(matrix, min(5, sites - 1))) for matrix in matrices]

    batched = partitions()
    monkeypatch.setattr(spectral, "_k_means", reference_k_means)
    assert batched == partitions()
