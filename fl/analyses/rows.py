"""The rows of a site that an analysis uses: training and test rows together, unclipped, in float64."""

from dataclasses import dataclass, field, replace

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data.samples import EXACT_TARGET, EXACT_TIME, DatasetError, Shard, printable
from bflnode.fl.data.splitting import held_out
from bflnode.fl.formulas.analysis_registry import ANALYSIS_KINDS
from bflnode.fl.formulas.basis import Mask, matches, numeric_values, satisfies
from bflnode.fl.formulas.plan import Analysis
from bflnode.fl.formulas.plans.checks import checked_plan
from bflnode.fl.formulas.plans.roles import analysis_schema
from bflnode.fl.formulas.variables import Variables
from bflnode.fl.sums.engine import UnsupportedTaskError
from bflnode.fl.sums.ring import Vector
from bflnode.fl.sums.task import SumTask
from bflnode.fl.tables.schemas.columns import NumberColumn, SchemaColumn
from bflnode.fl.tables.schemas.schema import Schema

from .ties import tied_times

BLOCK_ROWS = 512
"""Rows that are processed at once; with 100 columns they fit into the CPU cache."""


@dataclass(frozen=True, slots=True)
class Rows:
    """Selected rows, in original units.

    Attributes:
        values: (selected columns, rows): numbers and level indices, NaN where missing.
        target: (rows,), the label or the number.
        time: (rows,), NaN without survival times.
        is_used: for each stored row.
        dropped: rows of the site's table that are not used.
        indices: (rows,), the stored row of each; the training rows are stored before the test rows.
        excluded: the part of `dropped` that is outside the subset.
        entry: (rows,), when each row enters the risk set. This and the following are None unless a plan uses them.
        offset: (rows,), after its transform; not finite where that is undefined.
        weights: (rows,), from the column of weights.
        strata: (rows,), a code from 0 for each combination of levels that occurs at this site.
        persons: (rows,), equal for the rows of one person; None if each row is its own person.
    """

    values: Vector
    target: Vector
    time: Vector
    is_used: NDArray[np.bool_]
    dropped: int
    indices: NDArray[np.intp] = field(default_factory=lambda: np.zeros(0, np.intp), kw_only=True)
    excluded: int = field(default=0, kw_only=True)
    entry: Vector | None = field(default=None, kw_only=True)
    offset: Vector | None = field(default=None, kw_only=True)
    weights: Vector | None = field(default=None, kw_only=True)
    strata: NDArray[np.intp] | None = field(default=None, kw_only=True)
    persons: NDArray[np.uint64] | None = field(default=None, kw_only=True)

    def __len__(self) -> int:
        return len(self.target)

    def stored_mask(self, is_member: Mask) -> Mask:
        """A mask over these rows as one over all stored rows."""
        stored = np.zeros(len(self.is_used), np.bool_)
        stored[self.indices[is_member]] = True
        return stored

    def count(self, is_member: Mask) -> int:
        """The number of persons among the masked rows."""
        return int(np.count_nonzero(is_member)) if self.persons is None else len(np.unique(self.persons[is_member]))


