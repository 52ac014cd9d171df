"""Contrasts, joint tests and spline curves from a regression's estimates and covariance matrix. They cost no round.

Every function takes the `Findings` of one finished regression, such as the JSON of `task result`, and raises
`InferenceError` if the result cannot answer. Intervals have 95 % confidence, and tests are Wald tests.
"""

import math
from collections.abc import Iterable, Mapping, Sequence
from statistics import NormalDist
from typing import TypedDict

import numpy as np

from bflnode.fl.analyses.results import Findings, Imputation, JointTest, TermGroup
from bflnode.fl.formulas.analysis_registry import ANALYSIS_KINDS
from bflnode.fl.formulas.basis import numeric_values
from bflnode.fl.formulas.terms import Factor
from bflnode.fl.sums.ring import Vector

UPPER_QUANTILE = 0.975
"""Of a two-sided 95 % interval."""

NORMAL_QUANTILE = NormalDist().inv_cdf(UPPER_QUANTILE)

MAX_EXPONENT = 700
"""The exponential function overflows a little above this."""

MIN_EIGENVALUE = 1e-10
"""Of a correlation matrix of estimates. A smaller one is rounding error, as with fewer persons than coefficients."""


class InferenceError(ValueError):
    """A result has no such term, or no covariance matrix."""


class Estimate(TypedDict):
    """A linear combination of coefficients. `ratio` is its exponential; None in a linear model or on overflow."""

    coef: float
    se: float
    coef_low: float
    coef_high: float
    p: float
    ratio: float | None
    ratio_low: float | None
    ratio_high: float | None


def barnard_rubin(imputation: Imputation, total: float, between: float) -> tuple[float, float]:
    """The degrees of freedom (Barnard and Rubin, 1999) and the fraction of missing information of a pooled estimate.

    `total` and `between` are its variances. Without missing values, the degrees of freedom are the complete ones.
    """
    count, complete = imputation["imputations"], imputation["complete_df"]
    if not (imputation["missing"] and total):
        return complete, 0.0
    share = (1 + 1 / count) * between / total
    observed = (complete + 1) / (complete + 3) * complete * (1 - share)
    freedom = 1 / (share * share / (count - 1) + 1 / observed)
    return freedom, share + (1 - share) * 2 / (freedom + 3)


def estimate(found: Findings, value: float, error: float, between: float = 0.0) -> Estimate:
    """The interval and the p-value: by Student's t if the result has degrees of freedom, else normal.

    With multiple imputation, `between` is the value's variance between the imputations.
    """
    statistic, freedom = abs(value / error) if error else 0.0, found["metrics"].get("degrees_of_freedom")
    if "imputation" in found:
        freedom = barnard_rubin(found["imputation"], error * error, between)[0]
    if freedom is None:
        quantile, p_value = NORMAL_QUANTILE, math.erfc(statistic / math.sqrt(2))
    else:
        from scipy.special import stdtr, stdtrit

        quantile, p_value = float(stdtrit(freedom, UPPER_QUANTILE)), 2 * float(stdtr(freedom, -statistic))
    low, high, kind = value - quantile * error, value + quantile * error, ANALYSIS_KINDS.get(found["analysis"])
    has_ratio = kind is not None and bool(kind.ratio) and high < MAX_EXPONENT
    return Estimate(
        coef=value,
        se=error,
        coef_low=low,
        coef_high=high,
        p=p_value,
        ratio=math.exp(value) if has_ratio else None,
        ratio_low=math.exp(low) if has_ratio else None,
        ratio_high=math.exp(high) if has_ratio else None,
    )


def contrast(found: Findings, weights: Mapping[str, float]) -> Estimate:
    """A weighted sum of named coefficients, such as {"arm_drug": 1, "arm_drug:sex_M": 1} for the effect in men."""
    values, covariance = _moments(found, list(weights))
    factors = np.array(list(weights.values()), np.float64)
    if not np.isfinite(factors).all():
        raise InferenceError("a weight of the contrast is not a finite number: correct it")
    error = math.sqrt(max(0.0, float(factors @ covariance @ factors)))
    return estimate(found, float(factors @ values), error, float(factors @ _between(found, list(weights)) @ factors))


