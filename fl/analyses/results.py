"""The result of an analysis as JSON, in original units. Intervals have 95 % confidence. Light to import."""

from collections.abc import Iterable
from typing import NotRequired, TypedDict

from .notes import Note, note

INTERCEPT = "(Intercept)"
"""The term of a common intercept."""

ALL_TERMS = "(all terms)"
"""The term of the global test of proportional hazards."""

PLAN = "plan"
"""The `analysis` of the findings of a task with several analyses."""


class Coefficient(TypedDict):
    """A term of a regression. `ratio` is the odds or hazard ratio, and None in a linear model or if it overflows.

    With multiple imputation, it has its degrees of freedom `df`, and its fraction of missing information `fmi`.
    """

    term: str
    column: str
    level: str | None
    reference: str | None
    unit: str
    rows: int
    coef: float
    se: float
    coef_low: float
    coef_high: float
    p: float
    ratio: float | None
    ratio_low: float | None
    ratio_high: float | None
    df: NotRequired[float]
    fmi: NotRequired[float]


class Imputation(TypedDict):
    """The multiple imputation of a regression.

    `missing` counts each column's imputed values. `between` is the covariance matrix of the estimates between the
    imputations, ordered like `covariance`. `complete_df` are the degrees of freedom if no value were missing.
    """

    imputations: int
    sweeps: int
    missing: dict[str, int]
    complete_df: float
    between: list[list[float]]


class TermBalance(TypedDict):
    """The treated rows' mean minus the others', in unweighted pooled standard deviations; None if withheld."""

    term: str
    smd_unweighted: float | None
    smd_weighted: float | None


class BalanceTable(TypedDict):
    """Covariate balance in a propensity model. `rows` and Kish's `effective_rows` are untreated, then treated."""

    treatment: str
    rows: list[int]
    effective_rows: list[float]
    terms: list[TermBalance]


class TermGroup(TypedDict):
    """A term of the formula, such as "arm:sex", and the names of its coefficients. Only a spline has `knots`."""

    term: str
    coefficients: list[str]
    knots: list[float]


class JointTest(TypedDict):
    """A test of `df` coefficients. In least squares, `p` compares `chi_squared / df` with the F distribution.

    So it does with multiple imputation, where the test has its own `denominator_df`.
    """

    term: str
    chi_squared: float
    df: int
    p: float
    denominator_df: NotRequired[float]


class ModelOptions(TypedDict):
    """The settings of a regression, as in a task file. `propensity` names the analysis that gave the weights."""

    formula: str
    subset: str | None
    site_effects: str
    errors: str
    weights: str | None
    propensity: str | None
    offset: str | None
    entry: str | None
    strata: list[str]
    hazard_cuts: list[float]
    complete_rows: NotRequired[list[str]]


class ReferenceLevel(TypedDict):
    """The level with which a categorical column's other levels are compared."""

    column: str
    level: str
    rows: int


class LevelCount(TypedDict):
    """The rows with one level; None if the count is suppressed."""

    level: str
    rows: int | None
    share: NotRequired[float | None]
    intervals: NotRequired[dict[str, list[float]]]


class Bin(TypedDict):
    """The rows with low <= value < high; None is an open end."""

    low: float | None
    high: float | None
    rows: int
    intervals: NotRequired[dict[str, list[float]]]


class Variable(TypedDict):
    """A column's summary. `centre` and `scale` are its rounded mean and deviation, to be copied into a schema.

    A withheld column has no `rows` and `missing` either, unless all of its values are present, or none.
    From version 3 on, each quartile lies within its `quartile_bounds`. If those are wide, `quartiles` is absent.
    """

    name: str
    unit: str
    rows: int | None
    missing: int | None
    is_withheld: bool
    mean: float | None
    sd: float | None
    centre: float | None
    scale: float | None
    levels: list[LevelCount]
    histogram: list[Bin]
    clipped_to: NotRequired[list[float]]
    quartiles: NotRequired[list[float]]
    quartile_bounds: NotRequired[list[list[float]]]
    has_exact_quartiles: NotRequired[bool]
    intervals: NotRequired[dict[str, list[float]]]