class Selection:
    """The columns that a task analyses. A regression uses complete cases unless it imputes; `describe` every row.

    Attributes:
        planned: the plan's analysis; None without a plan.
        stored_schema: the task's schema, by which the rows are stored.
        schema: the same without a plan. With one, its target, classes and time are the analysis' roles.
        variables: the columns of `stored_schema` by name.
        columns: those of the terms, which are the rows of `Rows.values`.
        positions: the index of each of `columns` in `LabelledData.exact`.
        time_position: the index of the follow-up time there.
    """

    columns: tuple[SchemaColumn, ...]
    positions: tuple[int, ...]

    def __init__(self, task: SumTask) -> None:
        if not task.schema:
            raise UnsupportedTaskError(f"the analysis {task.method} works on tables: give the task a schema")
        self._task, *others = task.analyses()
        if others:
            raise UnsupportedTaskError("the plan has several analyses: select the rows of one at a time")
        self.planned, self.stored_schema = self._task.planned, Schema.from_bytes(task.schema)
        self.schema, self.variables = self.stored_schema, Variables(self.stored_schema)
        self.time_position = len(self.schema.columns) - EXACT_TARGET + EXACT_TIME
        if self.planned is not None:
            self.schema = analysis_schema(self.planned, self.variables)
            self.columns = tuple(self.variables[name] for name in self.planned.term_columns)
            self.positions = tuple(map(self.variables.position, self.planned.term_columns))
            if self.planned.time:
                self.time_position = self.variables.position(self.planned.time)
            return
        if not self.schema.target:
            raise UnsupportedTaskError("the schema has no target: name the outcome's column in `outcome`")
        self.positions = task.columns or tuple(range(len(self.schema.columns)))
        if max(self.positions) >= len(self.schema.columns):
            raise UnsupportedTaskError("the task selects a column that its schema lacks: correct `columns`")
        self.columns = tuple(self.schema.columns[position] for position in self.positions)

    def rows(self, shard: Shard, *, by_time: bool = False) -> Rows:
        """Select a site's rows; `by_time` sorts them by descending time, with events last among ties.

        From version 3 on, `by_time` also ties the times that differ only by rounding error.

        Raises:
            DatasetError: the dataset has another schema, no exact values, or several rows per person.
        """
        rows = self._selected_rows(shard, by_time=by_time)
        return _with_tied_times(rows) if by_time and self._task.version >= 3 else rows

    def _selected_rows(self, shard: Shard, *, by_time: bool) -> Rows:
        if self.planned is not None:
            return self._planned_rows(self.planned, shard, by_time=by_time)
        train, test = self._exact(shard)
        _refuse_repeated_units(shard)
        wanted = [*self.positions, EXACT_TARGET, EXACT_TIME]
        order = np.arange(len(train) + len(test))
        if by_time:
            event, time = (np.concatenate([train[:, at], test[:, at]]) for at in (EXACT_TARGET, EXACT_TIME))
            order = np.lexsort((event, -time))
        table, is_used, used = np.empty((len(wanted), len(order))), np.zeros(len(order), np.bool_), 0
        for start in range(0, len(order), BLOCK_ROWS):
            indices = order[start : start + BLOCK_ROWS]
            block, is_test = train[np.minimum(indices, len(train) - 1)], indices >= len(train)
            block[is_test] = test[indices[is_test] - len(train)]
            block = block.T[wanted] if self._task.columns else block.T
            is_usable = is_used[indices] = self._is_usable(block)
            block = block if is_usable.all() else block[:, is_usable]
            table[:, used : used + block.shape[1]] = block
            used += block.shape[1]
        table = table[:, :used]
        dropped = shard.dropped + len(order) - used
        return Rows(table[:-2], table[-2], table[-1], is_used, dropped, indices=order[is_used[order]])

    def subset_mask(self, shard: Shard) -> Mask:
        """Which stored rows meet all conditions of the subset, whatever else they lack."""
        is_member = np.ones(sum(map(len, self._exact(shard))), np.bool_)
        for meets in self._conditions(shard).values():
            is_member &= meets
        return is_member

    def row_sets(self, shard: Shard) -> dict[str, Mask]:
        """Masks over the stored rows, by labels that depend only on the task: rows used, conditions, subset."""
        sets, conditions = {"rows used": self.rows(shard).is_used}, self._conditions(shard)
        return sets | conditions | ({" and ".join(conditions): self.subset_mask(shard)} if conditions else {})

    def _exact(self, shard: Shard) -> tuple[Vector, Vector]:
        if shard.schema != self._task.schema:
            raise DatasetError("the dataset was read with another schema: add it again with the task's schema")
        train, test = shard.train.exact, held_out(shard).exact
        if train is None or test is None:
            raise DatasetError("the dataset holds only rounded, clipped values: add it again with `data add --force`")
        return train, test

    def _stored(self, shard: Shard, name: str) -> Vector:
        return np.concatenate([part[:, self.variables.position(name)] for part in self._exact(shard)])

    def _conditions(self, shard: Shard) -> dict[str, Mask]:
        subset = () if self.planned is None else self.planned.subset
        return {one.text: satisfies(one, self.variables[one.column], self._stored(shard, one.column)) for one in subset}

    def _planned_rows(self, analysis: Analysis, shard: Shard, *, by_time: bool) -> Rows:
        in_subset = self.subset_mask(shard)
        target, time = self._outcomes(analysis, shard, len(in_subset))
        is_used = in_subset & (time >= 0 if analysis.time else True)
        if analysis.entry:  # a row without time at risk tells nothing
            is_used &= self._stored(shard, analysis.entry) < time
        is_complete = self._task.analysis.uses_complete_cases and not analysis.imputations
        optional = set() if is_complete else set(analysis.term_columns) - {analysis.by, *analysis.complete_rows}
        for name in (name for name in analysis.columns if name not in optional):
            is_used &= np.isfinite(self._stored(shard, name))
        if analysis.propensity:  # a row without a propensity score has no weight
            is_used &= Selection(propensity_task(self._task)).rows(shard).is_used
        indices = np.flatnonzero(is_used)
        if by_time:
            indices = indices[np.lexsort((target[indices], -time[indices]))]
        values = np.empty((len(self.columns), len(indices)))
        for row, column in zip(values, self.columns, strict=True):
            row[:] = self._stored(shard, column.name)[indices]
        dropped, excluded = shard.dropped + len(is_used) - len(indices), int(np.count_nonzero(~in_subset))
        rows = Rows(values, target[indices], time[indices], is_used, dropped, indices=indices, excluded=excluded)
        return self._with_roles(analysis, shard, rows)

    def _outcomes(self, analysis: Analysis, shard: Shard, count: int) -> tuple[Vector, Vector]:
        """The target and the follow-up time of every stored row, after censoring."""
        target = self._stored(shard, analysis.outcome) if analysis.outcome else np.zeros(count)
        time = self._stored(shard, analysis.time) if analysis.time else np.full(count, np.nan)
        if analysis.event:
            target = matches(self.variables[analysis.outcome], analysis.event, target).astype(np.float64)
        if analysis.censor_at is not None:
            target, time = np.where(time > analysis.censor_at, 0.0, target), np.minimum(time, analysis.censor_at)
        return target, time

    def _with_roles(self, analysis: Analysis, shard: Shard, rows: Rows) -> Rows:
        def used(name: str) -> Vector:
            return self._stored(shard, name)[rows.indices]

        persons, strata = persons_of(shard), None
        if persons is not None:
            persons = persons[rows.indices]
            if len(np.unique(persons)) == len(persons):
                persons = None
            elif analysis.errors != "clustered" and not analysis.entry:
                options = ANALYSIS_KINDS[analysis.kind].options
                clustered = 'errors = "clustered", or ' if "errors=clustered" in options else ""
                raise DatasetError(
                    f"several rows have the same {printable(shard.unit) or 'person'}, but the analysis {analysis.name} "
                    f"assumes independent rows: it needs {clustered}a subset with one row per person"
                )
        if analysis.strata:
            strata = np.unique(np.column_stack([*map(used, analysis.strata)]), axis=0, return_inverse=True)[1].ravel()
        return replace(
            rows,
            entry=used(analysis.entry) if analysis.entry else None,
            offset=numeric_values(analysis.offset, 0, used(analysis.offset.column)) if analysis.offset else None,
            weights=used(analysis.weights) if analysis.weights else None,
            strata=strata,
            persons=persons,
        )

    def _is_usable(self, block: Vector) -> NDArray[np.bool_]:
        required = block[:-1] if self._task.analysis.uses_complete_cases else block[-2:-1]
        is_usable = np.asarray(np.isfinite(required).all(axis=0))
        needs_time = self.schema.time is not None and self._task.analysis.has_curves
        return is_usable & (block[-1] >= 0) if needs_time else is_usable


