"""Newton's method on sums: the quality of its models, its sensitivity bound, and its determinism."""

import os
import subprocess
import sys
import tracemalloc
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from benchmarks.tabular_network import engine_of, run_task, task_of
from bflnode.fl.data.samples import DatasetError, Shard, concatenated
from bflnode.fl.sums.engine import RoundStart, UnsupportedTaskError
from bflnode.fl.sums.newton.budget import budget_share
from bflnode.fl.sums.newton.engine import newton_engine
from bflnode.fl.sums.newton.state import Scales
from bflnode.fl.sums.newton.step import initial_state
from bflnode.fl.sums.ring import LIMIT, SpoiltSumError, Total
from bflnode.fl.sums.scoring import evaluate_linear, linear_outputs
from bflnode.fl.sums.task import NEWTON, SumTask
from bflnode.fl.tables.schemas.columns import CategoryColumn, NumberColumn
from tests.fl.sums.linear_data import sample, schema_of, sites_of, true_model
from tests.fl.sums.newton.digest import digest

each_target = pytest.mark.parametrize("classes", [1, 2, 3])
FIRST = RoundStart(1, {})


def fitted(data, noise, *, sites=3, seed=0, **options):
    *_, result = run_task(schema_of(data.classes, data.input_shape[2]), sites_of(data, sites), noise, seed, **options)
    return result.model


def risks(model, data):
    return 1 / (1 + np.exp(linear_outputs(model, data.inputs) @ [1, -1]))


@each_target
@pytest.mark.parametrize(
    ("noise", "options", "excess"),
    [("none", {}, 0.005), ("local", {}, 0.015), ("shared", {"first": 3}, 0.015), ("local", {"rounds": 1}, 0.06)],
)
def test_the_loss_is_close_to_the_true_models(classes, noise, options, excess):
    truth = true_model(classes)
    model, test = fitted(sample(truth, 3000), noise, **options), sample(truth, 5000, 1)
    assert evaluate_linear(model, test).loss < (1 + excess) * evaluate_linear(truth, test).loss


@each_target
def test_without_noise_the_division_into_sites_does_not_matter(classes):
    data = sample(true_model(classes), 300)
    pooled, divided = (linear_outputs(fitted(data, "none", sites=count), data.inputs) for count in (1, 4))
    assert divided == pytest.approx(pooled, rel=1e-5, abs=1e-4)


@pytest.mark.parametrize("seed", range(3))
def test_a_rare_outcome_among_many_inputs_is_calibrated(seed):
    truth = true_model(2, 30, offset=-3.7)
    data = sample(truth, 7000, seed)
    model = fitted(data, "local", seed=seed)
    assert risks(model, data).mean() == pytest.approx(data.labels.mean(), rel=0.15)
    assert evaluate_linear(model, data).auc > evaluate_linear(truth, data).auc - 0.02


