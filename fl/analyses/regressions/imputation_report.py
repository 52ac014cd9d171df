"""Adds the degrees of freedom and the missing information of pooled estimates to findings. Not part of consensus."""

import math
from collections.abc import Iterator

from bflnode.fl.analyses.notes import Note, note
from bflnode.fl.analyses.results import Findings, Imputation
from bflnode.fl.analyses.state import State
from bflnode.fl.formulas.analysis_registry import IMPUTATION_SWEEPS

from .families import Family

SLOW_SHARE = 0.75
"""A chain's error shrinks by about the missing share in each sweep. Above this, more than 1 % of it remains."""


def imputation(family: Family, state: State, between: list[list[float]]) -> Imputation:
    """The complete-data degrees of freedom are those of R's `mice`: for survival times, events instead of rows."""
    planned = family.planned
    assert planned is not None, "only a plan has imputations"
    size = state.number("events" if planned.time else "rows")
    counts = zip(planned.term_columns, state["missing"].tolist(), strict=True)
    sweeps = int(state.number("sweeps")) if "sweeps" in state.arrays else IMPUTATION_SWEEPS
    return Imputation(
        imputations=planned.imputations,
        sweeps=sweeps if state["missing"].any() else 0,
        missing={name: int(count) for name, count in counts if count},
        complete_df=max(1.0, size - len(between) - family.site_parameters(state)),
        between=between,
    )


def pooling_notes(found: Findings) -> Iterator[Note]:
    """The assumptions, and warnings about too few imputations or sweeps."""
    used = found["imputation"]
    if not used["missing"]:
        yield note("nothing-imputed", "No value is missing, so nothing was imputed.")
        return
    yield note(
        "imputation-assumptions",
        "Imputation assumes that values are missing at random, given the model's terms and outcome, and that the "
        "imputed terms are roughly normal. A pooled fit has no likelihood, R², concordance or test of proportional "
        "hazards.",
    )
    largest = max(term["fmi"] for term in found["coefficients"])
    if (
        used["imputations"] < (advised := min(100, 10 * math.ceil(10 * largest)))
        and used["imputations"] < 100 * largest
    ):
        yield note(
            "few-imputations",
            f"Up to {100 * largest:.0f} % of the information is missing, so another run may give noticeably different "
            f"standard errors: use {advised} imputations.",
        )
    slow = [name for name, count in used["missing"].items() if count > SLOW_SHARE * found["rows_used"]]
    if slow and found["version"] < 3:
        yield note(
            "imputation-convergence",
            f"Warning: over {100 * SLOW_SHARE:.0f} % of the rows lack {', '.join(slow)}. The {used['sweeps']} sweeps "
            "may not have converged, which biases the estimates and makes the standard errors too small.",
        )