def propensity_task(task: SumTask) -> SumTask:
    """The analysis of the plan that gives this one its propensity weights."""
    assert task.planned is not None, "only a plan has propensity weights"
    analyses = checked_plan(task.plan, task.schema).analyses
    return task.for_analysis(next(one for one in analyses if one.name == task.planned.propensity))


def _with_tied_times(rows: Rows) -> Rows:
    """Rows that are sorted by time, after `tied_times`."""
    time, *entries = tied_times(rows.time, *([] if rows.entry is None else [rows.entry]))
    if entries:  # a row stays at risk at its own time
        rows = replace(rows, entry=np.minimum(entries[0], np.nextafter(time, -np.inf)))
    if np.array_equal(time, rows.time):
        return rows
    order = np.lexsort((rows.target, -time))
    names = ("values", "target", "indices", "entry", "offset", "weights", "strata", "persons")
    arrays = {name: getattr(rows, name) for name in names}
    return replace(rows, time=time[order], **{name: one[..., order] for name, one in arrays.items() if one is not None})


def standardised(values: Vector, column: NumberColumn) -> Vector:
    """Values in schema-scaled units, without the column's transform and without clipping."""
    return (values - column.centre) / column.scale


def varying_rows(values: Vector) -> int:
    """A lower bound on the rows that differ from the most common value; exact if most rows have that value."""
    if not len(values):
        return 0
    median = np.partition(values, len(values) // 2)[len(values) // 2]
    return min(int(np.count_nonzero(values != median)), (len(values) + 1) // 2)


def persons_of(shard: Shard) -> NDArray[np.uint64] | None:
    """The person of each stored row; None without identifiers."""
    units = [part.units for part in (shard.train, held_out(shard)) if part.units is not None]
    return np.concatenate(units) if units else None


def _refuse_repeated_units(shard: Shard) -> None:
    if (persons := persons_of(shard)) is not None and not np.diff(np.sort(persons)).all():
        raise DatasetError(
            f"several rows have the same {printable(shard.unit) or 'person'}, but standard errors and disclosure "
            "checks assume independent rows: keep one row per person, and add the dataset again"
        )