def test_risks_are_calibrated_per_row_when_sick_persons_have_more_rows():
    once, often = (sample(true_model(2, offset=offset), 20_000, seed) for seed, offset in enumerate((-2.5, -1)))
    data = concatenated([once, replace(often, units=np.arange(20_000, dtype=np.uint64) // 16 + 10**6)])
    assert risks(fitted(data, "local", sites=1), data).mean() == pytest.approx(data.labels.mean(), rel=0.15)


@pytest.mark.parametrize("noise", ["none", "local"])
def test_separation_collinearity_and_a_missing_class_still_give_a_good_model(noise):
    data = sample(true_model(3), 1500)
    data.inputs[..., 1], data.inputs[..., 2] = data.inputs[..., 0], 5
    data = replace(data, labels=(data.inputs[:, 0, 0, 0] > 0).astype(np.int64))
    assert evaluate_linear(fitted(data, noise), data).loss < 0.25


@settings(max_examples=150, deadline=None)
@given(st.sampled_from([1, 2, 5]), st.sampled_from([1, 1, 2, 40]), st.integers(0, 2**32))
def test_one_unit_stays_within_the_sensitivity_whatever_the_schema_and_state(classes, rows, seed):
    generator = np.random.default_rng(seed)

    def wild(*shape):
        return generator.normal(size=shape) * generator.choice([0, 1e-9, 1, 1, 1, 30, 1e30])

    schema = schema_of(classes, 1)
    schema = replace(schema, clip=1e300, columns=(*schema.columns, CategoryColumn(name="k", levels=("a", "b", "c"))))
    if classes == 1:
        schema = replace(schema, numeric_target=NumberColumn(name="y", centre=wild(), scale=abs(wild()) + 1e-300))
    engine = newton_engine(replace(task_of(schema), version=int(generator.integers(1, 3))))
    state = initial_state(engine.design)
    state = replace(state, scales=Scales(*wild(5)), centre=wild(4), point=wild(*state.point.shape))
    start = RoundStart(2, {}, state.to_bytes() if seed % 4 else b"")
    data = sample(true_model(classes), 8, seed)
    data = replace(data, inputs=wild(8, 1, 1, 4).astype("f4"), units=np.arange(8, dtype="u8") if rows > 1 else None)
    data = data.take(np.array([*[0] * rows, *range(1, 8)]))

    whole, rest = (engine.statistic(start, Shard(one, one)) for one in (data, data.take(np.arange(rows, rows + 7))))

    is_used = whole.sensitivity > 0
    assert np.array_equal(whole.sensitivity, rest.sensitivity)
    assert not whole.values[~is_used].any()
    assert np.linalg.norm((whole.values - rest.values)[is_used] / whole.sensitivity[is_used]) <= 1


def test_malicious_sums_give_finite_models_or_spoil_the_round():
    are_spoilt = []

    @settings(max_examples=25, deadline=None)
    @given(st.sampled_from([1, 2, 3]), st.integers(0, 2**32))
    def play(classes, seed):
        generator, engine, state = np.random.default_rng(seed), engine_of(schema_of(classes)), b""
        site = sites_of(sample(true_model(classes), 5), 1)[0]
        for number in range(1, 6):
            magnitudes = generator.choice([0, 1e-7, 1, 1e3, 64 * LIMIT], generator.choice([1, engine.length]))
            values = generator.uniform(-1, 1, engine.length) * magnitudes
            start, total = RoundStart(number, {}, state), Total(values, 2, float(generator.choice([0, 1e-7, 9, LIMIT])))
            assert np.isfinite(engine.statistic(start, site).values).all()
            try:
                result = engine.advance(start, total)
            except SpoiltSumError:
                are_spoilt.append(True)
            else:
                are_spoilt.append(False)
                state = result.state
                for model in (result.model, *engine.site_models(start, total, [2 * values, -values])):
                    assert all(np.isfinite(tensor).all() for tensor in model.values())

    play()
    assert np.mean(are_spoilt) < 0.25  # about three rounds in a hundred are


def test_a_damaged_state_or_another_schemas_data_is_refused():
    engine, site = engine_of(schema_of(2)), sites_of(sample(true_model(2), 5), 1)[0]
    for state in (b"short", b"\xff" * len(initial_state(engine.design).to_bytes())):
        with pytest.raises(DatasetError, match="the solver state has"):
            engine.statistic(RoundStart(2, {}, state), site)
        with pytest.raises(SpoiltSumError, match="the solver state has"):
            engine.advance(RoundStart(2, {}, state), Total(np.zeros(engine.length), 1))
    with pytest.raises(DatasetError, match="not encoded with the task's schema"):
        engine_of(schema_of(3)).statistic(FIRST, site)


@each_target
def test_site_models_average_to_the_global_model_and_show_the_misleading_site(classes):
    data, engine, state = sample(true_model(classes), 1200), engine_of(schema_of(classes)), b""
    sites = sites_of(data, 4)
    sites[2].train.inputs[:] = 1 - sites[2].train.inputs
    for number in (1, 2, 3):
        start = RoundStart(number, {}, state)
        vectors = [engine.statistic(start, site).values for site in sites]
        total = Total(sum(vectors), 4, 10.0)
        result, models = engine.advance(start, total), engine.site_models(start, total, vectors)
        state = result.state
        for name, tensor in result.model.items():
            assert np.mean([model[name] for model in models], axis=0) == pytest.approx(tensor, rel=1e-5, abs=1e-5)
        assert np.argmax([evaluate_linear(model, data).loss for model in models]) == 2


@pytest.mark.parametrize("rounds", [1, 2, 3, 8, 1000])
def test_the_rounds_spend_exactly_the_budget(rounds):
    shares = [budget_share(number, rounds) for number in range(1, rounds + 1)]
    assert min(shares) > 0
    assert sum(shares) == pytest.approx(1, abs=1e-12)


@pytest.mark.parametrize(
    ("classes", "inputs", "reason"),
    [(2, 501, "500 inputs, not 501"), (4, 251, "250 inputs, not 251"), (21, 1, "20 classes"), (2, 500, "only linear")],
)
def test_other_and_larger_models_are_refused(classes, inputs, reason):
    task = SumTask(method=NEWTON, architecture_id="mlp/1x1x500/2", schema=schema_of(classes, inputs).to_bytes())
    with pytest.raises(UnsupportedTaskError, match=reason):
        newton_engine(task)


def test_a_site_needs_less_memory_than_a_copy_of_its_inputs():
    data = sample(true_model(2, 60), 1000).take(np.arange(70_000) % 1000)
    tracemalloc.start()
    try:
        engine_of(schema_of(2, 60)).statistic(FIRST, Shard(data, data))
        assert tracemalloc.get_traced_memory()[1] < data.inputs.nbytes
    finally:
        tracemalloc.stop()


def test_validators_derive_the_same_bits_on_every_cpu():
    """The solver is a consensus rule: another hash needs a new edition."""
    features = " ".join(np.show_config(mode="dicts")["SIMD Extensions"].get("found", []))
    plain = {"NPY_DISABLE_CPU_FEATURES": features, "OPENBLAS_CORETYPE": "Nehalem"}
    output = subprocess.check_output(
        [sys.executable, "-P", "-m", "tests.fl.sums.newton.digest"],
        env={**os.environ, **plain, "PYTHONPATH": str(Path(__file__).parents[4])},
        text=True,
    )
    assert output.strip() == digest() == "169bfc9886559590570fb60faa0a7e36"
