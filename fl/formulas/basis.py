"""The values of factors and conditions, and a typical centre and scale for each numeric column of a factor.

Only sites compute values. Validators convert coefficients with the centres and scales, so those use only exactly
rounded operations.
"""

import math
from collections.abc import Sequence
from itertools import pairwise

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.tables.schemas.columns import CategoryColumn, NumberColumn, SchemaColumn

from .terms import Condition, Factor, Value, number_text

Values = NDArray[np.float64]
Mask = NDArray[np.bool_]

LOG_2 = 0.6931471805599453

_COMPARISONS = {"<": np.less, "<=": np.less_equal, ">": np.greater, ">=": np.greater_equal}


def matches(column: SchemaColumn, listed: Sequence[Value], values: Values) -> Mask:
    """Which stored values are among the listed levels or numbers."""
    is_categorical = isinstance(column, CategoryColumn)
    levels = column.levels if isinstance(column, CategoryColumn) else ()
    return np.isin(values, [levels.index(str(one)) if is_categorical else float(one) for one in listed])


def satisfies(condition: Condition, column: SchemaColumn, values: Values) -> Mask:
    """Which stored values meet the condition; a missing value never does."""
    if condition.operator in _COMPARISONS:
        return np.asarray(_COMPARISONS[condition.operator](values, float(condition.values[0])))
    is_listed = matches(column, condition.values, values)
    return is_listed if condition.operator in ("==", "in") else ~is_listed & ~np.isnan(values)


def interval_labels(points: Sequence[float]) -> tuple[str, ...]:
    """The names of the intervals that the points delimit. They are closed on the right, as in R and pandas."""
    ends = list(map(number_text, points))
    return (f"<={ends[0]}", *(f"({low},{high}]" for low, high in pairwise(ends)), f">{ends[-1]}")


def interval_codes(points: Sequence[float], values: Values) -> NDArray[np.intp]:
    """The index of each value's interval."""
    return np.searchsorted(points, values, side="left")


def numeric_width(factor: Factor) -> int:
    """The number of columns of a numeric factor."""
    return len(factor.numbers) - 1 if factor.kind == "spline" else 1


def numeric_values(factor: Factor, index: int, values: Values) -> Values:
    """One column of a numeric factor; not finite where a value is outside the function's domain."""
    with np.errstate(all="ignore"):
        match factor.kind:
            case "log":
                return np.log(values)
            case "log1p":
                return np.log1p(values)
            case "power":
                return np.power(values, factor.numbers[0])
            case "per":
                return values / factor.numbers[0]
            case "spline" if index:
                return _spline(factor.numbers, index - 1, values)
            case _:
                return values


def centre_and_scale(factor: Factor, index: int, column: NumberColumn) -> tuple[float, float]:
    """A typical value and spread of `numeric_values`. They affect only the conditioning, never the estimates."""
    centre, scale = column.centre, column.scale
    if factor.kind == "per":
        return centre / factor.numbers[0], scale / factor.numbers[0]
    if factor.kind == "spline":
        first, last = factor.numbers[0], factor.numbers[-1]
        ends = numeric_values(factor, index, np.array([first, (first + last) / 2, last])).tolist()
        centre, scale = ends[1], (ends[2] - ends[0]) / 3
    elif factor.kind in ("log", "log1p"):
        typical = centre + (factor.kind == "log1p")
        centre, scale = (_rough_log(typical), min(1.0, scale / typical)) if typical > 0 else (0.0, 1.0)
    elif factor.kind == "power":
        typical, exponent = abs(centre) or scale, factor.numbers[0]
        centre = _exact_power(typical, exponent)
        scale = abs(_exact_power(typical + scale, exponent) - centre)
        centre = -centre if column.centre < 0 and exponent in (-1, 3) else centre
    return (centre, scale) if math.isfinite(centre) and 0 < scale < math.inf else (0.0, 1.0)


def _spline(knots: Sequence[float], index: int, values: Values) -> Values:
    """A nonlinear column of a restricted cubic spline (Harrell, 2015, equation 2.25), scaled as in `rms::rcs`."""

    def cube(knot: float) -> Values:
        beyond = np.maximum(values - knot, 0.0)
        return beyond * beyond * beyond

    knot, inner, last = knots[index], knots[-2], knots[-1]
    tails = (cube(last) * (inner - knot) - cube(inner) * (last - knot)) / (last - inner)
    return (cube(knot) + tails) / ((last - knots[0]) * (last - knots[0]))


def _rough_log(value: float) -> float:
    """The natural logarithm within 2e-4, by the series of artanh."""
    mantissa, exponent = math.frexp(value)
    ratio = (mantissa - 1) / (mantissa + 1)
    square = ratio * ratio
    return exponent * LOG_2 + 2 * ratio * (1 + square / 3 + square * square / 5)


def _exact_power(value: float, exponent: float) -> float:
    base = 1 / value if exponent < 0 else value
    return math.sqrt(base) if abs(exponent) < 1 else math.prod([base] * int(abs(exponent)))
