"""The formulas of docs/internals/gam.md, written again from that page, give the code's values."""

from dataclasses import replace
from statistics import median_low

import numpy as np
import pytest

from bflnode.fl.data.samples import Shard
from bflnode.fl.engines import update_bytes
from bflnode.fl.sums import ring
from bflnode.fl.sums.contribution import newton_coalitions, validation_loss
from bflnode.fl.sums.engine import RoundStart
from bflnode.fl.sums.gam.scaling import scaling
from bflnode.fl.sums.gam.state import State
from bflnode.fl.sums.noise import noisy_words
from bflnode.fl.tables.schemas.columns import CategoryColumn
from tests.fl.sums.gam.tables import COLUMNS, engine_of, sample, schema_of, task_of

SIZES = (300, 100, 40, 160)
"""Unequal sites, so that some updates are clipped."""

MANY_LEVELS = CategoryColumn(name="many", levels=tuple(map(str, range(400))))


def played(classes, rounds):
    """The start, the sites' vectors and the result of each round."""
    engine, state = engine_of(schema_of(classes)), b""
    sites = [sample(classes, rows, seed)[0] for seed, rows in enumerate(SIZES)]
    for number in range(1, rounds + 1):
        start = RoundStart(number, {}, state)
        sums = [engine.statistic(start, Shard(site, site)) for site in sites]
        vectors = [noisy_words(one, 4.0, bytes([number, site]) * 16).tobytes() for site, one in enumerate(sums)]
        result = engine.advance(start, ring.total(vectors, engine.length))
        state = result.state
        yield start, vectors, result


def values_of(vectors):
    """Each vector's values, and σ."""
    words = np.array([np.frombuffer(vector, "<i8") for vector in vectors]) / 2**24
    return words[:, :-2], words[:, -2].sum() ** 0.5


def global_model(state, theta, schema):
    """The tensors that depend on the coefficients."""
    terms, scores, classes = state.terms, theta.shape[1], len(schema.class_names)
    curves, cores = np.zeros((64 * schema.features, scores)), np.zeros((20, 12, 12, scores))
    cell, feature = 0, 1
    for functions in (basis.functions for basis in terms.bases):
        curves[cell : cell + len(functions)] = functions @ theta[feature : feature + functions.shape[1]]
        cell, feature = cell + len(functions), feature + functions.shape[1]
    for index, pair in enumerate(terms.pairs):
        later, earlier = (min(12, terms.bases[column].functions.shape[1]) for column in pair)
        cores[index, :later, :earlier] = theta[feature : feature + later * earlier].reshape(later, earlier, scores)
        feature += later * earlier
    b, target = theta[0] + state.offsets, schema.numeric_target
    bias = target.centre + target.scale * b if target else np.concatenate([-b / 2, b / 2]) if classes == 2 else b
    weights = [[target.scale]] if target else [[-0.5], [0.5]] if classes == 2 else np.eye(scores)
    layer = {"decision.weight": np.hstack([np.zeros((classes, schema.features)), weights]), "decision.bias": bias}
    return {
        name: one.astype("f4").astype("f8") for name, one in {"curves": curves, "pairs.cores": cores, **layer}.items()
    }


def gains(before, after, factors, sigma, gradient, classes):
    """Steps 2 to 5, as far as they give the gains. H, D and the new variances are read from the new state."""
    features, scores = before.point.shape
    h, history = after.scales.curvature, [(one.point, one.slope.copy(), one.error.copy()) for one in before.history]
    slope, error = gradient / (factors[:, None] * h), (sigma / (factors * h)) ** 2
    if before.steps == 3:
        known = 1 + sum(basis.functions.shape[1] for basis in before.terms.bases)
        for _, slopes, errors in history:
            slopes[known:], errors[known:] = slope[known:], (len(history) + 1) * error[known:]
    thetas, slopes, errors = map(np.array, zip(*history, (before.point, slope, error), strict=True))
    sampling = (1.5 * after.scales.deviation**2 if classes == 1 else 0.7) / h

    def ridges(error, variances):
        priors = before.terms.feature_variances(variances[: len(before.variances)])
        return ((error + sampling) / priors * (np.arange(features) > 0))[:, None]

    ridge = ridges(1 / (1 / errors).sum(axis=0), before.variances)
    misses = ((slopes - ridge * thetas) / np.sqrt(1 + ridge)).reshape(len(thetas), -1)
    products = misses @ misses.T
    weights = np.linalg.solve(products + np.diag(0.001 * products.diagonal() + 1e-12), np.ones(len(thetas)))
    weights /= weights.sum()
    ridge = ridges(weights**2 @ errors, after.variances)
    step = 0.7 * np.tensordot(weights, slopes - ridge * thetas, 1) / (1 + 0.7 * ridge)
    q = min(1, 1.5 * scores**0.5 / np.linalg.norm(step))
    return max(weights[-1], 1 / len(weights)) * q * 0.7 / ((1 + 0.7 * ridge) * factors[:, None] * h)


