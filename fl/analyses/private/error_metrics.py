"""Private metrics of a model with a numeric target: RMSE, mean absolute error, mean error and R²."""

import numpy as np

from bflnode.fl.analyses.results import Findings, add_note
from bflnode.fl.data.samples import LabelledData
from bflnode.fl.sums.ring import Vector
from bflnode.fl.tables.schemas.columns import NumberColumn

from . import intervals
from .blocks import Block, Blocks, Entries, Measurements
from .figures import put_metrics, put_persons
from .intervals import Estimate
from .ranges import ClippingRange

ERROR_GRID = 2.0 ** np.arange(-8, 7)
"""The upper ends of the first round's bins for the absolute error, in scales of the target."""

HEADROOM = 1.5
"""Errors are clipped at this multiple of the end of the highest bin that is more than noise."""

MAX_CLIPPED = 0.1
"""With a larger proportion of clipped errors, the metrics would flatter the model."""


class ErrorMetrics:
    """The first round finds the size of the errors and the target's variance; the second sums the clipped errors."""

    def __init__(self, target: NumberColumn) -> None:
        self._scale, self._range = target.scale, ClippingRange.of(target)

    def blocks(self, number: int) -> Blocks:
        """The blocks of a round."""
        if number == 1:
            return {"sizes": Block(len(ERROR_GRID), 0.45), "targets": Block(1, 0.1), "target squares": Block(1, 0.45)}
        return {
            "clipped": Block(2, 0.15),
            "errors": Block(1, 0.1),
            "absolute": Block(1, 0.15),
            "squares": Block(1, 0.6),
        }

    def entries(self, known: Measurements, outputs: Vector, test: LabelledData) -> dict[str, Entries]:
        """The rows' entries."""
        assert test.targets is not None, "the dataset has the task's schema"
        targets = test.targets.astype(np.float64)
        errors = outputs[:, 0] - targets
        if not known:
            first, second = self._range.moments(targets)
            sizes = Entries(np.searchsorted(ERROR_GRID[:-1], np.abs(errors) / self._scale))
            return {"sizes": sizes, "targets": first, "target squares": second}
        scaled = errors / self._bound(known)
        return {
            "clipped": Entries(np.abs(scaled) > 1),
            "errors": Entries(values=scaled),
            "absolute": Entries(values=np.abs(scaled)),
            "squares": Entries(values=scaled * scaled),
        }

    def report(self, found: Findings, known: Measurements) -> None:
        """Add the metrics."""
        names, bound = ("errors", "absolute", "squares", "targets", "target squares"), self._bound(known)
        total = intervals.pooled_total([known["sizes"], known["clipped"]])
        (persons,), cells, *sums = intervals.forms([total, known["clipped"], *(known[name] for name in names)])
        errors, absolute, squares, targets, target_squares = (one[0] for one in sums)
        put_persons(found, persons)
        metrics: dict[str, Estimate | None] = dict.fromkeys(("rmse", "mae", "mean_error", "r_squared"))
        clipped, note = intervals.adding_up(cells, persons)[1], f"Errors are clipped at ±{bound:.6g}"
        if intervals.is_significant(clipped):
            note += f", which changes about {clipped[0]:,.0f} of them, so the true errors are larger"
        add_note(found, "clipped-errors", f"{note}. For R², the target is clipped to the range {self._range}.")
        is_useless = intervals.is_significant(clipped) and clipped[0] > MAX_CLIPPED * persons[0]
        if intervals.is_significant(persons) and not is_useless:
            mean_square, size = intervals.proportion(squares, persons), intervals.proportion(absolute, persons)
            bias = intervals.informative(intervals.ratio(errors, persons), -1.0, 1.0)
            spread = intervals.centred_squares(targets, (target_squares + persons) / 2, persons)
            left = intervals.ratio(squares * (bound / self._range.radius) ** 2, spread)
            if left is not None and left.high - left.low < max(1.0, left.value):
                metrics["r_squared"] = Estimate(1 - left.value, 1 - left.high, 1 - left.low).within(-np.inf, 1.0)
            metrics["rmse"] = intervals.root(mean_square).scaled(bound) if mean_square and mean_square.value else None
            metrics["mae"] = size.scaled(bound) if size and size.value else None
            metrics["mean_error"] = bias and bias.scaled(bound)
        put_metrics(found, metrics)

    def _bound(self, known: Measurements) -> float:
        """The clipping bound for errors, in the target's unit."""
        sizes = known["sizes"]
        occupied = ERROR_GRID[sizes.values > max(intervals.SIGNIFICANT * sizes.deviation, 1e-3)]
        return self._scale * HEADROOM * float(occupied[-1] if len(occupied) else 2.0)
