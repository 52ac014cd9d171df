"""Compares a coefficient between sites or subgroups. Not part of consensus."""

import math
from collections.abc import Iterator, Sequence
from typing import cast

import numpy as np

from bflnode.fl.analyses.regression import Regression
from bflnode.fl.analyses.regressions.inference import chi_squared_test, estimate
from bflnode.fl.analyses.results import (
    INTERCEPT,
    Coefficient,
    Comparison,
    Findings,
    GroupEstimate,
    Heterogeneity,
    add_note,
)
from bflnode.fl.analyses.state import State

from .site_estimates import ESTIMATES, ROWS


def heterogeneity(estimates: Sequence[GroupEstimate]) -> Heterogeneity | None:
    """Cochran's Q, I² (Higgins and Thompson, 2002), and τ² with the random-effects mean (DerSimonian and Laird, 1986).

    The estimates must be independent. There is no result for fewer than two.
    """
    values, variances = np.array([one["coef"] for one in estimates]), np.square([one["se"] for one in estimates])
    if len(values) < 2 or not variances.all():
        return None
    weights, freedom = 1 / variances, len(values) - 1
    q = float(weights @ np.square(values - np.average(values, weights=weights)))
    excess = max(0.0, q - freedom)
    tau_squared = excess / float(weights.sum() - weights @ weights / weights.sum())
    weights = 1 / (variances + tau_squared)
    return Heterogeneity(
        q=q,
        df=freedom,
        p=chi_squared_test("", q, freedom)["p"],
        i_squared=excess / q if excess else 0.0,
        tau_squared=tau_squared,
        coef=float(np.average(values, weights=weights)),
        se=1 / math.sqrt(weights.sum()),
    )


def add_sites(found: Findings, regression: Regression, state: State) -> None:
    """Add `per_site` to a finished regression. A site's intervals are normal ones, as in a meta-analysis."""
    terms = [regression.terms[index] for index in regression.design.fitted(state["counts"])]
    sites, table = np.flatnonzero(state[ROWS]).tolist(), state[ESTIMATES].reshape(-1, 2, len(terms))
    normal = found.copy()
    normal["metrics"], found["per_site"] = {}, []
    for at, term in enumerate(terms):
        each = [
            cast(GroupEstimate, {"label": f"site {site + 1}", "rows": int(state[ROWS][site]), **estimate(normal, *own)})
            for site, own in zip(sites, table[:, :, at].tolist(), strict=True)
        ]
        if each and term.position is not None:
            comparison = Comparison(
                analysis=found["name"], by=None, term=term.name, estimates=each, heterogeneity=heterogeneity(each)
            )
            found["per_site"].append(comparison)
    if absent := state.sites - len(sites):
        add_note(
            found,
            "omitted-sites",
            f"{absent} of {state.sites} sites have no estimates of their own. A site is left out if its rows alone "
            "fail the disclosure checks, lack a level or cannot be fitted. The smallest other site is then left out "
            "too, so that the pooled estimates do not expose it. The pooled estimates include all sites.",
        )


def subgroups(each: Sequence[Findings]) -> Iterator[Comparison]:
    """The coefficients of each regression that was repeated `by` a column, level by level."""
    for name in dict.fromkeys(one["name"] for one in each if one["by"] is not None):
        fits = [one for one in each if one["name"] == name and one["coefficients"]]
        for term in dict.fromkeys(own["term"] for one in fits for own in one["coefficients"]):
            having = [(one, own) for one in fits for own in one["coefficients"] if own["term"] == term != INTERCEPT]
            # A subgroup that lacks the first level of a column has another reference level, and so another contrast.
            having = [(one, own) for one, own in having if _references(one) == _references(_largest(fits))]
            if not having:
                continue
            estimates = [_subgroup_estimate(one, own) for one, own in having]
            options = fits[0]["options"]
            may_share_persons = options is not None and (options["errors"] == "clustered" or bool(options["entry"]))
            test = None if may_share_persons else heterogeneity(estimates)
            yield Comparison(analysis=name, by=fits[0]["by"], term=term, estimates=estimates, heterogeneity=test)


def _subgroup_estimate(found: Findings, term: Coefficient) -> GroupEstimate:
    at = found["coefficients"].index(term)
    between = found["imputation"]["between"][at][at] if "imputation" in found else 0.0
    own = estimate(found, term["coef"], term["se"], between)
    return cast(GroupEstimate, {"label": str(found["level"]), "rows": found["rows_used"], **own})


def _references(found: Findings) -> dict[str, str]:
    return {one["column"]: one["level"] for one in found["references"]}


def _largest(fits: Sequence[Findings]) -> Findings:
    return max(fits, key=lambda one: (len(one["coefficients"]), one["rows_used"]))


def subgroup_notes(each: Sequence[Findings]) -> Iterator[str]:
    """Name the finished subgroups that `subgroups` leaves out."""
    for one in each:
        fits = [other for other in each if other["name"] == one["name"] and other["coefficients"]]
        if one["by"] is not None and one["coefficients"] and _references(one) != _references(_largest(fits)):
            yield (
                f"The subgroups of {one['name']} leave out {one['by']} = {one['level']}, which lacks a reference "
                "level: choose one that all subgroups have, with reference(COLUMN, LEVEL)."
            )
