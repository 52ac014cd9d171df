"""Counts the rows that a task uses at this site, and finds the small groups among them. For the owner alone."""

from collections.abc import Iterator
from typing import TypedDict

import numpy as np

from bflnode.fl.analyses.design import Design
from bflnode.fl.analyses.rows import Rows, Selection
from bflnode.fl.data.samples import Shard
from bflnode.fl.data.splitting import held_out
from bflnode.fl.sums.ring import Vector
from bflnode.fl.sums.task import SumTask
from bflnode.fl.tables.schemas.columns import CategoryColumn

from .filters import count_people, stored_values

SHOWN_GROUPS = 8
"""Small groups that one warning names."""


class RowCounts(TypedDict):
    """The rows that a task uses; `outside_subset` is a part of `dropped`."""

    kept: int
    dropped: int
    outside_subset: int
    are_test_rows: bool


def training_rows(shard: Shard) -> RowCounts:
    """The training and test rows of a dataset or view."""
    kept = len(shard.train) + len(held_out(shard))
    return {"kept": kept, "dropped": shard.dropped, "outside_subset": 0, "are_test_rows": False}


def analysis_rows(task: SumTask, shard: Shard, min_cell: int) -> tuple[RowCounts, list[str]]:
    """The rows of one analysis, and a clause for each way in which it singles out fewer than `min_cell` people.

    Raises:
        DatasetError, ValueError: the analysis cannot use the dataset.
    """
    if task.analysis.evaluates_model:
        kept = len(held_out(shard))
        few = [f"uses only {kept} test rows"] if 0 < kept < min_cell else []
        return {"kept": kept, "dropped": 0, "outside_subset": 0, "are_test_rows": True}, few
    selection = Selection(task)
    rows = selection.rows(shard)
    counts: RowCounts = {
        "kept": len(rows),
        "dropped": rows.dropped,
        "outside_subset": rows.excluded,
        "are_test_rows": False,
    }
    if not len(rows):
        return counts, ["has no rows, so subtracting its result from others can give this site's totals"]
    if 0 < (people := count_people(shard, rows.is_used)) < min_cell:
        return counts, [f"uses only {people_text(people)}"]
    clauses = []
    if 0 < (incomplete := count_people(shard, selection.subset_mask(shard) & ~rows.is_used)) < min_cell:
        clauses.append(
            f"drops {people_text(incomplete)} for missing values, whom an analysis of all rows would include"
        )
    groups = dict(_groups(selection, rows, shard))
    if small := [f"{label} ({size})" for label, size in groups.items() if 0 < size < min_cell]:
        more = f" and {len(small) - SHOWN_GROUPS} more" if small[SHOWN_GROUPS:] else ""
        clauses.append(f"has groups of fewer than {min_cell} people: {', '.join(small[:SHOWN_GROUPS])}{more}")
    return counts, clauses


def people_text(count: int) -> str:
    """Such as "1 person" or "3 people"."""
    return "1 person" if count == 1 else f"{count:,} people"


def _groups(selection: Selection, rows: Rows, shard: Shard) -> Iterator[tuple[str, int]]:
    """The people in each class, level, interaction cell and interval."""
    schema, planned = selection.schema, selection.planned
    if schema.classes:
        yield from _levels(schema.target, schema.class_names, rows.target, rows)
    columns = list(zip(selection.columns, rows.values, strict=True))
    for name in filter(None, (planned.by, *planned.strata) if planned else ()):
        values = stored_values(shard, selection.variables.position(name))[rows.indices]
        columns.append((selection.variables[name], values))
    for column, values in columns:
        if isinstance(column, CategoryColumn):
            yield from _levels(column.name, column.levels, values, rows)
    if planned and any(len(product) > 1 or product[0].kind != "column" for product in planned.terms):
        for label, is_member in Design(selection, has_intercept=False).row_sets(rows).items():
            yield label, count_people(shard, is_member)


def _levels(name: str, levels: tuple[str, ...], codes: Vector, rows: Rows) -> Iterator[tuple[str, int]]:
    is_known = ~np.isnan(codes)
    known = codes[is_known].astype(np.uint64)
    if rows.persons is not None:
        known = np.unique(np.column_stack([known, rows.persons[is_known]]), axis=0)[:, 0]
    sizes = np.bincount(known.astype(np.intp), minlength=len(levels)).tolist()
    return ((f"{name}_{level}", size) for level, size in zip(levels, sizes, strict=False))
