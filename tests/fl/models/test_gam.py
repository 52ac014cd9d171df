"""A `gam` model predicts the same by every way out, is personalised, and is explained by its own terms."""

import csv
import subprocess
import sys

import numpy as np
import pytest

from bflnode.fl.models.architectures import UnknownArchitecture, architecture
from bflnode.fl.models.gam import CELLS, EDGES, Column, Gam, Pair, cells, gam_outputs
from bflnode.fl.scoring.evaluation import evaluate_outputs, log_probabilities
from bflnode.fl.serving.site_model import SiteModel
from bflnode.fl.sums.gam.local import tuned_gam
from bflnode.fl.tables.schemas.columns import NumberColumn
from bflnode.fl.tensors.weights import parse, serialize
from bflnode.node.models.model_files import export_program, load_model
from tests.fl.models.gam_models import (
    COLUMNS,
    described,
    inputs_of,
    labelled,
    network_of,
    random_model,
    schema_of,
    untidy_values,
    with_linear_terms,
)
from tests.node.command_line import read


def as_rows(values):
    return np.array(values, np.float32)[:, None, None]


def expected(model, inputs):
    outputs = gam_outputs(model, inputs)
    return outputs if outputs.shape[1] == 1 else np.exp(log_probabilities(outputs))


def records(schema, values):
    def cell(column, value):
        if np.isnan(value):
            return None
        if isinstance(column, NumberColumn):
            return str(np.datetime64(int(value), "D")) if column.unit == "date" else value
        return (*column.levels, "unlisted")[int(value)]

    return [{one.name: cell(one, value) for one, value in zip(schema.columns, row, strict=True)} for row in values]


def test_a_prediction_adds_the_intercept_the_curves_and_the_pairs():
    columns = [Column(0, has_indicator=True), Column(2, has_indicator=False)]
    ramp, signs = np.arange(CELLS + 1.0)[:, None], np.array([[-1.0], [1.0], [0.0]])
    gam = Gam(columns, [ramp, 100 * signs], [Pair((0, 1), (ramp, signs), np.full((1, 1, 1), 0.5))])
    rows = as_rows([[0, 0, 1], [-9, 0, -1], [0, 2, 0]])
    found = gam_outputs(gam.tensors(1, np.array([7.0]), centre=1000, scale=2), rows)
    assert found[:, 0].tolist() == [1000 + 2 * (7 + 31 + 100 + 15.5), 1000 + 2 * (7 - 100), 1000 + 2 * (7 + 63)]
    assert np.diff(gam_outputs(gam.tensors(2, np.array([7.0])), rows))[:, 0].tolist() == [153.5, -93, 70]


def test_a_border_belongs_to_the_cell_above_it():
    values = np.concatenate([np.nextafter(EDGES, np.float32(-9)), EDGES])
    assert cells([Column(0, has_indicator=False)], as_rows(values[:, None]))[0].tolist() == [*range(62), *range(1, 63)]


def test_a_row_gets_the_same_bits_alone_and_among_many():
    schema = schema_of(3)
    model, inputs = with_linear_terms(random_model(schema)), inputs_of(schema, untidy_values(schema, 5000))
    alone = np.vstack([gam_outputs(model, inputs[index : index + 1]) for index in range(10)])
    assert (gam_outputs(model, inputs)[:10] == alone).all()


@pytest.mark.parametrize(("name", "reason"), [("gam/1x8x8/2", "for tables"), ("gam/1x1x9/21", "at most 20 classes")])
def test_images_and_too_many_classes_are_refused(name, reason):
    with pytest.raises(UnknownArchitecture, match=reason):
        architecture(name)


@pytest.mark.parametrize("seed", range(8))
def test_any_finite_tensors_predict_the_same_with_and_without_torch(seed):
    torch = pytest.importorskip("torch")
    network, draw = architecture("gam/1x1x4/3"), np.random.default_rng(seed)
    model = {one.name: draw.integers(-3, 4, one.shape).astype(one.dtype.numpy) for one in network.table.tensors}
    model |= {"columns.levels": draw.integers(-(seed == 0), 3, 4), "columns.inputs": draw.integers(1, 3, 4)}
    model["pairs.start"][0] = np.iinfo(np.int64).max
    inputs = as_rows(draw.integers(-2, 3, (50, 4)))
    found = network.load(serialize(model))(torch.from_numpy(inputs)).detach().numpy()
    assert (found == gam_outputs(model, inputs)).all()


@pytest.mark.slow
@pytest.mark.parametrize("classes", [3, *(pytest.param(one, marks=pytest.mark.release) for one in (1, 2))])
def test_onnxruntime_predicts_as_the_node_on_untidy_rows(classes):
    runtime = pytest.importorskip("onnxruntime")
    schema = schema_of(classes)
    model, values = with_linear_terms(random_model(schema)), untidy_values(schema, 6000)
    values[: 2 * len(EDGES), 2] = np.concatenate([EDGES, np.nextafter(EDGES, np.float32(-9))])
    inputs = inputs_of(schema, values)
    assert np.isin(inputs[:, 0, 0, 0], EDGES).sum() > 50, "some ages, such as 60 and 90, lie exactly on a border"
    session = runtime.InferenceSession(export_program(described(model, schema), "onnx"))
    for count in (1, len(values)):
        (found,) = session.run(None, {"input": values[:count].astype(np.float32)})
        assert found == pytest.approx(expected(model, inputs[:count]), abs=1e-2 if classes == 1 else 1e-5)


