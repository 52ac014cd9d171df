"""Private descriptive statistics in one round: a count of persons, level counts, histograms, means and deviations."""

from collections.abc import Mapping
from itertools import pairwise

import numpy as np

from bflnode.fl.analyses.results import Bin, Findings, LevelCount, Variable, add_note
from bflnode.fl.data.samples import Shard
from bflnode.fl.sums.ring import Vector
from bflnode.fl.sums.task import SumTask
from bflnode.fl.tables.schemas.columns import CategoryColumn, NumberColumn, SchemaColumn
from bflnode.fl.tensors.weights import Tensors

from . import intervals
from .blocks import Block, Blocks, Entries, Measured, Measurements, person_weights
from .figures import put, put_count, put_persons
from .intervals import Estimate
from .ranges import ClippingRange
from .variables import DescribedColumns

COUNT_WEIGHT = 0.1
"""The weight of the number of persons per variable, and at least 1. Each variable's cells count the persons again."""

CELLS_WEIGHT, SUM_WEIGHT, SQUARES_WEIGHT = 1.0, 0.5, 0.5
"""A numeric variable gets twice the budget of a categorical one."""

MAX_CLIPPED = 0.1
"""With a larger proportion of clipped values, a mean says more about the schema than about the data."""


class PrivateDescription:
    """A variable's cells are its levels, or: below the range, the bins, above the range. The last is for missing."""

    def __init__(self, task: SumTask) -> None:
        self.variables = DescribedColumns(task)
        self.schema, self.columns = self.variables.schema, self.variables.columns
        numeric = ((index, one) for index, one in enumerate(self.columns) if isinstance(one, NumberColumn))
        self._ranges = {index: ClippingRange.of(column) for index, column in numeric}

    def blocks(self, _number: int) -> Blocks:
        """The count, and each variable's cells and moments."""
        blocks = {"persons": Block(1, max(1.0, COUNT_WEIGHT * len(self.columns)))}
        for index, column in enumerate(self.columns):
            if isinstance(column, CategoryColumn):
                blocks[f"cells {index}"] = Block(len(column.levels) + 1, CELLS_WEIGHT)
            else:
                blocks[f"cells {index}"] = Block(len(self._ranges[index].edges) + 4, CELLS_WEIGHT)
                blocks |= {f"sum {index}": Block(1, SUM_WEIGHT), f"squares {index}": Block(1, SQUARES_WEIGHT)}
        return blocks

    def entries(self, _known: Measurements, _model: Tensors, shard: Shard) -> tuple[Vector, Mapping[str, Entries]]:
        """The entries of training and test rows alike."""
        table, persons = self.variables.values(shard)
        entries, blocks = {"persons": Entries()}, self.blocks(1)
        for index, values in enumerate(table):
            cells = values
            if span := self._ranges.get(index):
                cells = np.searchsorted([span.low, *span.edges], values, side="right") + (values > span.high)
                entries[f"sum {index}"], entries[f"squares {index}"] = span.moments(values)
            entries[f"cells {index}"] = Entries(np.where(np.isnan(values), blocks[f"cells {index}"].size - 1, cells))
        return person_weights(persons, table.shape[1]), entries

    def report(self, found: Findings, known: Measurements) -> None:
        """Add the count and the variables."""
        partitions = [known["persons"], *(known[f"cells {index}"] for index in range(len(self.columns)))]
        persons = intervals.pooled_total(partitions)
        put_persons(found, intervals.forms([persons])[0][0])
        found["variables"] = [self._variable(found, index, persons, known) for index in range(len(self.columns))]
        if target := self.variables.counted_target:
            add_note(found, "dropped-rows", f"Rows without a usable value of {target} are not counted.")
        if self.schema.time is not None:
            add_note(found, "no-curves", "With an epsilon there are no survival curves.")

    def _variable(self, found: Findings, index: int, persons: Measured, known: Measurements) -> Variable:
        column, names = self.columns[index], (f"{name} {index}" for name in ("cells", "sum", "squares"))
        (total,), cells, *moments = intervals.forms([persons, *(known[name] for name in names if name in known)])
        cells = intervals.adding_up(cells, total)
        present, variable = total - cells[-1], _empty_variable(column)
        put_count(variable, "rows", present, found["rows_used"])
        put_count(variable, "missing", cells[-1], found["rows_used"])
        if isinstance(column, CategoryColumn):
            for name, cell in zip(column.levels, cells[:-1], strict=True):
                level = LevelCount(level=name, rows=0, share=None)
                put_count(level, "rows", cell, variable["rows"] or 0)
                put(level, "share", intervals.proportion(cell, present))
                variable["levels"].append(level)
            return variable
        span, bins = self._ranges[index], cells[1:-2].copy()
        bins[0] += cells[0]
        bins[-1] += cells[-2]
        if intervals.is_significant(present):
            for (low, high), cell in zip(pairwise([None, *span.edges, None]), bins, strict=True):
                variable["histogram"].append(Bin(low=low, high=high, rows=0))
                put_count(variable["histogram"][-1], "rows", cell, variable["rows"] or 0)
        variable["clipped_to"], clipped = [span.low, span.high], cells[0] + cells[-2]
        if intervals.is_significant(clipped):
            is_useless = bool(clipped[0] > MAX_CLIPPED * present[0])
            effect = "are withheld" if is_useless else "are those of the clipped values"
            add_note(
                found,
                "clipped-values",
                f"About {clipped[0]:,.0f} values of {column.name} lie outside {span}, so its mean and SD {effect}: "
                "correct its centre and scale in the schema.",
                [column.name],
            )
            if is_useless:
                variable["is_withheld"] = True
                return variable
        mean, deviation = _mean_and_deviation(moments[0][0], (moments[1][0] + present) / 2, present)
        put(variable, "mean", mean and mean.scaled(span.radius, span.middle))
        put(variable, "sd", deviation and deviation.scaled(span.radius))
        return variable


def _mean_and_deviation(total: Vector, squares: Vector, persons: Vector) -> tuple[Estimate | None, Estimate | None]:
    """For values in [-1, 1]. The deviation has the divisor n, and is withheld if it may be 0."""
    mean = intervals.informative(intervals.ratio(total, persons), -1.0, 1.0)
    if mean is None:
        return None, None
    variance = intervals.ratio(intervals.centred_squares(total, squares, persons), persons)
    if variance is None or variance.low <= 0:
        return mean, None
    return mean, intervals.root(variance.within(0.0, 1.0))


def _empty_variable(column: SchemaColumn) -> Variable:
    return Variable(
        name=column.name,
        unit="" if isinstance(column, CategoryColumn) else column.unit,
        rows=0,
        missing=0,
        is_withheld=False,
        mean=None,
        sd=None,
        centre=None,
        scale=None,
        levels=[],
        histogram=[],
    )
