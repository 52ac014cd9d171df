"""The design matrix of a regression: its candidate terms, their counts and checks, and the units of estimates."""

import math
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import combinations

import numpy as np

from bflnode.fl.formulas.basis import Mask, interval_codes, interval_labels
from bflnode.fl.formulas.terms import product_label
from bflnode.fl.sums.ring import Vector
from bflnode.fl.tables.schemas.columns import CategoryColumn, NumberColumn, SchemaColumn

from .layout import Layout, Parts
from .limits import MIN_CELL
from .results import INTERCEPT
from .rows import Rows, Selection, varying_rows
from .state import AnalysisError, State, Status
from .term_expansion import Part, expand


@dataclass(frozen=True, slots=True)
class Term:
    """A candidate column of the design matrix. The pooled counts decide which levels are fitted.

    Attributes:
        column: the label of its factor; for an interaction, the same as `name`.
        position: of its first column among the selected ones; None for the intercept.
        code: the index of `level`; None unless the term is one level of one factor.
        centre: with `scale`, standardises a main effect. An interaction needs `Design.original_units`.
        parts: the factors' columns whose product it is; empty without a plan, and for the intercept.
    """

    column: str
    position: int | None = None
    level: str | None = None
    code: int | None = None
    centre: float = 0.0
    scale: float = 1.0
    unit: str = ""
    parts: tuple[Part, ...] = ()

    @property
    def name(self) -> str:
        """Such as "age" or "sex_M", as pandas names indicators."""
        return self.column if self.level is None else f"{self.column}_{self.level}"

    @property
    def group(self) -> str:
        """The formula's term that it belongs to, such as "arm:sex" or "spline(age)", for joint tests."""
        return product_label(tuple(part.factor for part in self.parts)) or self.column

    @property
    def is_categorical(self) -> bool:
        """Whether it is an indicator: a level, an interval, or a product of those."""
        return all(part.level is not None for part in self.parts) if self.parts else self.level is not None

    @property
    def has_support(self) -> bool:
        """Whether an indicator confines it to some of the rows."""
        return self.level is not None or any(part.level is not None for part in self.parts)

    @property
    def contrasts(self) -> tuple[tuple[str, str], ...]:
        """The factors and levels of which any one, as a reference level, removes the term from the design."""
        if self.parts:
            return tuple((part.factor.label, str(part.level)) for part in self.parts if part.is_contrast)
        return () if self.level is None else ((self.column, self.level),)

    def support(self, rows: Rows) -> Mask:
        """The rows that have all its levels."""
        if self.parts:
            indicators = [part.values(rows.values) for part in self.parts if part.level is not None]
            return _product(indicators, rows).astype(np.bool_)
        return np.ones(len(rows), np.bool_) if self.level is None else self.values(rows) != 0

    def uncentred(self, rows: Rows) -> Vector:
        """Its values before centring, which would hide that an interaction is 0 in nearly all rows."""
        return _product([part.values(rows.values) for part in self.parts], rows) if self.parts else self.values(rows)

    def values(self, rows: Rows) -> Vector:
        """Its value in each row, in schema-scaled units."""
        if self.position is None:
            return np.ones(len(rows))
        if self.parts:
            return _product([(part.values(rows.values) - part.centre) / part.scale for part in self.parts], rows)
        values: Vector = rows.values[self.position]
        return (values - self.centre) / self.scale if self.code is None else np.where(values == self.code, 1.0, 0.0)


