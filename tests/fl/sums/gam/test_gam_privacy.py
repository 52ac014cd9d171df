"""No person changes a `gam` vector by more than its sensitivity, whatever the rows, the schema and the state are."""

from dataclasses import replace
from functools import cache

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from bflnode.fl.data.samples import DatasetError, Shard
from bflnode.fl.sums.engine import RoundStart
from bflnode.fl.sums.gam.state import Scales, State
from bflnode.fl.sums.ring import SpoiltSumError, Total
from bflnode.fl.tables.schemas.columns import NumberColumn
from tests.fl.sums.gam.tables import engine_of, fitted, sample, schema_of

OTHERS = 8


@cache
def trained(classes):
    schema = schema_of(classes)
    return State.from_bytes(fitted(schema, sample(classes, 1000)[0], sites=1).state, engine_of(schema).design)


def change(engine, start, data, rows):
    """The L2 norm, in sensitivities, by which the first rows change the vector."""
    whole, rest = (engine.statistic(start, Shard(one, one)) for one in (data, data.take(np.arange(rows, len(data)))))
    is_used = whole.sensitivity > 0
    assert np.array_equal(whole.sensitivity, rest.sensitivity)
    assert not whole.values[~is_used].any()
    return np.linalg.norm((whole.values - rest.values)[is_used] / whole.sensitivity[is_used])


def with_person(data, rows, *, is_repeated):
    """The first rows become one person's; if they are repeated, their contributions add up in one direction."""
    units = np.maximum(np.arange(len(data)), rows - 1)
    data = data.take(units) if is_repeated else data
    return replace(data, units=units.astype("u8") if rows > 1 else None)


@pytest.mark.slow
@settings(max_examples=150, deadline=None)
@given(
    st.sampled_from([1, 2, 5]), st.sampled_from([1, 2, 17, 300]), st.sampled_from([1, 5, 5, 10]), st.integers(0, 2**32)
)
def test_one_person_stays_within_the_sensitivity_whatever_the_schema_and_state(classes, rows, number, seed):
    generator = np.random.default_rng(seed)

    def wild(*shape):
        return generator.normal(size=shape) * generator.choice([0, 1e-30, 1e-9, 1, 1, 1, 30, 1e30])

    def sometimes(true, false):
        return false if generator.random() < 0.6 else true

    schema, state = replace(schema_of(classes), clip=1e300), trained(classes)
    if classes == 1:
        target = NumberColumn(name="y", centre=wild(), scale=abs(wild()) + 1e-300)
        schema = replace(schema, numeric_target=sometimes(schema.numeric_target, target))
    shares = tuple(sometimes(one, wild(len(one))) for one in state.terms.shares)
    terms = replace(state.terms, shares=tuple(np.clip(one, 1e-12, 1) for one in shares))
    state = replace(
        state,
        scales=sometimes(replace(state.scales, person_rows=4.0), Scales(*(abs(wild()) for _ in range(6)))),
        terms=replace(terms, shares=shares),
        offsets=wild(len(state.offsets)),
        variances=sometimes(state.variances, wild(len(state.variances))),
        point=wild(terms.features, state.point.shape[1]),
        history=(),
    )
    data, _ = sample(classes, rows + OTHERS, seed)
    data = replace(data, inputs=sometimes(data.inputs, wild(*data.inputs.shape).astype("f4")))
    if classes == 1:
        data = replace(data, targets=sometimes(data.targets, np.clip(wild(len(data)), -1e19, 1e19).astype("f4")))
    data = with_person(data, rows, is_repeated=generator.random() < 0.7)
    engine = engine_of(schema, version=int(generator.integers(1, 3)))

    assert change(engine, RoundStart(number, {}, state.to_bytes() if number > 1 else b""), data, rows) <= 1


@pytest.mark.parametrize(("classes", "version"), [(1, 1), (1, 2), (2, 2), (5, 2)])
@pytest.mark.parametrize("number", [1, 5, 10])
def test_the_worst_person_nearly_reaches_the_sensitivity(classes, version, number):
    """So no budget is wasted, and a bound that is slightly too weak shows."""
    state = trained(classes)
    confident = np.eye(*state.point.shape) * 50
    state = replace(state, point=confident, scales=replace(state.scales, person_rows=4.0))
    data = with_person(sample(classes, 30 + OTHERS)[0], 30, is_repeated=True)
    data = replace(data, labels=np.full(len(data), int(classes > 2)))
    if classes == 1:
        data = replace(data, targets=np.full(len(data), -1e6, "f4"))
    start = RoundStart(number, {}, state.to_bytes() if number > 1 else b"")
    assert 0.97 < change(engine_of(schema_of(classes), version=version), start, data, 30) <= 1


def edited(position, value):
    def edit(data):
        values = np.frombuffer(data).copy()
        values[position] = value
        return values.tobytes()

    return edit


FIRST_PAIR = 3 + 6 + 64 + 64 + 4 + 3


@pytest.mark.parametrize(
    ("damage", "reason"),
    [
        (lambda data: data[:-1], "not a multiple of 8"),
        (lambda data: data[:-8], "too short"),
        (lambda data: data + bytes(8), "too long"),
        (edited(-1, np.nan), "not finite"),
        (edited(4, np.inf), "not finite"),
        (edited(500, 1e41), "too large"),
        (edited(1, 1e9), "whole number from 0 to 20"),
        (edited(2, 0.5), "whole number from 0 to 7"),
        (edited(FIRST_PAIR, -1), "whole number from 0 to 3"),
        (edited(FIRST_PAIR, 0), "invalid pair"),
        (edited(slice(FIRST_PAIR, FIRST_PAIR + 4), [1, 0, 1, 0]), "invalid pair"),
    ],
)
def test_a_malformed_state_is_refused_by_sites_and_spoils_the_round(damage, reason):
    engine, (data, _) = engine_of(schema_of(2)), sample(2, 10)
    start = RoundStart(5, {}, damage(trained(2).to_bytes()))
    with pytest.raises(DatasetError, match=reason):
        engine.statistic(start, Shard(data, data))
    with pytest.raises(SpoiltSumError, match=reason):
        engine.advance(start, Total(np.zeros(engine.length), 3, 1.0))


def test_another_schemas_data_is_refused():
    data, _ = sample(3, 10)
    with pytest.raises(DatasetError, match="not encoded with the task's schema"):
        engine_of(schema_of(2)).statistic(RoundStart(1, {}), Shard(data, data))
