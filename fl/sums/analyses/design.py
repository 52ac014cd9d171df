"""The terms of a regression: one per numeric column, and one indicator per level of a categorical column."""

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from bflnode.fl.sums.ring import Vector
from bflnode.fl.tables.schemas.columns import CategoryColumn, SchemaColumn

from .results import INTERCEPT
from .rows import Rows


@dataclass(frozen=True, slots=True)
class Term:
    """A candidate column of the design matrix. The pooled counts decide which levels are fitted.

    Attributes:
        position: of its column among the selected ones; None for the intercept.
        code: the index of `level`; None unless the column is categorical.
    """

    column: str
    position: int | None = None
    level: str | None = None
    code: int | None = None
    centre: float = 0.0
    scale: float = 1.0
    unit: str = ""

    @property
    def name(self) -> str:
        """Such as "age" or "sex_M", as pandas names indicators."""
        return self.column if self.level is None else f"{self.column}_{self.level}"

    def values(self, rows: Rows) -> Vector:
        """Its value in each row, in schema-scaled units."""
        if self.position is None:
            return np.ones(len(rows))
        values: Vector = rows.values[self.position]
        return (values - self.centre) / self.scale if self.code is None else np.where(values == self.code, 1.0, 0.0)


def candidate_terms(columns: Sequence[SchemaColumn], *, has_intercept: bool) -> tuple[Term, ...]:
    """All terms, reference levels included; the intercept comes first."""
    terms = [Term(INTERCEPT)] if has_intercept else []
    for position, column in enumerate(columns):
        if isinstance(column, CategoryColumn):
            terms += [Term(column.name, position, level, code) for code, level in enumerate(column.levels)]
        else:
            terms.append(Term(column.name, position, centre=column.centre, scale=column.scale, unit=column.unit))
    return tuple(terms)


def reference_levels(terms: Sequence[Term], counts: Vector) -> dict[str, int]:
    """For each categorical column, the index of the term of its first level that has rows."""
    references: dict[str, int] = {}
    for index, (term, count) in enumerate(zip(terms, counts, strict=True)):
        if term.level is not None and count:
            references.setdefault(term.column, index)
    return references


def fitted_terms(terms: Sequence[Term], counts: Vector) -> list[int]:
    """Indices of the terms that get a coefficient: all but reference levels and levels without rows."""
    references = set(reference_levels(terms, counts).values())
    return [index for index, count in enumerate(counts) if count and index not in references]


def design_matrix(terms: Sequence[Term], rows: Rows) -> Vector:
    """(terms, rows). Where each column has one term, this overwrites `rows.values`, which halves the memory."""
    is_in_place = [term.position for term in terms] == list(range(len(rows.values)))
    design = rows.values if is_in_place else np.empty((len(terms), len(rows)))
    for index, term in enumerate(terms):
        if is_in_place and term.code is None:
            design[index] -= term.centre
            design[index] /= term.scale
        else:
            design[index] = term.values(rows)
    return design
