"""The engine of private heads, its privacy bounds, and the local blend."""

from dataclasses import replace
from hashlib import sha256

import numpy as np
import pytest

from benchmarks.private_heads import run_task
from bflnode.consensus.chain.sum_terms import CLASS_MEANS_ROUNDS
from bflnode.fl.data.samples import DatasetError, LabelledData, Shard, numbered_classes
from bflnode.fl.scoring.evaluation import log_probabilities
from bflnode.fl.sums.class_means import blend, budget, sums
from bflnode.fl.sums.class_means.engine import ClassMeansEngine, self_influence
from bflnode.fl.sums.engine import RoundResult, RoundStart
from bflnode.fl.sums.ring import SpoiltSumError, Total
from bflnode.fl.sums.scoring import linear_outputs
from bflnode.fl.tensors.weights import serialize

CLASSES, DIMENSION = 6, 24
ENGINE = ClassMeansEngine(CLASSES, DIMENSION)
MEANS = np.random.default_rng(0).normal(size=(CLASSES, DIMENSION)) + 1


def embeddings(rows, seed, *, persons=0, classes=range(CLASSES)):
    generator = np.random.default_rng(seed)
    labels = generator.choice(classes, rows)
    inputs = 8 * sums.directions(MEANS[labels] + 1.6 * generator.normal(size=(rows, DIMENSION)))
    units = generator.integers(0, persons, rows).astype(np.uint64) if persons else None
    return LabelledData(inputs.astype(np.float32)[:, None, None], labels, numbered_classes(CLASSES), units=units)


def site(data):
    return Shard(data, data)


def accuracy(model, data):
    return np.mean(linear_outputs(model, data.inputs).argmax(axis=1) == data.labels)


def test_the_three_rounds_share_the_whole_budget():
    assert budget.ROUNDS == CLASS_MEANS_ROUNDS
    assert [ENGINE.budget_share(number) for number in range(5)] == [0, 0.05, 0.9, 0.05, 0]


@pytest.mark.parametrize("persons", [0, 8])
@pytest.mark.parametrize("state_size", [1e-6, 1, 1e12])
@pytest.mark.parametrize("number", [1, 2, 3])
def test_removing_a_unit_changes_a_vector_by_at_most_its_sensitivity(number, state_size, persons):
    data = embeddings(40, 1, persons=persons)
    data.inputs[:12] *= np.array([0, 1e-30, 1e30, 50] * 3, np.float32)[:, None, None, None]
    data.inputs[12:20] = data.inputs[12]
    state = state_size * np.random.default_rng(2).normal(size=(CLASSES + 1, DIMENSION)).clip(-2, 2)
    state[2:4] = state[1]  # ties between classes
    start = RoundStart(number, {}, state[: (0, 1, CLASSES + 1)[number - 1]].tobytes())
    whole, units = ENGINE.statistic(start, site(data)), np.arange(40) if data.units is None else data.units
    is_used = whole.sensitivity > 0

    rest = (ENGINE.statistic(start, site(data.take(np.flatnonzero(units != unit)))) for unit in np.unique(units))
    changes = [np.linalg.norm((whole.values - one.values)[is_used] / whole.sensitivity[is_used]) for one in rest]

    assert 0.5 < max(changes) <= 1
    assert not whole.values[~is_used].any()


def test_chunks_keep_persons_whole():
    data = embeddings(50, 1, persons=7)
    sizes = [size for rows in sums.chunks(data, 4) for size in np.bincount(rows.persons)]
    assert sizes == list(np.unique(data.units, return_counts=True)[1])


def test_without_noise_the_head_is_the_nearest_class_mean_classifier_of_the_pooled_rows():
    data, result = embeddings(300, 1), RoundResult({})
    for number in (1, 2):
        start = RoundStart(number, result.model, result.state)
        values = sum(ENGINE.statistic(start, site(data.take(rows))).values for rows in np.split(np.arange(300), 3))
        result = ENGINE.advance(start, Total(values, 3))

    centred = (data.inputs[:, 0, 0] - data.inputs[:, 0, 0].mean(axis=0)) / 8
    units = centred / np.linalg.norm(centred, axis=1, keepdims=True)
    means = np.array([units[data.labels == label].mean(axis=0) for label in range(CLASSES)])
    expected = 20 * centred @ (means / np.linalg.norm(means, axis=1, keepdims=True)).T
    found = linear_outputs(result.model, data.inputs)
    assert log_probabilities(found) == pytest.approx(log_probabilities(expected), abs=1e-3)
    rows, state = next(sums.chunks(data)), np.frombuffer(result.state).reshape(-1, DIMENSION)
    own = (expected - 20 * sums.left_out_logits(rows, state[0], state[1:]))[np.arange(300), data.labels]
    assert self_influence(result.model) == pytest.approx(own.mean(), rel=0.6)