class Design:
    """The terms of one regression.

    Attributes:
        terms: all candidates, reference levels included; the intercept comes first.
        size: the most terms that can be fitted.
        layout: the design's part of the counting round.
    """

    def __init__(self, selection: Selection, *, has_intercept: bool) -> None:
        planned = selection.planned
        self.terms = candidate_terms(() if planned else selection.columns, has_intercept=has_intercept)
        if planned is not None:
            self.terms += tuple(_formula_term(parts, selection) for parts in expand(planned, selection.variables))
        self.size = len(self.fitted(np.ones(len(self.terms))))
        self.layout: Layout = dict.fromkeys(("counts", "varying"), len(self.terms))
        parts = {part.factor: part for term in self.terms for part in term.parts}
        self._pointed = [part for factor, part in parts.items() if factor.kind in ("cut", "spline")]
        self._is_planned = planned is not None
        if self._is_planned:
            intervals = sum(len(part.factor.numbers) + 1 for part in self._pointed)
            checks = {"intervals": intervals, "undefined": len(self.terms), "invalid_roles": 2}
            self.layout = {**self.layout, **{name: size for name, size in checks.items() if size}}

    def counts(self, rows: Rows, is_informative: bool) -> Parts:
        """A site's part of the counting round. Variation counts only if its rows will enter the cross-products.

        An undefined value is flagged instead of counted, because its count may be small.
        """
        varying, undefined = [], []
        for term in self.terms:
            values = term.uncentred(rows)
            varying.append(varying_rows(values) if is_informative else 0)
            undefined.append(not np.isfinite(values).all())
        parts: Parts = {"counts": [np.count_nonzero(term.support(rows)) for term in self.terms], "varying": varying}
        if self._pointed:
            parts["intervals"] = [rows.count(inside) for part in self._pointed for inside in _intervals(part, rows)]
        if not self._is_planned:
            return parts
        has_bad_offset = rows.offset is not None and not np.isfinite(rows.offset).all()
        has_bad_weight = rows.weights is not None and bool((rows.weights <= 0).any())
        return parts | {"undefined": undefined, "invalid_roles": [has_bad_offset, has_bad_weight]}

    def check(self, state: State) -> None:
        """Apply the domain and disclosure checks to the pooled counts; raises `AnalysisError`."""
        counts = state["counts"]
        if self._is_planned:
            self._check_formula(state)
        present = [index for index, term in enumerate(self.terms) if counts[index] and term.position is not None]
        if rare := [index for index in present if counts[index] < MIN_CELL]:
            raise AnalysisError(Status.RARE_LEVEL, rare)
        if constant := [index for index in present if state["varying"][index] < MIN_CELL]:
            raise AnalysisError(Status.NO_VARIATION, constant)

    def _check_formula(self, state: State) -> None:
        if state["undefined"].any():
            raise AnalysisError(Status.UNDEFINED_VALUE, np.flatnonzero(state["undefined"])[:1])
        for status, sites in zip((Status.INVALID_OFFSET, Status.INVALID_WEIGHT), state["invalid_roles"], strict=True):
            if sites:
                raise AnalysisError(status)
        start = 0
        for part in self._pointed:
            end = start + len(part.factor.numbers) + 1
            if state["intervals"][start:end].min() < MIN_CELL:
                first = next(at for at, term in enumerate(self.terms) if part in term.parts)
                raise AnalysisError(Status.SPARSE_INTERVAL, [first])
            start = end
        stated: dict[tuple[str, str], list[int]] = {}
        for index, term in enumerate(self.terms):
            for part in (part for part in term.parts if part.level == part.factor.level):
                stated.setdefault((part.factor.column, part.factor.level), []).append(index)
        if absent := [indices[0] for indices in stated.values() if not state["counts"][indices].any()]:
            raise AnalysisError(Status.RARE_LEVEL, absent)

    def fitted(self, counts: Vector) -> list[int]:
        """Indices of the terms that get a coefficient."""
        return fitted_terms(self.terms, counts)

    def matrix(self, fitted: Sequence[int], rows: Rows) -> Vector:
        """(fitted terms, rows), centred and scaled. Without a plan, this may overwrite `rows.values`."""
        return design_matrix([self.terms[index] for index in fitted], rows)

    def original_units(self, fitted: Sequence[int]) -> Vector:
        """The matrix that turns coefficients of `matrix` into those of the uncentred, unscaled terms; exactly rounded.

        Column j holds the multiples of the original terms that add up to standardised term j. Under an interaction, a
        main effect is then the effect at 0 or at the reference level of the other factors, as in R.
        """
        terms = [self.terms[index] for index in fitted]
        places = {_identity(term.parts): row for row, term in enumerate(terms) if term.parts or term.position is None}
        matrix = np.diag([1 / term.scale for term in terms])
        for column, term in enumerate(terms):
            if not term.parts and term.position is not None and frozenset() in places:
                matrix[places[frozenset()], column] = -term.centre / term.scale
            centred = [part for part in term.parts if part.centre]
            for removed in (parts for size in range(len(centred)) for parts in combinations(centred, size + 1)):
                # Only the intercept can be absent: site effects absorb it.
                if (row := places.get(_identity(term.parts) - _identity(removed))) is not None:
                    matrix[row, column] = math.prod(-part.centre for part in removed) / term.scale
        return matrix

    def row_sets(self, rows: Rows) -> dict[str, Mask]:
        """Masks over the stored rows for levels, cells and intervals, by labels that depend only on the task."""
        sets = {}
        for term in (term for term in self.terms if term.has_support):
            label = ":".join(part.name for part in term.parts if part.level is not None) or term.name
            if label not in sets:
                sets[label] = rows.stored_mask(term.support(rows))
        for part in self._pointed:
            for level, inside in zip(interval_labels(part.factor.numbers), _intervals(part, rows), strict=True):
                sets[f"{part.factor.label}_{level}"] = rows.stored_mask(inside)
        return sets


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
    """For each categorical main effect, the index of the term of its reference level."""
    references = _references(terms, counts)
    return {
        term.column: index
        for index, term in enumerate(terms)
        if term.level is not None and references.get(term.column) == term.level
    }


