"""The measurements of private sums, with the chain's verdict: honest vectors pass, and broken ones do not."""

from dataclasses import fields, replace

import numpy as np
import pytest

from bflnode.consensus.chain.screen_records import MAX_NORM, SUM_SCALE, SumMeasurement
from bflnode.consensus.rounds.screening.sum_bounds import vector_verdict
from bflnode.fl.data.samples import Shard
from bflnode.fl.dp.accounting import task_cost
from bflnode.fl.engines import engine_for
from bflnode.fl.sums import screening
from bflnode.fl.sums.engine import RoundStart
from bflnode.fl.sums.noise import noisy_words
from bflnode.fl.sums.ring import LIMIT, SpoiltSumError, Total, total
from bflnode.fl.sums.task import NEWTON, SumTask
from tests.fl.sums import linear_data
from tests.fl.sums.class_means import test_class_means as heads
from tests.fl.sums.gam import tables

ROWS = 1500


def newton(classes, version=1):
    schema, model = linear_data.schema_of(classes).to_bytes(), f"linear/1x1x4/{classes}"
    task = SumTask(method=NEWTON, architecture_id=model, schema=schema, rounds=4, is_private=True, version=version)
    return engine_for(task), linear_data.sample(linear_data.true_model(classes), ROWS), 4


def gam(classes):
    return tables.engine_of(tables.schema_of(classes), 7), tables.sample(classes, ROWS)[0], 7


KINDS = {
    **{f"newton, {classes} classes": lambda classes=classes: newton(classes) for classes in (1, 2, 3)},
    **{f"gam, {classes} classes": lambda classes=classes: gam(classes) for classes in (1, 2, 3)},
    "newton, version 2": lambda: newton(1, version=2),
    "class means": lambda: (heads.ENGINE, heads.embeddings(ROWS, 1), 3),
}


def rounds(engine, data, count, epsilon=2.0, variance_multiple=1):
    """Each round's start, exact statistic and decoded noisy vector, of a task with one site."""
    start, cost = RoundStart(1, {}), task_cost(epsilon, len(data), is_fixed=True).models
    for number in range(1, count + 1):
        statistic = engine.statistic(start, Shard(data, data))
        variance = variance_multiple / (cost * engine.budget_share(number))
        vector = total([noisy_words(statistic, variance, bytes([number]) * 32).tobytes()], engine.length)
        yield start, statistic, vector
        result = engine.advance(start, vector)
        start = RoundStart(number + 1, result.model, result.state)


def verdict(engine, start, vector, count=ROWS, epsilon=2.0):
    return vector_verdict(SumMeasurement(*screening.measure(engine, start, vector)), [count], round(1000 * epsilon))


def test_the_measurement_has_the_chains_fields_and_units():
    assert screening.Measurement._fields == tuple(field.name for field in fields(SumMeasurement))
    assert (screening.SCALE, screening.MAX_MEASUREMENT) == (SUM_SCALE, MAX_NORM)


def test_a_hand_worked_measurement():
    """Round 2 of class means has sensitivity 1 and nine tenths of the budget."""
    values = np.zeros(heads.ENGINE.length)
    values[:2] = 30, -40
    start = RoundStart(2, {}, np.zeros(heads.DIMENSION).tobytes())

    assert screening.measure(heads.ENGINE, start, Total(values, 1, 4.0)) == (50_000, 2_000, 0, 144, 1_112)


@pytest.mark.parametrize("kind", KINDS)
def test_validators_know_every_rounds_sensitivity_and_counts(kind):
    engine, data, count = KINDS[kind]()
    for start, statistic, _ in rounds(engine, data, count):
        bounds = engine.bounds(start)

        assert np.array_equal(bounds.sensitivity, statistic.sensitivity)
        assert (statistic.values[bounds.counts] >= 0).all()
        assert statistic.values[bounds.counts].any() or (kind == "class means" and start.number > 1)


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(("epsilon", "variance_multiple"), [(0.5, 1), (2, 200), (100, 1)])
def test_the_most_unusual_honest_sites_pass(kind, epsilon, variance_multiple):
    """Equal extreme rows add up without cancelling. The registered count is five deviations too low."""
    engine, data, count = KINDS[kind]()
    equal = data.take(np.zeros(ROWS, int))
    extreme = replace(equal, inputs=1e4 * equal.inputs)
    one_person = replace(data, units=np.zeros(ROWS, np.uint64))
    for rows, registered in ((equal, ROWS - 50), (extreme, ROWS - 50), (one_person, 10), (data.take(np.arange(1)), 10)):
        for start, _, vector in rounds(engine, rows, count, epsilon, variance_multiple):
            assert verdict(engine, start, vector, registered, epsilon).is_accepted


@pytest.mark.parametrize("kind", KINDS)
def test_scaled_sums_garbage_one_huge_value_and_a_false_variance_fail_in_every_round(kind):
    engine, data, count = KINDS[kind]()
    garbage = np.random.default_rng(0).uniform(-LIMIT, LIMIT, engine.length)
    for start, _, vector in rounds(engine, data, count):
        spikes = [vector.values + 1e6 * (np.arange(engine.length) == at) for at in (0, engine.length - 1)]
        broken = [replace(vector, values=values) for values in (100 * vector.values, garbage, *spikes)]

        assert verdict(engine, start, vector).is_accepted
        for one in (*broken, replace(vector, noise_variance=1e9)):
            assert verdict(engine, start, one).is_oversized


@pytest.mark.parametrize("kind", KINDS)
def test_negated_sums_fail_by_their_counts(kind):
    engine, data, count = KINDS[kind]()
    start, _, vector = next(rounds(engine, data, count))
    found = verdict(engine, start, replace(vector, values=-vector.values))

    assert (found.norm <= found.maximum, found.is_oversized) == (True, True)


@pytest.mark.parametrize("kind", KINDS)
def test_an_invalid_solver_state_spoils_the_round(kind):
    engine, _, _ = KINDS[kind]()
    with pytest.raises(SpoiltSumError):
        engine.bounds(RoundStart(2, {}, b"damaged"))