def loss(model, shapes, data):
    """The loss of a model with the columns `COLUMNS`; `shapes` has its other tensors."""
    t = (2 * np.arange(1, 63) / 63 - 1) / 1.4
    x, edges = data.inputs[:, 0, 0], (2 * t / (1 - abs(t))).astype("f4")
    first, second = ((x[:, [column]] >= edges).sum(axis=1) for column in (0, 1))
    cells = first, np.where(x[:, 2] > 0, 63, second), x[:, 3:6].argmax(axis=1), (x[:, 6] > 0).astype(int)
    scores = sum(model["curves"][start + cell] for start, cell in zip((0, 64, 128, 132), cells, strict=True))
    for columns, starts, core in zip(shapes["pairs.columns"], shapes["pairs.start"], model["pairs.cores"], strict=True):
        bases = (shapes["pairs.bases"][start + cells[column]] for start, column in zip(starts, columns, strict=True))
        scores = scores + np.einsum("ra,rb,abs->rs", *bases, core, dtype="f8")
    outputs = np.hstack([x, scores]) @ model["decision.weight"].T + model["decision.bias"]
    if data.targets is None:
        losses = np.log(np.exp(outputs).sum(axis=1)) - outputs[np.arange(len(x)), data.labels]
    else:
        losses = ((outputs[:, 0] - data.targets) / data.targets.astype("f8").std()) ** 2 / 2
    return round(np.minimum(losses, 8).mean() * 1e6)


@pytest.mark.parametrize("classes", [1, 2, 5])
@pytest.mark.parametrize("columns", [COLUMNS, COLUMNS[3:], (MANY_LEVELS,), (*COLUMNS, MANY_LEVELS) * 2])
def test_the_schema_gives_the_size_of_a_vector(classes, columns):
    columns = [replace(column, name=f"c{index}") for index, column in enumerate(columns)]
    levels, d, scores = [len(getattr(one, "levels", ())) for one in columns], len(columns), {2: 1}.get(classes, classes)
    m = [min(count, 128) or 24 + one.has_indicator for count, one in zip(levels, columns, strict=True)]
    features = 1 + sum(m) + min(20, d * (d - 1) // 2) * min(12, max(m)) ** 2
    counts = sum((count or 63) + 1 for count in levels) + max(classes, 2) + 1

    assert update_bytes(task_of(schema_of(classes, columns))) == 8 * (max(counts, (2 + features) * scores + 3) + 2)


def test_the_first_numeric_intercept_is_shrunk_by_its_variance():
    [(_, vectors, result)] = played(1, 1)
    (values, sigma), factor = values_of(vectors), (2 / (4 + 3)) ** 0.5
    e = sigma / factor
    counts = np.maximum(values.sum(axis=0)[135:137] / factor, 0) + 0.5 * e
    mean = 2 * (counts[1] - counts[0]) / counts.sum()

    state = State.from_bytes(result.state, engine_of(schema_of(1)).design)
    assert state.point[0, 0] == pytest.approx(mean * 0.25 / (0.25 + 8 * (e / counts.sum()) ** 2), rel=1e-12)


def test_unsent_sums_get_noise_and_new_pairs_have_only_zeros_in_the_history():
    *_, (start, vectors, result) = played(2, 4)
    before, after = (State.from_bytes(one, engine_of(schema_of(2)).design) for one in (start.state, result.state))
    known, features = before.terms.features, after.terms.features
    history = np.frombuffer(result.state, "<f8")[-3 * 3 * features :].reshape(3, 3, features)

    assert np.flatnonzero(values_of(vectors)[0][0]).tolist() == list(range(2 + known + 3))
    assert (features > known, history[:, :, known:].any(), history[:, 2, :known].all()) == (True, False, True)


@pytest.mark.parametrize("classes", [1, 2, 3])
def test_the_coalitions_have_the_codes_losses(classes):
    """In the first two gradient rounds, the one that adds the pairs, and the two after it."""
    schema, data, n = schema_of(classes), sample(classes, 100, 9)[0], len(SIZES)
    design = engine_of(schema).design
    for start, vectors, result in list(played(classes, 6))[1:]:
        before, after = State.from_bytes(start.state, design), State.from_bytes(result.state, design)
        (values, sigma), (features, scores) = values_of(vectors), before.point.shape
        own = values[:, 2 * scores + 3 :][:, : features * scores].reshape(n, features, scores)
        c = gains(before, after, scaling(design, before, is_last=False).gradient, sigma, own.sum(axis=0), classes)
        added = ((0, len(after.point) - features), (0, 0))
        theta = after.point - np.pad(c * own.sum(axis=0), added)
        idle, *models = (global_model(after, theta + np.pad(n * c * one, added), schema) for one in (0, *own))
        updates = [{name: model[name] - idle[name] for name in idle} for model in models]
        for part in (["decision.bias"], ["curves", "pairs.cores"]):
            norms = [sum(np.square(update[name]).sum() for name in part) ** 0.5 for update in updates]
            for update, norm in zip(updates, norms, strict=True):
                update |= {name: update[name] * min(1, median_low(norms) / norm) for name in part}

        coalitions = newton_coalitions(task_of(schema), start, vectors)
        for members in (0b0000, 0b0001, 0b1011, 0b1111):
            chosen = [update for site, update in enumerate(updates) if members >> site & 1]
            model = {name: (idle[name] + sum(one[name] for one in chosen) / n).astype("f4") for name in idle}
            stated = validation_loss(coalitions.model(members), data, "gam")
            assert loss(model, result.model, data) == pytest.approx(stated, abs=1), (start.number, members)
