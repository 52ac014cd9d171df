"""A data dictionary with the rows of `tests/data/formulas`, and tasks with plans for it."""

import csv
from pathlib import Path

import numpy as np

from bflnode.fl.data.samples import LabelledData, Shard
from bflnode.fl.formulas.plans.building import build_plan
from bflnode.fl.sums.task import SumTask
from bflnode.fl.tables.schemas.columns import CategoryColumn, NumberColumn
from bflnode.fl.tables.schemas.schema import Schema

FOLDER = Path(__file__).parents[2] / "data" / "formulas"

DICTIONARY = Schema(
    target="",
    classes=(),
    columns=(
        CategoryColumn(name="a", levels=("p", "q")),
        CategoryColumn(name="b", levels=("I", "II", "III")),
        CategoryColumn(name="c", levels=("u", "v")),
        NumberColumn(name="x", centre=60, scale=10),
        NumberColumn(name="z", centre=3, scale=2),
        NumberColumn(name="year", centre=2005, scale=6),
        NumberColumn(name="y", centre=6, scale=2),
    ),
)


def read_table():
    """The exact values by column, and `site`."""
    with (FOLDER / "rows.csv").open() as file:
        rows = list(csv.DictReader(file))
    table = {"site": np.array([int(row["site"]) for row in rows])}
    for column in DICTIONARY.columns:
        read = column.levels.index if isinstance(column, CategoryColumn) else float
        table[column.name] = np.array([read(row[column.name]) for row in rows], np.float64)
    return table


def shard_of(table, wanted=slice(None), units=None, schema=DICTIONARY):
    """The first row is the training part."""
    exact = np.column_stack([table[column.name][wanted] for column in schema.columns])
    count = len(exact)
    exact = np.column_stack([exact, np.full((count, 2), np.nan)])
    inputs, changes = np.zeros((count, 1, 1, 0), np.float32), np.zeros((count, exact.shape[1] + 1), np.uint8)
    data = LabelledData(
        inputs, np.zeros(count, np.int64), schema.class_names, exact=exact, changes=changes, units=units
    )
    return Shard(data.take(np.arange(1)), data.take(np.arange(1, count)), schema=schema.to_bytes())


def planned_task(*analyses, schema=DICTIONARY):
    plan = build_plan(analyses, schema)
    kind = plan.analyses[0].kind
    return SumTask(
        method=kind, architecture_id="", schema=schema.to_bytes(), plan=plan.to_bytes(), rounds=25, version=2
    )
