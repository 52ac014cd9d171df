"""Random `gam` models of an untidy schema, and rows for them."""

from itertools import combinations

import numpy as np

from bflnode.fl.data.samples import LabelledData
from bflnode.fl.models.architectures import architecture
from bflnode.fl.models.forest import score_count
from bflnode.fl.models.gam import EDGES, FUNCTIONS, PAIRS, Gam, Pair
from bflnode.fl.models.model_file import ModelDescription
from bflnode.fl.tables.encoding import fill_inputs
from bflnode.fl.tables.gam_columns import gam_columns
from bflnode.fl.tables.schemas.columns import CategoryColumn, NumberColumn, TargetClass
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tensors.weights import serialize
from bflnode.node.models.model_files import content_id, with_description

MARKUP = "</text><script>&\"'"
COLUMNS = (
    NumberColumn(name="age", unit="years", low=0, high=110, centre=50, scale=16),
    NumberColumn(name="income", centre=30_000, scale=8_000, transform="asinh", has_indicator=True, missing=(-9,)),
    NumberColumn(name="plain"),
    NumberColumn(name="admitted", unit="date", centre=18_000, scale=700),
    CategoryColumn(name="smokes", levels=("no", "yes")),
    CategoryColumn(name=MARKUP, levels=("a", f"{MARKUP}b", "对照组", "W" * 150), has_indicator=True),
    CategoryColumn(name="code", levels=tuple(f"c{index}" for index in range(30))),
    CategoryColumn(name="only", levels=("one",)),
)


def schema_of(classes, columns=COLUMNS):
    if classes == 1:
        return Schema(
            target="cost",
            classes=(),
            columns=columns,
            numeric_target=NumberColumn(name="cost", unit="EUR", centre=900, scale=200),
        )
    names = [f"class {index}" for index in range(classes)]
    return Schema(
        target="outcome", classes=tuple(TargetClass(name=name, values=(name,)) for name in names), columns=columns
    )


def network_of(schema):
    return architecture(f"gam/1x1x{schema.features}/{len(schema.class_names)}")


def random_model(schema):
    """Neighbouring cells have unrelated values, so a wrong cell shows."""
    draw, columns, classes = np.random.default_rng(0), gam_columns(schema), len(schema.class_names)
    scores, shares = score_count(classes), [draw.dirichlet(np.full(one.size, 5)) for one in columns]
    curves = [draw.normal(0, 0.4, (one.size, scores)) for one in columns]
    bases = [draw.normal(size=(one.size, min(FUNCTIONS, one.size - 1))) for one in columns]
    pairs = [
        Pair((j, k), (bases[j], bases[k]), draw.normal(0, 0.02, (bases[j].shape[1], bases[k].shape[1], scores)))
        for j, k in list(combinations(range(len(columns)), 2))[:PAIRS]
    ]
    curves = [curve - share @ curve for curve, share in zip(curves, shares, strict=True)]
    return Gam(columns, curves, pairs, shares).tensors(classes, np.full(scores, 0.3), *((900, 200) * (classes == 1)))


def described(model, schema):
    weights = serialize(model)
    about = ModelDescription(content_id(weights), network_of(schema).id, schema.class_names, schema.to_bytes().decode())
    return with_description(weights, about)


def untidy_values(schema, rows):
    """(rows, columns) in the columns' units, with borders of cells, outliers, missing values and unlisted levels."""
    draw, found = np.random.default_rng(1), []
    for column in schema.columns:
        if isinstance(column, NumberColumn):
            encoded = np.where(draw.random(rows) < 0.5, draw.choice(EDGES, rows), 2 * draw.standard_t(3, rows))
            values = column.centre + column.scale * (np.sinh(encoded.clip(-9, 9)) if column.transform else encoded)
            values = np.where(draw.random(rows) < 0.03, -9, [float(f"{value:.6g}") for value in values])
        else:
            values = draw.integers(0, len(column.levels) + 1, rows)
        found.append(np.where(draw.random(rows) < 0.1, np.nan, values))
    return np.column_stack(found)


def inputs_of(schema, values):
    inputs = np.zeros((len(values), 1, 1, schema.features), np.float32)
    for column, part, own in zip(schema.columns, schema.parts, values.T, strict=True):
        if isinstance(column, NumberColumn):
            is_missing = np.isin(own, column.missing) | (own < column.limits[0]) | (own > column.limits[1])
        else:
            is_missing = own >= len(column.levels)
        fill_inputs(inputs[:, 0, 0, part], column, np.where(is_missing, np.nan, own), schema.clip)
    return inputs


def labelled(schema, inputs, outputs):
    """Outcomes that are drawn from a model's outputs."""
    draw = np.random.default_rng(2)
    if outputs.shape[1] > 1:
        return LabelledData(inputs, (outputs + draw.gumbel(size=outputs.shape)).argmax(axis=1), schema.class_names)
    targets = draw.normal(outputs[:, 0], 100).astype(np.float32)
    return LabelledData(inputs, np.zeros(len(inputs), np.int64), schema.class_names, targets=targets)


def with_linear_terms(model):
    """A decision layer such as a site's fine-tuning gives."""
    weight = model["decision.weight"]
    change = np.random.default_rng(3).normal(0, 0.1 * np.abs(weight).max(), weight.shape)
    return {**model, "decision.weight": (weight + change).astype(np.float32)}
