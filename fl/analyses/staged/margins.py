"""One-way counts of the factors of interactions, which must pass before an interaction's own cells are counted.

The cells of a level with one patient would show that patient's other levels, even if the analysis then failed.
"""

import numpy as np

from bflnode.fl.analyses.layout import Layout, Parts
from bflnode.fl.analyses.limits import MIN_CELL
from bflnode.fl.analyses.regression import Regression
from bflnode.fl.analyses.regressions.persons import varying_persons
from bflnode.fl.analyses.state import AnalysisError, State, Status
from bflnode.fl.analyses.term_expansion import Part
from bflnode.fl.data.samples import Shard

MARGINS = "margins"


class Margins:
    """For each column of a factor in an interaction: the persons with its level, or with an uncommon number.

    Attributes:
        layout: empty if the regression has no interaction.
    """

    def __init__(self, regression: Regression) -> None:
        self._selection = regression.selection
        crossed = {part.name for term in regression.terms if len(term.parts) > 1 for part in term.parts}
        self._first_terms: dict[str, tuple[int, Part]] = {}
        for index, term in enumerate(regression.terms):
            for part in (part for part in term.parts if part.name in crossed):
                self._first_terms.setdefault(part.name, (index, part))
        self.layout: Layout = {MARGINS: 2 * len(crossed)} if crossed else {}

    def counts(self, shard: Shard) -> Parts:
        """A site's two counts per column: the persons with and without the level, or twice those who vary."""
        rows, counts = self._selection.rows(shard), list[tuple[int, int]]()
        for _, part in self._first_terms.values():
            values = part.values(rows.values)
            if part.level is None:
                counts.append((varying := varying_persons(values, rows.persons), varying))
            else:
                counts.append((rows.count(values != 0), rows.count(values == 0)))
        return {MARGINS: np.array(counts)}

    def check(self, state: State) -> None:
        """Apply the minimum cell size to the pooled counts; raises `AnalysisError`."""
        is_small = ((state[MARGINS] > 0) & (state[MARGINS] < MIN_CELL)).reshape(-1, 2)
        terms = list(self._first_terms.values())
        if rare := [at for (at, part), small in zip(terms, is_small, strict=True) if small[0] and part.level]:
            raise AnalysisError(Status.RARE_LEVEL, rare)
        if constant := [at for (at, _), small in zip(terms, is_small, strict=True) if small.any()]:
            raise AnalysisError(Status.NO_VARIATION, constant)

    def small_groups(self, state: State, min_cell: int) -> list[str]:
        """Names of the columns with a count below an owner's raised minimum."""
        is_small = ((state[MARGINS] > 0) & (state[MARGINS] < min_cell)).reshape(-1, 2)
        return [name for name, small in zip(self._first_terms, is_small, strict=True) if small.any()]
