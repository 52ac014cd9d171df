"""The shapes of a `gam` task, which follow from its public schema alone."""

from dataclasses import dataclass

from bflnode.fl.models.forest import score_count
from bflnode.fl.models.gam import FUNCTIONS, PAIRS, Column
from bflnode.fl.tables.gam_columns import gam_columns
from bflnode.fl.tables.schemas.schema import Schema

WAVES = 24
"""Basis functions of a number's known values. Enough for a curve over the hours of a day."""

MAX_LEVEL_FUNCTIONS = 128
"""Basis functions of a category. Rarer levels share one value, because noise would hide their differences."""

SCALARS = 3
"""Sums of a later round that set the next round's scales: curvature, persons and absolute residuals."""


@dataclass(frozen=True, slots=True)
class Design:
    """The columns and the outcome of a task.

    Attributes:
        columns: the encoding of each schema column.
        classes: 1 for a numeric target.
        target: the centre and scale of a numeric target; otherwise 0 and 1.
        keeps_mean: a numeric target has the wider bounds of version 2; see `scaling.SIZE_FLOOR`.
    """

    columns: tuple[Column, ...]
    classes: int
    target: tuple[float, float]
    keeps_mean: bool = False

    @staticmethod
    def of(schema: Schema, version: int = 1) -> "Design":
        """The design for a schema and a `SumTask.version`."""
        target = schema.numeric_target
        units = (0.0, 1.0) if target is None else (target.centre, target.scale)
        return Design(
            gam_columns(schema), len(schema.class_names), units, keeps_mean=version > 1 and target is not None
        )

    @property
    def scores(self) -> int:
        """Additive predictors: one per class, except that two classes share one."""
        return score_count(self.classes)

    @property
    def count_sizes(self) -> list[int]:
        """The blocks of the first round's vector: each column's cells, the outcome, and persons with several rows."""
        return [*(column.size for column in self.columns), max(self.classes, 2), 1]

    @property
    def length(self) -> int:
        """Values in a site's vector: enough for the counts, and for the gradient with any bases and pairs."""
        functions = [max_functions(column) for column in self.columns]
        pairs = min(PAIRS, len(functions) * (len(functions) - 1) // 2)
        paired = min(FUNCTIONS, max(functions))
        features = 1 + sum(functions) + pairs * paired * paired
        return max(sum(self.count_sizes), (2 + features) * self.scores + SCALARS)


def max_functions(column: Column) -> int:
    """The most basis functions that a column can get."""
    return min(column.levels, MAX_LEVEL_FUNCTIONS) if column.levels else WAVES + column.has_indicator