def fitted_terms(terms: Sequence[Term], counts: Vector) -> list[int]:
    """Indices of the terms that get a coefficient: all but reference levels and levels without rows."""
    references = _references(terms, counts).items()
    return [index for index, count in enumerate(counts) if count and references.isdisjoint(terms[index].contrasts)]


def design_matrix(terms: Sequence[Term], rows: Rows) -> Vector:
    """(terms, rows). Where each column has one term, this overwrites `rows.values`, which halves the memory."""
    is_in_place = [None if term.parts else term.position for term in terms] == list(range(len(rows.values)))
    design = rows.values if is_in_place else np.empty((len(terms), len(rows)))
    for index, term in enumerate(terms):
        if is_in_place and term.code is None:
            design[index] -= term.centre
            design[index] /= term.scale
        else:
            design[index] = term.values(rows)
    return design


def _references(terms: Sequence[Term], counts: Vector) -> dict[str, str]:
    """The reference level of each factor with contrasts: the stated one, or else its first level that has rows."""
    first: dict[str, tuple[int, str]] = {}
    for term in (term for term, count in zip(terms, counts, strict=True) if count):
        if term.code is not None and not term.parts:
            first.setdefault(term.column, (term.code, str(term.level)))
        for part in (part for part in term.parts if part.is_contrast):
            found = (part.index, part.factor.level or str(part.level))
            first[part.factor.label] = min(found, first.get(part.factor.label, found))
    return {label: level for label, (_, level) in first.items()}


def _formula_term(parts: tuple[Part, ...], selection: Selection) -> Term:
    first, name = parts[0], ":".join(part.name for part in parts)
    if len(parts) > 1:
        return Term(name, first.position, scale=math.prod(part.scale for part in parts), parts=parts)
    if first.is_contrast:
        return Term(first.factor.label, first.position, first.level, first.index, parts=parts)
    column = selection.columns[first.position]
    unit = column.unit if isinstance(column, NumberColumn) and first.factor.kind == "column" else ""
    return Term(name, first.position, centre=first.centre, scale=first.scale, unit=unit, parts=parts)


def _product(factors: Sequence[Vector], rows: Rows) -> Vector:
    with np.errstate(invalid="ignore"):  # 0 times infinity, which `Design.check` reports
        return math.prod(factors, start=np.ones(len(rows)))


def _identity(parts: Sequence[Part]) -> frozenset[tuple[str, int]]:
    return frozenset((part.factor.label, part.index) for part in parts)


def _intervals(part: Part, rows: Rows) -> list[Mask]:
    codes = interval_codes(part.factor.numbers, rows.values[part.position])
    return [codes == code for code in range(len(part.factor.numbers) + 1)]
