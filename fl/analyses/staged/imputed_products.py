"""The design stages of a regression with multiple imputation."""

from collections.abc import Sequence

import numpy as np

from bflnode.fl.analyses.imputation.regression import ImputedRegression
from bflnode.fl.analyses.layout import as_counts
from bflnode.fl.analyses.rows import Rows
from bflnode.fl.analyses.state import State
from bflnode.fl.data.samples import Shard
from bflnode.fl.sums.ring import Vector

from .cross_products import PRODUCTS, CrossProducts, Leverage


class ImputedCrossProducts(CrossProducts):
    """A missing value is the site's mean, and `Missingness.cells` precede the categorical stage's matrix.

    With site effects the sweeps are centred at each site, so these stages are too, whatever the model.
    """

    def __init__(self, regression: ImputedRegression) -> None:
        super().__init__(regression)
        self._imputed, self._cells = regression, regression.missingness.cell_count
        self._is_centred, self.has_categorical_stage = self._has_site_effects, self._cells > 0
        self.size += self._cells

    def site_products(self, state: State, shard: Shard, *, with_numeric: bool) -> Vector:
        """The site's part of a stage; nothing if its rows will not enter the sweeps."""
        if not self._imputed.is_informative(rows := self._imputed.selection.rows(shard)):
            return np.zeros(0)
        products = super().site_products(state, shard, with_numeric=with_numeric)
        return products if with_numeric else np.concatenate([self._imputed.missingness.cells(rows), products])

    def pooled(self, state: State, sums: Vector, *, with_numeric: bool) -> Vector:
        """The used part of a stage's sums; raises `AnalysisError`."""
        if with_numeric:
            return super().pooled(state, sums, with_numeric=True)
        cells, products = np.split(sums, [self._cells])
        self._imputed.missingness.check_cells(state, as_counts(cells))
        return np.concatenate([cells, super().pooled(state, products, with_numeric=False)])

    def leverage(self, state: State, shard: Shard, *, with_numeric: bool, limit: float = 1.0) -> Leverage:
        """The largest hat value, after the site has repeated the check of the cells; raises `AnalysisError`."""
        if not with_numeric:
            cells, products = np.split(state[PRODUCTS], [self._cells])
            self._imputed.missingness.check_cells(state, cells)
            state = state.updated({PRODUCTS: products})
        return super().leverage(state, shard, with_numeric=with_numeric, limit=limit)

    def _design(self, rows: Rows, indices: Sequence[int]) -> Vector:
        return self._imputed.mean_filled(self._imputed.design.matrix(indices, rows))
