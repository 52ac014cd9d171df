"""Numbers and labels of results, as journals print them."""

import math

from bflnode.fl.analyses.results import Coefficient, Curve, GroupEstimate

MAX_DECIMALS = 10

SMALLEST_P = 0.001
"""Journals print smaller p-values as an inequality."""


def p_text(p_value: float) -> str:
    """A p-value as journals print it."""
    return f"<{SMALLEST_P}" if p_value < SMALLEST_P else f"{p_value:.3f}"


def curve_label(curve: Curve) -> str:
    """The rows that a curve describes."""
    return "all rows" if curve["column"] is None else f"{curve['column']} = {curve['level']}"


def effect_texts(term: Coefficient | GroupEstimate, *, is_ratio: bool) -> tuple[str, str]:
    """The ratio or the coefficient, and its interval, with enough decimals to tell the ends apart."""
    if is_ratio:
        value, low, high = term["ratio"], term["ratio_low"], term["ratio_high"]
        if value is None or low is None or high is None:
            return "-", "-"
        size = min(low, 10 * (high - low))
    else:
        value, low, high, size = term["coef"], term["coef_low"], term["coef_high"], term["se"]
    return number_text(value, size), f"{number_text(low, size)} to {number_text(high, size)}"


def number_text(value: float, size: float) -> str:
    """A number with as many decimals as give `size` three significant digits."""
    decimals = max(0, 2 - math.floor(math.log10(abs(size)))) if size else MAX_DECIMALS + 1
    return f"{value:,.{decimals}f}" if decimals <= MAX_DECIMALS and abs(value) < 1e15 else f"{value:.4g}"