class Group(TypedDict):
    """The summaries of one level of `by`, in the order of the overall ones. `rows` is None if the group is withheld."""

    level: str
    rows: int | None
    variables: list[Variable]


class GroupTable(TypedDict):
    """The groups of a Table 1, and each variable's standardised mean difference; None if that is withheld."""

    by: str
    groups: list[Group]
    differences: dict[str, float | None]


class GroupEstimate(TypedDict):
    """A coefficient at one site or in one subgroup, with the keys of `Coefficient`."""

    label: str
    rows: int
    name: NotRequired[str]
    """A site's name as a member, in a node's response."""
    coef: float
    se: float
    coef_low: float
    coef_high: float
    p: float
    ratio: float | None
    ratio_low: float | None
    ratio_high: float | None


class Heterogeneity(TypedDict):
    """Cochran's Q with its test, I² as a proportion, and DerSimonian and Laird's τ² and random-effects mean."""

    q: float
    df: int
    p: float
    i_squared: float
    tau_squared: float
    coef: float
    se: float


class Comparison(TypedDict):
    """One coefficient of an analysis in each level of the column `by`, or at each site if that is None."""

    analysis: str
    by: str | None
    term: str
    estimates: list[GroupEstimate]
    heterogeneity: Heterogeneity | None


class MedianSurvival(TypedDict):
    """Where a curve and the ends of its intervals fall to one half; None if not within the curve."""

    time: float | None
    low: float | None
    high: float | None


class CurvePoint(TypedDict):
    """Survival at `time`. `at_risk` and `events` refer to the interval that ends there."""

    time: float
    at_risk: int
    events: int
    survival: float
    low: float
    high: float


class Curve(TypedDict):
    """A Kaplan-Meier curve; `column` and `level` are None for all rows.

    `at_risk` pairs time 0, the time of each point and the `ticks` with the number of rows that are still at risk after
    it. The `ticks` are the same for all curves of an analysis; one is skipped if its number would expose a few rows.
    The median of the exact times lies within `median_bounds`, whose upper end is None if it is beyond the curve.
    """

    column: str | None
    level: str | None
    points: list[CurvePoint]
    at_risk: NotRequired[list[list[float]]]
    ticks: NotRequired[list[float]]
    median: NotRequired[MedianSurvival]
    median_bounds: NotRequired[list[float | None]]


class RiskGroup(TypedDict):
    """The mean predicted risk and the observed rate among rows of similar risk."""

    rows: int
    predicted: float
    observed: float
    intervals: NotRequired[dict[str, list[float]]]


class Change(TypedDict):
    """Rows that the sites' imports changed or found suspect; `rows` is None if the count is suppressed.

    `kind` is "merged" (an unlisted value became the level `other`), "missing" (an unlisted, unreadable or out-of-range
    value became a missing value) or "repeated" (the row's person has other rows; `column` is None).
    """

    kind: str
    column: str | None
    rows: int | None


