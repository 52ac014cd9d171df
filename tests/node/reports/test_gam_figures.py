"""The terms of a `gam` model, as values and as figures."""

import json
from dataclasses import replace
from itertools import pairwise
from xml.etree import ElementTree

import numpy as np
import pytest

from bflnode.fl.models.gam import CELLS, MIDDLES, Gam, Pair, cells, gam_outputs
from bflnode.fl.serving.gam_terms import EMPTY_CELL, model_curves, ranked_terms
from bflnode.fl.sums.gam import first_step
from bflnode.fl.sums.gam.first_step import _shares
from bflnode.fl.tables.gam_columns import gam_columns
from bflnode.fl.tables.schemas.columns import CategoryColumn, NumberColumn
from bflnode.fl.tensors.weights import parse
from bflnode.node.reports.gam_figures import Figures
from tests.fl.models.gam_models import COLUMNS, MARKUP, inputs_of, network_of, random_model, schema_of

SVG = "{http://www.w3.org/2000/svg}"


def middles(curve):
    return [(low + high) / 2 for low, high in pairwise(curve["borders"])] or list(range(len(curve["levels"])))


def on_scale(outputs):
    if outputs.shape[1] < 3:
        return outputs if outputs.shape[1] == 1 else np.diff(outputs)
    return outputs - outputs.mean(axis=1, keepdims=True)


@pytest.mark.parametrize("classes", [1, 2, 3])
def test_the_values_in_the_columns_units_add_up_to_the_predictions(classes):
    schema, draw = schema_of(classes), np.random.default_rng(0)
    found = json.loads(json.dumps(model_curves(model := random_model(schema), schema)))
    curves = {curve["columns"][0]: curve for curve in found["curves"]}
    places = {name: draw.integers(len(curve["shown"]), size=200) for name, curve in curves.items()}
    chosen = {name: np.array(curve["shown"])[places[name]] for name, curve in curves.items()}
    values = np.column_stack([np.array(middles(curves[one.name]))[chosen[one.name]] for one in COLUMNS])
    total = sum(np.array(curve["values"])[:, chosen[name]] for name, curve in curves.items())
    total += sum(np.array(pair["values"])[:, *(places[name] for name in pair["columns"])] for pair in found["pairs"])
    intercepts = on_scale(gam_outputs(model, inputs_of(schema, values))) - total.T
    assert np.ptp(intercepts, axis=0).max() < 1e-4


@pytest.mark.parametrize("column", COLUMNS, ids=range(len(COLUMNS)))
def test_a_curve_has_the_value_that_a_missing_value_gets(column):
    schema = schema_of(2, (column,))
    (curve,) = model_curves(model := random_model(schema), schema)["curves"]
    first, missing = on_scale(gam_outputs(model, inputs_of(schema, np.array([middles(curve)[:1], [np.nan]]))))[:, 0]
    assert missing - first == pytest.approx(curve["missing"][0] - curve["values"][0][0], abs=1e-6)


def test_spreads_weigh_cells_by_their_shares():
    schema = schema_of(2, tuple(CategoryColumn(name=name, levels=("no", "yes")) for name in "ab"))
    rare, even = np.array([[-1.0], [9], [50]]), np.array([[-1.0], [1], [50]])
    shares, pair = [np.array([0.9, 0.1, 0]), np.array([0.5, 0.5, 0])], Pair((0, 1), (rare, even), np.full((1, 1, 1), 2))
    terms = ranked_terms(Gam(gam_columns(schema), [rare, even], [pair], shares).tensors(2, np.zeros(1)), schema)
    assert [term["columns"] for term in terms] == [["a", "b"], ["a"], ["b"]]
    assert [term["spread"] for term in terms] == pytest.approx([6, 3, 1])
    assert [term["importance"] for term in terms] == pytest.approx([0.6, 0.3, 0.1])


def test_a_curve_is_drawn_against_its_axes_where_the_noisy_counts_lie():
    schema = schema_of(1, COLUMNS[1:2])
    incomes = np.append(30_000 + 8_000 * np.sinh(MIDDLES), 0)
    shares = np.where((incomes > 20_000) & (incomes < 120_000), 0.025, 0.0001)
    model = Gam(gam_columns(schema), [(incomes[:, None] > 40_000) * 1.0], [], [shares]).tensors(1, np.zeros(1), 0, 200)
    figures = Figures(model_curves(model, schema))
    root = ElementTree.fromstring(figures.panel(figures.curves[0]))
    texts = {one.text: (float(one.get("x")), float(one.get("y"))) for one in [*root.iter(f"{SVG}text")][::-1]}
    line = max((one.get("points") for one in root.iter(f"{SVG}polyline")), key=len)
    xs, ys = np.array([point.split(",") for point in line.split()], float).T
    drawn = 60_000 + 40_000 * (xs - texts["60000"][0]) / (texts["100000"][0] - texts["60000"][0])
    assert drawn[[0, np.abs(np.diff(ys)).argmax(), -1]] == pytest.approx([20_000, 40_000, 120_000], rel=0.1, abs=4000)
    assert 100 * (ys[-1] - ys[0]) / (texts["100"][1] - texts["0"][1]) == pytest.approx(200, rel=0.01)
    assert {"EUR", "income", "missing"} <= set(texts)


def drawn_range(column, values, noise, seed):
    """The ends of an axis, with shares as the first round estimates them under this noise per cell."""
    schema = schema_of(2, (column,))
    (found,) = cells(columns := gam_columns(schema), inputs_of(schema, values[:, None]))
    counts = np.bincount(found, minlength=CELLS + 1) / len(values)
    shares = _shares(columns[0], np.random.default_rng(seed).normal(counts, noise), noise)
    model = Gam(columns, [np.zeros((CELLS + 1, 1))], [], [shares]).tensors(2, np.zeros(1))
    (curve,) = model_curves(model, schema)["curves"]
    return curve["borders"][curve["shown"][0]], curve["borders"][curve["shown"][-1] + 1]