@pytest.mark.parametrize("classes", [1, 2, 4])
def test_a_loaded_model_and_its_estimator_predict_as_the_node(classes):
    pytest.importorskip("sklearn")
    from bflnode.models import SklearnEstimator

    schema = schema_of(classes)
    model, values = with_linear_terms(random_model(schema)), untidy_values(schema, 300)
    loaded, rows = load_model(described(model, schema), ""), records(schema, values)
    wanted = expected(model, loaded.read(rows).numpy())
    estimator = SklearnEstimator(loaded)
    found = estimator.predict(rows)[:, None] if classes == 1 else estimator.predict_proba(rows)
    assert found == pytest.approx(wanted, abs=1e-2 if classes == 1 else 1e-5)
    assert set(loaded.feature_importance()) == {column.name for column in COLUMNS}
    assert sum(loaded.feature_importance().values()) == pytest.approx(1)


@pytest.mark.parametrize("classes", [1, 2, 4])
def test_contributions_add_up_to_the_score(classes, tmp_path):
    pytest.importorskip("torch")
    schema = schema_of(classes)
    (tmp_path / "model.safetensors").write_bytes(described(with_linear_terms(random_model(schema)), schema))
    rows = records(schema, untidy_values(schema, 60))
    with (tmp_path / "rows.csv").open("w", encoding="utf-8", newline="") as file:
        csv.writer(file).writerows([list(rows[0]), *(row.values() for row in rows)])
    answer = read("model", "predict", tmp_path / "rows.csv", "--model", tmp_path / "model.safetensors")
    assert len(answer["predictions"]) == len(rows)
    for one in answer["predictions"]:
        parts = one["explanation"]
        total = parts["intercept"] + sum(parts["contributions"].values())
        if classes == 1:
            assert total == pytest.approx(one["value"], abs=1e-2)
        else:
            second, first = sorted(one["probabilities"])[-2:]
            assert one["probabilities"][schema.class_names.index(parts["against"])] == second
            assert total == pytest.approx(np.log(first / second), abs=1e-4)
        for reason in one["reasons"]:
            assert reason.get("effect", reason.get("log_odds")) == parts["contributions"][reason["column"]]


@pytest.mark.parametrize("classes", [1, 2, 3])
def test_a_site_learns_its_own_slope_and_keeps_the_shared_terms(classes):
    schema = schema_of(classes, COLUMNS[:5])
    model, inputs = random_model(schema), inputs_of(schema, untidy_values(schema, 3000))
    truth = gam_outputs(model, inputs)
    truth[:, -1] += (100 if classes == 1 else 0.8) * inputs[:, 0, 0, 0]
    data, network = labelled(schema, inputs, truth), network_of(schema)
    site = SiteModel(network, is_newton=True, is_fitted=False)
    tuned = parse(site.personalised(serialize(model), data.take(np.arange(500))), network.table)
    assert {name for name in model if (model[name] != tuned[name]).any()} == {"decision.weight", "decision.bias"}
    test = data.take(np.arange(500, 3000))
    shared, own, best = (
        evaluate_outputs(outputs, test).loss
        for outputs in (gam_outputs(model, test.inputs), gam_outputs(tuned, test.inputs), truth[500:])
    )
    assert own - best < 0.4 * (shared - best)


def test_a_large_site_fits_only_its_intercept():
    schema = schema_of(3)
    model, inputs = random_model(schema), inputs_of(schema, untidy_values(schema, 3000))
    tuned = tuned_gam(model, labelled(schema, inputs, gam_outputs(model, inputs) + np.array([0, 0, 1])))
    assert (tuned["decision.weight"] == model["decision.weight"]).all()
    assert np.diff(tuned["decision.bias"] - model["decision.bias"]) == pytest.approx([0, 1], abs=0.2)


def test_personalising_ignores_broken_terms():
    schema = schema_of(2, COLUMNS[:3])
    model, inputs = random_model(schema), inputs_of(schema, untidy_values(schema, 200))
    data = labelled(schema, inputs, gam_outputs(model, inputs))
    model["curves"][:] = 3e38
    assert np.abs(gam_outputs(tuned_gam(model, data), inputs)).max() < 10


def test_predicting_explaining_and_drawing_import_no_torch():
    modules = ("fl.serving.site_model", "fl.serving.gam_reasons", "fl.serving.gam_terms", "node.dashboard.curves")
    code = f"import sys, {', '.join(f'bflnode.{name}' for name in modules)}; sys.exit('torch' in sys.modules)"
    subprocess.run([sys.executable, "-c", code], check=True)