class Findings(TypedDict):
    """What an analysis found. `status` is "running", "finished" or "failed"; lists that do not apply are empty.

    The rows and columns of `covariance` are in the order of `coefficients`. It and `changes` are empty in `version` 1.
    So are `joint_tests`, the Wald tests of terms with several coefficients, and `hazards_tests`, the tests of
    proportional hazards for each term and for all. Only a regression has `options`.

    If a task has several analyses, `analysis` is "plan" and `analyses` has their findings. Each has its `name`, and a
    repetition for one `level` of a column has that column in `by`. A plan has "failed" only if all its analyses have.
    `rounds` counts the successful rounds without the `stages` of disclosure checks. `rows_excluded` are outside
    the subset, and not among `rows_dropped`; the count is None if it is suppressed.

    `units` has the unit of each column for which the schema states one. `notes` has the texts of `typed_notes`,
    which nodes before 0.5.0 do not send.

    An exact description with `by` is one analysis, with `table_one` and perhaps `log_rank`. A regression may have
    `per_site`, whose "site 1" is the first of the task's cohort. A plan with `by` on a regression has `subgroups`.
    """

    analysis: str
    status: str
    failure: str | None
    message: str
    target: str | None
    event: str | None
    time: str | None
    site_effects: bool
    sites: int
    rows_used: int
    rows_dropped: int
    events: int | None
    coefficients: list[Coefficient]
    references: list[ReferenceLevel]
    metrics: dict[str, float]
    variables: list[Variable]
    curves: list[Curve]
    calibration: list[RiskGroup]
    notes: list[str]
    version: int
    covariance: list[list[float]]
    changes: list[Change]
    options: ModelOptions | None
    term_groups: list[TermGroup]
    joint_tests: list[JointTest]
    hazards_tests: list[JointTest]
    name: str
    by: str | None
    level: str | None
    rounds: int
    stages: int
    rows_excluded: int | None
    analyses: list["Findings"]
    typed_notes: NotRequired[list[Note]]
    subset: NotRequired[str | None]
    units: NotRequired[dict[str, str]]
    imputation: NotRequired[Imputation]
    balance: NotRequired[BalanceTable]
    table_one: NotRequired[GroupTable]
    log_rank: NotRequired[JointTest]
    per_site: NotRequired[list[Comparison]]
    subgroups: NotRequired[list[Comparison]]
    too_noisy: NotRequired[list[str]]
    intervals: NotRequired[dict[str, list[float]]]


def no_findings(analysis: str, *, site_effects: bool, version: int = 1) -> Findings:
    """The findings before the first round."""
    return Findings(
        analysis=analysis,
        status="running",
        failure=None,
        message="",
        target=None,
        event=None,
        time=None,
        site_effects=site_effects,
        sites=0,
        rows_used=0,
        rows_dropped=0,
        events=None,
        coefficients=[],
        references=[],
        metrics={},
        variables=[],
        curves=[],
        calibration=[],
        notes=[],
        typed_notes=[],
        version=version,
        covariance=[],
        changes=[],
        options=None,
        term_groups=[],
        joint_tests=[],
        hazards_tests=[],
        name="",
        by=None,
        level=None,
        rounds=0,
        stages=0,
        rows_excluded=0,
        analyses=[],
    )


def add_note(found: Findings, code: str, text: str, subjects: Iterable[str] = ()) -> None:
    """Add a note of one of `NOTE_KINDS`."""
    add_notes(found, [note(code, text, subjects)])


def add_notes(found: Findings, notes: Iterable[Note]) -> None:
    """Add notes to `typed_notes`, and their texts to `notes`."""
    for one in notes:
        found.setdefault("typed_notes", []).append(one)
        found["notes"].append(one["text"])


def analysis_label(name: str, by: str | None, level: str | None) -> str:
    """An analysis among several, such as "adjusted (sex = F)"."""
    return name if by is None else f"{name} ({by} = {level})"


def combined(each: list[Findings], *, successful_rounds: int) -> Findings:
    """The findings of a task: those of its only analysis, or else those of a plan that holds them."""
    if len(each) == 1 and each[0]["by"] is None:
        return each[0]
    found = no_findings(PLAN, site_effects=each[0]["site_effects"], version=each[0]["version"])
    found["analyses"], found["sites"] = each, max(one["sites"] for one in each)
    found["stages"], found["rows_used"] = max(one["stages"] for one in each), max(one["rows_used"] for one in each)
    found["rounds"] = successful_rounds - found["stages"]
    failed = [analysis_label(one["name"], one["by"], one["level"]) for one in each if one["status"] == "failed"]
    if len(failed) == len(each):
        found["status"], found["failure"] = "failed", "all_failed"
        found["message"] = f"none of its {len(each)} analyses has a result"
    elif all(one["status"] != "running" for one in each):
        found["status"] = "finished"
        if failed:
            add_note(found, "failed-analyses", f"{len(failed)} of {len(each)} analyses failed: {', '.join(failed)}.")
    return found
