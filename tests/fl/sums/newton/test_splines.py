"""Spline models: the basis, the fit, the privacy bound, and every way of applying a model."""

from dataclasses import replace
from functools import cache, partial

import numpy as np
import pytest
from scipy.interpolate import CubicSpline

from benchmarks.tabular_network import engine_of, run_task
from bflnode.fl.data.samples import LabelledData, Shard
from bflnode.fl.formulas.additive import linear_form, with_basis
from bflnode.fl.models.architectures import architecture
from bflnode.fl.models.dimensions import SPLINE_KNOTS
from bflnode.fl.scoring.decision_rule import prediction_of
from bflnode.fl.serving.export.graphs import FromRows, program_file
from bflnode.fl.serving.site_model import SiteModel
from bflnode.fl.sums.engine import RoundStart
from bflnode.fl.sums.newton.local import fine_tuned
from bflnode.fl.sums.scoring import evaluate_linear, linear_outputs
from bflnode.fl.tables.encoding import fill_inputs
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tensors.weights import serialize
from tests.fl.serving.export.test_graphs import run_onnx, run_torch

COLUMNS = {
    "ward": {"levels": ["a", "b", "c"]},
    "dose": {"centre": 10, "scale": 2, "indicator": True},
    "age": {"centre": 50, "scale": 10},
}
DOSE, AGE = 3, 5


def schema_of(classes, clip=5):
    outcome = {"classes": {str(one): [one] for one in range(classes)}}
    if classes == 1:
        outcome = {"numeric_target": {"centre": 0, "scale": 2}}
    return Schema.from_document({"target": "y", "clip": clip, "columns": COLUMNS, **outcome})


def values_of(rows, seed, spread=1):
    random = np.random.default_rng(seed)
    dose = np.where(random.random(rows) < 0.05, np.nan, random.normal(10, 2 * spread, rows))
    return np.column_stack([random.integers(3, size=rows), dose, random.normal(50, 10 * spread, rows)])


def inputs_of(values, schema):
    inputs = np.zeros((len(values), 1, 1, schema.features), np.float32)
    for column, part, own in zip(schema.columns, schema.parts, values.T, strict=True):
        fill_inputs(inputs[:, 0, 0, part], column, own, schema.clip)
    return inputs


def rows_of(classes, rows, seed):
    """The outcome is U-shaped in the dose, which a linear model cannot see."""
    schema = schema_of(classes)
    inputs = inputs_of(values_of(rows, seed), schema)
    score = 2 * np.abs(inputs[:, 0, 0, DOSE]) + np.random.default_rng(seed + 99).normal(0, 0.4, rows)
    labels = np.digitize(score, [1.2, 2.4][: classes - 1])
    return LabelledData(inputs, labels, schema.class_names, targets=score.astype(np.float32) if classes == 1 else None)


@cache
def last_result(classes, noise="none", kind="splines"):
    sites = [Shard(rows_of(classes, 1500, seed), rows_of(classes, 5, 9)) for seed in range(3)]
    return list(run_task(schema_of(classes), sites, noise, 0, kind=kind))[-1]


def test_the_basis_is_scipys_natural_cardinal_spline_and_constant_beyond_its_knots():
    values = np.linspace(-9, 9, 200)
    spline = CubicSpline(SPLINE_KNOTS, 2 * np.eye(len(SPLINE_KNOTS)), bc_type="natural")
    expected = spline(values.clip(SPLINE_KNOTS[0], SPLINE_KNOTS[-1]))
    assert with_basis(values[:, None], [0])[:, 1:] == pytest.approx(expected, abs=1e-9)


@pytest.mark.parametrize("noise", ["none", "shared", "local"])
@pytest.mark.parametrize("classes", [1, 2, 3])
def test_splines_learn_a_curve_that_a_linear_model_misses(classes, noise):
    test, model = rows_of(classes, 2000, 7), last_result(classes, noise).model
    linear = evaluate_linear(last_result(classes, "none", "linear").model, test).loss
    assert evaluate_linear(model, test).loss < 0.7 * linear
    assert linear_form(model, 6)[1] == (DOSE, AGE)
    tuned = fine_tuned(model, rows_of(classes, 60, 8))
    assert tuned["decision.weight"].shape == model["decision.weight"].shape
    assert evaluate_linear(tuned, test).loss < 0.7 * linear


@pytest.mark.parametrize("rows_per_person", [1, 40])
@pytest.mark.parametrize("number", [1, 8])
@pytest.mark.parametrize("classes", [1, 2, 3])
def test_the_norm_bound_covers_the_basis_of_extreme_rows_and_persons(classes, number, rows_per_person):
    engine = engine_of(schema_of(classes, clip=1e6), kind="splines")
    start = RoundStart(number, {}, last_result(classes, "local").state if number > 1 else b"")
    others = replace(rows_of(classes, 50, 1), units=np.arange(50, dtype=np.uint64))
    without = engine.statistic(start, Shard(others, others))
    is_used, norms = without.sensitivity > 0, []
    for index, value in enumerate([*SPLINE_KNOTS, -1.9, 0, 3.7, 40, -1e6, 1e6]):
        added = rows_of(classes, rows_per_person, index)
        added.inputs[..., [DOSE, AGE]] = value
        joined = LabelledData(
            np.concatenate([others.inputs, added.inputs]),
            np.append(others.labels, np.full(rows_per_person, index % classes)),
            others.class_names,
            units=np.append(others.units, np.full(rows_per_person, 99, np.uint64)),
            targets=np.append(others.targets, added.targets * value) if classes == 1 else None,
        )
        change = engine.statistic(start, Shard(joined, joined)).values - without.values
        assert not change[~is_used].any()
        norms.append(np.linalg.norm(change[is_used] / without.sensitivity[is_used]))
    assert 0.5 < max(norms) <= 1


@pytest.mark.parametrize(("classes", "form", "run"), [(2, "onnx", run_onnx), (1, "torch", run_torch)])
@pytest.mark.slow
def test_an_exported_fine_tuned_model_predicts_as_the_site_does(classes, form, run):
    schema, values, train = schema_of(classes), values_of(300, 3, spread=4), rows_of(classes, 80, 4)
    site = SiteModel(architecture(f"splines/1x1x6/{classes}"), is_newton=True, is_fitted=False)
    weights = serialize(last_result(classes).model)
    expected = prediction_of(site.function(weights, train), inputs_of(values, schema))
    found, _ = run(program_file(FromRows(site.module(weights, train), schema), form, {}), values.astype(np.float32))
    assert found == pytest.approx(expected.values[:, None] if classes == 1 else expected.probabilities, abs=1e-4)


def test_an_explanation_gives_a_column_its_whole_curve():
    schema, model = schema_of(1), partial(linear_outputs, last_result(1).model)
    inputs = inputs_of(np.array([[0, 6, 50], [0, 14, 50]], float), schema)
    reasons = prediction_of(model, inputs, schema.parts).reasons
    assert reasons[:, 1] == pytest.approx([3.8, 3.8], abs=0.3)
    assert not reasons[:, 2].any()