def with_reference(found: Findings, column: str, level: str) -> dict[str, Estimate]:
    """The effect of each other level of a categorical term against `level`, as a fit with that reference gives it.

    If the term interacts with others, these are the effects at their reference levels, or where they are 0.
    """
    group, weights = _group(found, column), dict[str, dict[str, float]]()
    weights |= {one["level"]: {} for one in found["references"] if one["column"] == column}
    for term in found["coefficients"]:
        if weights and term["term"] in group["coefficients"] and term["level"] is not None:
            weights[term["level"]] = {term["term"]: 1.0}
    if level not in weights:
        advice = f"choose from {', '.join(weights)}" if weights else "name a categorical main effect"
        raise InferenceError(f"{column} has no level {level!r} with rows: {advice}")
    subtracted = dict.fromkeys(weights.pop(level), -1.0)
    return {name: contrast(found, own | subtracted) for name, own in weights.items()}


def spline_curve(found: Findings, column: str, values: Iterable[float], reference: float) -> list[Estimate]:
    """The effect of each value of a column against `reference`, from the column's spline.

    If the spline interacts with other terms, this is the curve at their reference levels, or where they are 0.
    """
    group = _group(found, f"spline({column})")
    factor, points = Factor("spline", column, tuple(map(float, group["knots"]))), np.array([reference, *values], float)
    basis = np.array([numeric_values(factor, index, points) for index in range(len(group["coefficients"]))])
    return [contrast(found, dict(zip(group["coefficients"], row, strict=True))) for row in basis.T[1:] - basis.T[0]]


def coefficient_names(found: Findings, term: str) -> list[str]:
    """The coefficients of a formula term, whose factors may be in any order. Any other name stands for itself."""
    groups = {group["term"]: group["coefficients"] for group in found["term_groups"]}
    reordered = (names for name, names in groups.items() if sorted(name.split(":")) == sorted(term.split(":")))
    return groups.get(term) or next(reordered, [term])


def wald_test(found: Findings, *terms: str) -> JointTest:
    """The joint test that all coefficients of these formula terms, such as "arm:sex", or single coefficients are 0."""
    if not terms:
        raise InferenceError("a joint test needs a term: name one or more")
    groups = [group["term"] for group in found["term_groups"]]
    names = list(dict.fromkeys(name for term in terms for name in coefficient_names(found, term)))
    return _joint_test(found, ", ".join(terms), *_moments(found, names, also=groups), _between(found, names))


def restriction_test(found: Findings, restrictions: Sequence[Mapping[str, float]]) -> JointTest:
    """The joint test that each of these contrasts is 0."""
    names = list(dict.fromkeys(name for weights in restrictions for name in weights))
    values, covariance = _moments(found, names)
    matrix = np.array([[weights.get(name, 0) for name in names] for weights in restrictions], np.float64)
    if not (matrix.size and np.isfinite(matrix).all() and matrix.any(axis=1).all()):
        raise InferenceError("each contrast of a joint test needs finite weights that are not all 0: correct them")
    between = matrix @ _between(found, names) @ matrix.T
    return _joint_test(found, "the contrasts", matrix @ values, matrix @ covariance @ matrix.T, between)


def interval_quantile(found: Findings, alpha: float, freedom: float | None = None) -> float:
    """The half-width in standard errors of a two-sided interval with confidence 1 - `alpha`.

    `freedom` is for a coefficient that has its own degrees of freedom.
    """
    from scipy.special import ndtri, stdtrit

    if not 0 < alpha < 1:
        raise InferenceError(f"alpha is {alpha}: give a value between 0 and 1, such as 0.05 for 95 % intervals")
    freedom = freedom or found["metrics"].get("degrees_of_freedom")
    return -float(ndtri(alpha / 2) if freedom is None else stdtrit(freedom, alpha / 2))