def test_validators_results_are_pinned_to_the_bit():
    result, digest = RoundResult({}), sha256()
    for number in (1, 2, 3):
        values = (np.arange(ENGINE.length) * 7919 % 1009 - 400) / 7
        if number == 3:
            values[:6] = 1, 2, 4, 8, 16, 5
        result = ENGINE.advance(RoundStart(number, result.model, result.state), Total(values, 3, 2.5))
        digest.update(result.state + (serialize(result.model) if result.model else b""))
    assert digest.hexdigest()[:16] == "473368b82fd1ed7d"


@pytest.mark.parametrize("size", [0, 2.0**-24, -(2.0**40), 2.0**40])
def test_any_sum_gives_finite_weights(size):
    result = RoundResult({})
    for number in (1, 2, 3):
        total = Total(np.full(ENGINE.length, size, np.float64), 3)
        result = ENGINE.advance(RoundStart(number, result.model, result.state), total)
    assert all(np.isfinite(part).all() for part in result.model.values())
    assert all(np.isfinite(part).all() for part in blend.blended(result.model, embeddings(9, 1)).values())


@pytest.mark.parametrize("state", [b"short", np.full(DIMENSION, np.nan).tobytes()])
def test_a_damaged_state_is_refused(state):
    with pytest.raises(DatasetError, match="solver state"):
        ENGINE.statistic(RoundStart(2, {}, state), site(embeddings(5, 1)))
    with pytest.raises(SpoiltSumError):
        ENGINE.advance(RoundStart(2, {}, state), Total(np.zeros(ENGINE.length), 3))


SITES = [site(embeddings(40, seed, classes=np.arange(seed, seed + 4) % CLASSES)) for seed in range(20)]
TEST = embeddings(3000, 99)


def test_shared_noise_gives_a_calibrated_head_that_beats_local_noise():
    shared, local = (run_task(SITES, noise, 1).model for noise in ("shared", "local"))

    confidence = np.exp(log_probabilities(linear_outputs(shared, TEST.inputs))).max(axis=1).mean()

    assert accuracy(shared, TEST) > accuracy(local, TEST) + 0.05
    assert confidence == pytest.approx(accuracy(shared, TEST), abs=0.05)


@pytest.mark.parametrize("rounds", [(2, 3), (1, 3), (1, 2)])
def test_a_task_with_a_failed_round_still_ends_with_a_usable_head(rounds):
    assert accuracy(run_task(SITES, "shared", 1, rounds=rounds).model, TEST) > 0.45


def test_the_blend_beats_both_the_global_head_and_training_alone():
    model, tests = run_task(SITES, "shared", 1).model, []
    for one in SITES:
        test = TEST.take(np.flatnonzero(np.isin(TEST.labels, one.train.labels)))
        models = (blend.blended(model, one.train), model, blend.local_only(one.train))
        tests.append([accuracy(each, test) for each in models])
    personalised, shared, alone = np.mean(tests, axis=0)
    assert personalised > max(shared, alone) + 0.01


@pytest.mark.parametrize(("rows", "persons"), [(12, 0), (30, 9), (90, 2)])
def test_left_out_predictions_equal_those_of_refitting_without_the_person(rows, persons):
    [data] = sums.chunks(embeddings(rows, 1, persons=persons))
    mean, targets = data.inputs.mean(axis=0), np.eye(CLASSES)[data.labels]
    design, parts = np.column_stack([data.inputs - mean, np.ones(rows)]), sums.contributions(data, mean)
    penalty = np.diag([blend.RIDGE] * DIMENSION + [blend.INTERCEPT_RIDGE])
    ridge, nearest = blend._Ridge(data, mean).fit(targets).left_out, sums.left_out_logits(data, mean, targets.T @ parts)
    for person in np.unique(data.persons):
        own, rest = data.persons == person, data.persons != person
        refitted = np.linalg.solve(design[rest].T @ design[rest] + penalty, design[rest].T @ targets[rest])
        assert ridge[own] == pytest.approx(design[own] @ refitted, abs=1e-8)
        assert nearest[own] == pytest.approx(design[own, :-1] @ sums.directions(targets[rest].T @ parts[rest]).T)


@pytest.mark.parametrize("data", [embeddings(1, 1), embeddings(7, 1, persons=1), embeddings(7, 1, classes=[2])])
def test_a_tiny_site_gets_a_finite_blend(data):
    model = run_task(SITES[:3], "shared", 1).model
    assert all(np.isfinite(part).all() for part in blend.blended(model, data).values())


def test_a_large_site_is_sampled_and_a_malicious_head_is_ignored(monkeypatch):
    monkeypatch.setattr(blend, "MAX_ROWS", 100)
    monkeypatch.setattr(blend, "MAX_STACKED_LOGITS", 50 * CLASSES)
    data = replace(TEST, units=np.arange(len(TEST), dtype=np.uint64) // 2)
    huge = {"decision.bias": np.zeros(CLASSES, "f"), "decision.weight": np.full((CLASSES, DIMENSION), 1e30, "f")}

    model = blend.blended(huge, data)

    assert serialize(model) == serialize(blend.local_only(data))
    assert accuracy(model, TEST) > 0.7