@pytest.mark.parametrize(
    ("settings", "data", "noise", "ends"),
    [
        ({"centre": 20, "scale": 20}, (0, 64), 0.005, (0, 68)),
        ({"centre": 80, "scale": 20, "high": 100}, (40, 100), 0.015, (38, 100)),
        ({"centre": 0, "scale": 10}, (-20, 20), 0.015, (-21, 21)),
        ({"centre": 0, "scale": 10}, (0, 20), 0.001, (0, 21)),
        ({"centre": 5, "scale": 10, "low": -10}, (0, 20), 0.015, (-5, 24)),
        ({"centre": 5, "scale": 10}, (-35, 45), 0.001, (-35, 45)),
        ({"centre": 14, "scale": 14}, (-8, 36), 0.015, (-10, 39)),
        ({"centre": 80, "scale": 50}, (40, 130), 0.001, (40, 130)),
    ],
)
def test_an_axis_follows_the_schema_and_only_clear_counts(settings, data, noise, ends):
    column = NumberColumn(name="x", **settings)
    for seed in range(5):
        found = drawn_range(column, np.linspace(*data, 1000), noise, seed)
        assert found == pytest.approx(ends, abs=0.5 * column.scale)


def test_the_axis_of_hours_mostly_ends_with_the_day_and_never_earlier():
    column, hours = NumberColumn(name="hour", centre=12, scale=9), np.arange(2400.0) % 24
    lows, highs = np.array([drawn_range(column, hours, 0.005, seed) for seed in range(20)]).T
    assert (lows.max() <= 0, highs.min() >= 23, np.median(highs) < 25) == (True, True, True)


def test_axes_assume_the_floor_that_the_first_round_adds():
    assert EMPTY_CELL == first_step.EMPTY_CELL


def test_a_label_does_not_repeat_the_unit_in_its_name():
    schema = schema_of(2, (NumberColumn(name="Humidity(%)", unit="%"), NumberColumn(name="time", unit="m")))
    sheet = Figures(model_curves(random_model(schema), schema)).sheet("x")
    assert (">Humidity(%)<" in sheet, "(%) (%)" in sheet, ">time (m)<" in sheet) == (True, False, True)


@pytest.mark.parametrize(("size", "drawn"), [(0.002, 0), (0.2, 1)])
def test_a_weak_pair_is_pale_and_a_negligible_one_is_only_counted(size, drawn):
    schema = schema_of(2, tuple(CategoryColumn(name=name, levels=("no", "yes")) for name in "ab"))
    signs, shares = np.array([[-1.0], [1], [0]]), [np.array([0.5, 0.5, 0])] * 2
    gam = Gam(gam_columns(schema), [signs, signs], [Pair((0, 1), (signs, signs), np.full((1, 1, 1), size))], shares)
    figures = Figures(model_curves(gam.tensors(2, np.zeros(1)), schema))
    shades = {one.get("fill") for one in ElementTree.fromstring(figures.sheet("x")).iter(f"{SVG}path")}
    assert (len(figures.pairs), shades) == (drawn, {"#b0d4e7", "#f9c0a4"} if drawn else set())
    assert ("Pairs that are not drawn: 1 negligible." in figures.notes) == (not drawn)


def test_missing_is_drawn_only_where_the_schema_expects_it():
    schema = schema_of(2, (*COLUMNS, NumberColumn(name="coded", missing=(-9,))))
    figures = Figures(model_curves(random_model(schema), schema))
    drawn = {curve["columns"][0] for curve in figures.curves if ">missing<" in figures.panel(curve)}
    assert drawn == {"income", MARKUP, "coded"}


@pytest.mark.parametrize("classes", [1, 20])
def test_names_stay_text_and_the_figure_says_what_it_is(classes):
    schema = schema_of(classes)
    root = ElementTree.fromstring(Figures(model_curves(random_model(schema), schema)).sheet(MARKUP))
    tags = {one.tag.removeprefix(SVG) for one in root.iter()}
    assert tags == {"svg", "title", "rect", "g", "text", "polyline", "circle", "path"}
    texts = [one.text for one in root.iter(f"{SVG}text")]
    assert {MARKUP, "对照组", "age (years)", "2020", "Rarer levels that are not drawn: 10"} <= set(texts)
    assert "They are not causal effects" in " ".join(texts)


@pytest.mark.parametrize(
    "column",
    [
        NumberColumn(name="x", centre=1e20),
        NumberColumn(name="x", scale=1e308, transform="asinh"),
        NumberColumn(name="x", scale=1e-300),
        NumberColumn(name="x", low=100, high=101),
        NumberColumn(name="x", unit="date", centre=1e9),
        NumberColumn(name="x", unit="date", centre=18_000, scale=0.1),
    ],
)
@pytest.mark.parametrize("clip", [0.01, 1e30])
def test_extreme_schemas_give_finite_figures(column, clip):
    schema = replace(schema_of(2, (column, COLUMNS[0])), clip=clip)
    found = model_curves(random_model(schema), schema)
    json.dumps(found, allow_nan=False)
    assert "nan" not in Figures(found).sheet("x")


def test_an_untrained_model_and_another_schema_are_refused():
    schema = schema_of(2)
    network = network_of(schema)
    with pytest.raises(ValueError, match="no terms yet"):
        model_curves(parse(network.initial_weights(0), network.table), schema)
    with pytest.raises(ValueError, match="not those of its schema"):
        model_curves(random_model(schema), schema_of(2, COLUMNS[::-1]))