def _joint_test(found: Findings, label: str, values: Vector, covariance: Vector, between: Vector) -> JointTest:
    errors = np.sqrt(covariance.diagonal())
    eigenvalues, vectors = np.linalg.eigh(covariance / np.outer(errors, errors))
    if eigenvalues[0] < MIN_EIGENVALUE:
        raise InferenceError(f"the estimates of {label} are perfectly correlated: test fewer coefficients")
    if "imputation" in found:
        scales = np.outer(errors, errors)
        return _pooled_test(found["imputation"], label, values / errors, covariance / scales, between / scales)
    statistic = float(np.square(values / errors @ vectors) @ (1 / eigenvalues))
    return chi_squared_test(label, statistic, len(values), found["metrics"].get("degrees_of_freedom"))


def _pooled_test(imputation: Imputation, label: str, values: Vector, total: Vector, between: Vector) -> JointTest:
    """The D1 test (Li, Raghunathan and Rubin, 1991), with at most the complete degrees of freedom.

    A single coefficient gets the square of its t test.
    """
    count, size = imputation["imputations"], len(values)
    inverse = np.linalg.inv(total - (1 + 1 / count) * between)
    increase, draws = (1 + 1 / count) * float(np.trace(between @ inverse)) / size, size * (count - 1)
    if size == 1 or not increase > 0:
        freedom = barnard_rubin(imputation, total[0, 0], between[0, 0])[0]
    elif draws > 4:
        freedom = 4 + (draws - 4) * (1 + (1 - 2 / draws) / increase) ** 2
    else:
        freedom = draws * (1 + 1 / size) * (1 + 1 / increase) ** 2 / 2
    freedom = min(float(freedom), imputation["complete_df"])
    test = chi_squared_test(label, float(values @ inverse @ values) / (1 + increase), size, freedom)
    test["denominator_df"] = freedom
    return test


def _between(found: Findings, names: Sequence[str]) -> Vector:
    """The covariance matrix of known coefficients between imputations; zeros without imputation."""
    if "imputation" not in found:
        return np.zeros((len(names), len(names)))
    indices = np.array([[term["term"] for term in found["coefficients"]].index(name) for name in names], np.intp)
    return _block(found["imputation"]["between"], indices.tolist())


def _block(matrix: Sequence[Sequence[float]], indices: Sequence[int]) -> Vector:
    """Some rows and columns. Converting a large matrix as a whole would dominate the time of a spline's curve."""
    return np.array([matrix[row][column] for row in indices for column in indices]).reshape(len(indices), len(indices))


def chi_squared_test(term: str, statistic: float, freedom: int, residual_freedom: float | None = None) -> JointTest:
    """A test with its p-value. With residual degrees of freedom, `statistic / freedom` follows the F distribution."""
    from scipy.special import chdtrc, fdtrc

    is_exact = residual_freedom is not None
    p_value = fdtrc(freedom, residual_freedom, statistic / freedom) if is_exact else chdtrc(freedom, statistic)
    return JointTest(term=term, chi_squared=statistic, df=freedom, p=float(p_value))


def _group(found: Findings, term: str) -> TermGroup:
    _moments(found, [])
    for group in found["term_groups"]:
        if group["term"] == term:
            return group
    raise InferenceError(
        f"the model has no term {term!r}: choose from {', '.join(group['term'] for group in found['term_groups'])}"
    )


def _moments(found: Findings, names: Sequence[str], also: Sequence[str] = ()) -> tuple[Vector, Vector]:
    """The named coefficients and their covariance matrix; `also` are further names for the error message."""
    if not found["covariance"]:
        raise InferenceError(
            "the result has no covariance matrix: use one finished regression of a chain with edition 5 or later"
        )
    known = [term["term"] for term in found["coefficients"]]
    for name in names:
        if known.count(name) > 1:
            raise InferenceError(f"two coefficients are named {name!r}: rename a column or a level in the schema")
        if name not in known:
            choices = ", ".join(dict.fromkeys([*also, *known]))
            raise InferenceError(f"the model has no coefficient {name!r}: choose from {choices}")
    indices = np.array([known.index(name) for name in names], np.intp)
    values = np.array([term["coef"] for term in found["coefficients"]])
    return values[indices], _block(found["covariance"], indices.tolist())
