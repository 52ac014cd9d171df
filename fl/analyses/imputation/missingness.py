"""The counts of missing values, and their disclosure checks.

The sums of two chains differ only through the rows that lack a value. Many chains therefore show, with noise, the
cross-products of those rows, and the checks treat the rows that lack a column as a table of their own.
"""

from collections.abc import Iterator

import numpy as np

from bflnode.fl.analyses.design import Design
from bflnode.fl.analyses.fitting import END_OF_GROUP, OUTCOME
from bflnode.fl.analyses.layout import Layout, Parts
from bflnode.fl.analyses.limits import MIN_CELL, ROWS_PER_TERM
from bflnode.fl.analyses.regressions.families import Family
from bflnode.fl.analyses.rows import Rows
from bflnode.fl.analyses.state import AnalysisError, State, Status
from bflnode.fl.formulas.basis import Mask
from bflnode.fl.sums.ring import Vector

OUTCOME_PREDICTORS = 2
"""At most: the outcome, and a cumulative hazard."""

MIN_LACKING_CELL = 2
"""As in the leverage rule, no row may be the only one with its level among the rows that lack a column."""


class Missingness:
    """The missing values of one regression. Only sites that affect the estimates count theirs.

    Attributes:
        imputable: for the position of each column that can be imputed, the index of its term. Such a column is
            numeric, and occurs in one coefficient and in no interaction.
        cell_count: the length of `cells`.
    """

    def __init__(self, design: Design, family: Family, columns: int) -> None:
        self._design, self._family = design, family
        uses: dict[int, list[int]] = {}
        for index, term in enumerate(design.terms):
            for part in term.parts:
                uses.setdefault(part.position, []).append(index)
        single = {position: design.terms[first] for position, (first, *others) in uses.items() if not others}
        plain = (position for position, term in single.items() if len(term.parts) == 1 and not term.has_support)
        self.imputable = {position: uses[position][0] for position in plain}
        self._groups = [index for index, term in enumerate(design.terms) if term.has_support]
        self._groups += [OUTCOME] * 2 if family.planned and family.planned.event else []
        self.cell_count = 2 * len(self.imputable) * len(self._groups)
        self.layout: Layout = {"missing": columns, "observing_sites": columns, "informative_rows": 1}

    def counts(self, rows: Rows) -> Parts:
        """A site's one-way counts. Its intercept absorbs a single observed value."""
        missing = np.isnan(rows.values).sum(axis=1)
        return {"missing": missing, "observing_sites": len(rows) - missing > 1, "informative_rows": len(rows)}

    def incomplete(self, state: State) -> list[int]:
        """The positions of the columns that some row lacks."""
        return [int(position) for position in np.flatnonzero(state["missing"])]

    def check(self, state: State) -> None:
        """Apply the checks to the pooled one-way counts; raises `AnalysisError` with positions of columns."""
        incomplete, missing = self.incomplete(state), state["missing"]
        if others := [at for at in incomplete if at not in self.imputable]:
            raise AnalysisError(Status.NOT_IMPUTABLE, others)
        # The differences between chains span the rows that lack a column, so these must outnumber the variables.
        variables = len(self._design.fitted(state["counts"])) + OUTCOME_PREDICTORS
        if few := [at for at in incomplete if missing[at] < max(MIN_CELL, variables + 1)]:
            raise AnalysisError(Status.FEW_MISSING, few)
        needed = ROWS_PER_TERM * variables + self._family.has_own_baseline * state.number("informative_sites")
        is_sparse = state["informative_rows"] - missing < needed
        is_sparse |= state["observing_sites"] < self._family.task.min_sites
        if sparse := [at for at in incomplete if is_sparse[at]]:
            raise AnalysisError(Status.FEW_OBSERVED, sparse)

    def checked_counts(self, state: State) -> Iterator[tuple[str, float]]:
        """The counts that must reach the minimum cell size, each with a name, for a site with a higher minimum."""
        for position in self.incomplete(state):
            name, missing = self._design.terms[self.imputable[position]].name, state["missing"][position]
            yield f"the missing values of {name}", missing
            yield name, state.number("informative_rows") - missing

    def cells(self, rows: Rows) -> Vector:
        """For each imputable column and each level or outcome, the site's rows with a value and without one.

        A site counts only up to the threshold. Exact counts for two columns that nearly the same rows lack would show
        the levels of the other rows.
        """
        groups: list[Mask] = [self._design.terms[index].support(rows) for index in self._groups if index != OUTCOME]
        groups += [rows.target == 0, rows.target != 0] if OUTCOME in self._groups else []
        counts = [
            (min(rows.count(group & ~lacks), MIN_CELL), min(rows.count(group & lacks), MIN_LACKING_CELL))
            for lacks in np.isnan(rows.values[list(self.imputable)])
            for group in groups
        ]
        return np.array(counts, np.float64).ravel()

    def check_cells(self, state: State, cells: Vector) -> None:
        """Apply the checks to the pooled `cells`; raises `AnalysisError` with a group of terms for each column."""
        tables, culprits = cells.reshape(len(self.imputable), len(self._groups), 2), list[int]()
        for (position, term), (observed, lacking) in zip(self.imputable.items(), tables.swapaxes(1, 2), strict=True):
            is_small = ((observed + lacking > 0) & (observed < MIN_CELL)) | (
                (lacking > 0) & (lacking < MIN_LACKING_CELL)
            )
            if state["missing"][position] and is_small.any():
                culprits += [term, *(self._groups[at] for at in np.flatnonzero(is_small)), END_OF_GROUP]
        if culprits:
            raise AnalysisError(Status.SPARSE_MISSING, culprits)
