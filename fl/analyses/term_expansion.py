"""Expands the terms of a formula into the candidate columns of a design matrix, in R's order."""

import math
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import product as combinations

import numpy as np

from bflnode.fl.formulas.basis import centre_and_scale, interval_codes, interval_labels, numeric_values, numeric_width
from bflnode.fl.formulas.coding import FactorSet, contrast_factors, subsets
from bflnode.fl.formulas.plan import Analysis
from bflnode.fl.formulas.terms import Factor, PlanError, Product
from bflnode.fl.formulas.variables import Variables
from bflnode.fl.sums.ring import Vector
from bflnode.fl.tables.schemas.columns import CategoryColumn, NumberColumn

MAX_CANDIDATES = 4000
"""Columns before the reference levels are removed, which leaves at least an eighth of them."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Part:
    """One column of one factor. A column of the design matrix is a product of parts.

    Attributes:
        position: of the factor's column among the selected ones.
        index: the code of the level, or the number of the spline's column.
        level: the name of the level that the part indicates; None if the part is numeric.
        is_contrast: whether the design omits the column if this is the factor's reference level.
        centre: subtracted before the product is taken; 0 if lower-order terms cannot absorb the shift.
    """

    factor: Factor
    position: int
    index: int = 0
    level: str | None = None
    is_contrast: bool = False
    centre: float = 0.0
    scale: float = 1.0

    @property
    def name(self) -> str:
        """Such as "age", "sex_M" or "spline(age)_2"."""
        if self.factor.kind == "spline":
            return f"{self.factor.label}_{self.index + 1}"
        is_plain = self.level is None or self.factor.kind == "level"
        return self.factor.label if is_plain else f"{self.factor.label}_{self.level}"

    def values(self, selected: Vector) -> Vector:
        """Its value in each row, in original units; `selected` is `Rows.values`."""
        values = selected[self.position]
        if self.level is None:
            return numeric_values(self.factor, self.index, values)
        codes = interval_codes(self.factor.numbers, values) if self.factor.kind == "cut" else values
        return np.where(codes == self.index, 1.0, 0.0)


def expand(analysis: Analysis, variables: Variables) -> Iterator[tuple[Part, ...]]:
    """The parts of every candidate column, reference levels included; a term's first factor varies fastest.

    Raises:
        PlanError: there are more than `MAX_CANDIDATES`.
    """
    positions = {name: position for position, name in enumerate(analysis.term_columns)}
    factors = dict.fromkeys(factor for term in analysis.terms for factor in term)
    parts = {factor: _parts(factor, positions[factor.column], variables) for factor in factors}
    count = sum(math.prod(len(parts[factor]) for factor in term) for term in analysis.terms)
    if count > MAX_CANDIDATES:
        raise PlanError(f"the formula has {count} columns, the maximum is {MAX_CANDIDATES}: remove terms or levels")
    contrasts = contrast_factors(analysis.terms, variables.is_categorical)
    coding = {frozenset(term): contrasted for term, contrasted in zip(analysis.terms, contrasts, strict=True)}
    coding[frozenset()] = frozenset()
    for term, contrasted in zip(analysis.terms, contrasts, strict=True):
        is_centred = _can_be_centred(term, [factor for factor in term if parts[factor][0].level is None], coding)
        for reverse in combinations(*(parts[factor] for factor in reversed(term))):
            yield tuple(
                replace(part, is_contrast=part.factor in contrasted, centre=part.centre if is_centred else 0.0)
                for part in reversed(reverse)
            )


def _parts(factor: Factor, position: int, variables: Variables) -> list[Part]:
    column, first = variables[factor.column], Part(factor=factor, position=position)
    if isinstance(column, NumberColumn) and factor.kind != "cut":
        scalings = (centre_and_scale(factor, index, column) for index in range(numeric_width(factor)))
        return [replace(first, index=at, centre=centre, scale=scale) for at, (centre, scale) in enumerate(scalings)]
    levels = column.levels if isinstance(column, CategoryColumn) else interval_labels(factor.numbers)
    parts = [replace(first, index=index, level=level) for index, level in enumerate(levels)]
    parts.sort(key=lambda part: part.level != factor.level)  # a stated level comes first, as after R's `relevel`
    return parts[:1] if factor.kind == "level" else parts


def _can_be_centred(term: Product, numeric: Sequence[Factor], coding: dict[FactorSet, FactorSet]) -> bool:
    """Whether every term that arises from multiplying out the centres is in the model, with the same coding."""
    factors = frozenset(term)
    return all(coding.get(factors - removed) == coding[factors] for removed in subsets(numeric))
