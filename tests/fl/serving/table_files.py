"""Exported files of every kind of table model, with random weights, and untidy tables for them."""

import csv

import numpy as np

from bflnode.fl.models.architectures import architecture
from bflnode.fl.models.forest import BINS, packed
from bflnode.fl.models.model_file import ModelDescription
from bflnode.fl.tables.schemas.columns import CategoryColumn, NumberColumn
from bflnode.fl.tensors.weights import serialize
from bflnode.node.models.model_files import content_id, with_description
from tests.fl.models.gam_models import random_model, with_linear_terms

COLUMNS = (
    NumberColumn(name="age", unit="years", low=0, high=110, centre=50, scale=16),
    NumberColumn(name="-income", centre=2e6, scale=8e5, transform="asinh", has_indicator=True, missing=(-9,)),
    NumberColumn(name="trace 100%", scale=1e-4),
    CategoryColumn(name="smokes", levels=("no", "yes")),
    CategoryColumn(name='ward, "new";=1', levels=("=a", "b;@c", "对照组", "%s"), has_indicator=True),
)

IDENTIFIERS = ("=1+1", " -A1", "-1.5", "+49", "007", "a;=b", "two\n@lines", 'say "x", \\y', "", "Müller\u2028", "\t=1")


def random_weights(network, schema):
    if network.name == "gam":
        return with_linear_terms(random_model(schema))
    draw = np.random.default_rng(0)
    model = {one.name: draw.normal(0, 0.4, one.shape).astype(one.dtype.numpy) for one in network.table.tensors}
    if network.trees:
        nodes = model["splits.gain"].shape
        model["inputs.column"] = np.arange(schema.features)
        model["inputs.weight"][:], model["columns.edges"][:] = 1, np.linspace(-3, 3, BINS - 1)
        model["splits.column"] = draw.integers(0, schema.features, nodes)
        model["splits.right"] = packed(np.arange(BINS) > draw.integers(30, 100, (*nodes, 1)))
    return model


def write_model(path, name, schema, **metadata):
    network = architecture(f"{name}/1x1x{schema.features}/{len(schema.class_names)}")
    weights = serialize(random_weights(network, schema))
    about = ModelDescription(
        content_id(weights), network.id, schema.class_names, schema.to_bytes().decode(), **metadata
    )
    path.write_bytes(with_description(weights, about))
    return path


def write_table(path, rows, *, is_tidy=False):
    """A table for `COLUMNS`. Unless it is tidy, it has missing, impossible and unlisted values, and a total."""
    draw = np.random.default_rng(1)
    columns = [
        draw.choice(IDENTIFIERS, rows),
        draw.integers(18, 90, rows),
        (2e6 + 8e5 * draw.normal(size=rows)).round(1),
        np.where(draw.random(rows) < 0.1, -0.0, 1e-4 * draw.normal(size=rows)),
        *(draw.choice(column.levels, rows) for column in COLUMNS[3:]),
    ]
    lines = [list(line) for line in zip(*(column.tolist() for column in columns), strict=True)]
    if not is_tidy:
        for row, column in np.argwhere(draw.random((rows, len(columns))) < 0.08):
            lines[row][column] = ""
        lines[3][1], lines[4][2], lines[5][5], lines[-2][1:] = 530, -9, "unlisted", [""] * len(COLUMNS)
        lines[-1] = ["Total", 999, "", "", "", ""]
    with path.open("w", encoding="utf-8", newline="") as file:
        csv.writer(file).writerows([["=id", *(column.name for column in COLUMNS)], *lines])
    return path
