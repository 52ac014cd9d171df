"""Derives the reported result from a solver state: names, ratios, intervals and p-values. Not part of consensus."""

import math
from itertools import pairwise
from pkgutil import resolve_name

from bflnode.fl.formulas.analysis_registry import load
from bflnode.fl.sums.task import SumTask
from bflnode.fl.tables.schemas.columns import CategoryColumn, NumberColumn, SchemaColumn

from .cautions import add_changes, gap_notes, mark_first_version_curves, suspected_code_notes, uncounted_merges
from .cells import SUPPRESSED
from .comparisons.reporting import add_groups
from .comparisons.table_one import TableOne
from .curves.kaplan_meier import SurvivalCurves
from .curves.median import add_medians
from .description import Description
from .engine import SingleAnalysis
from .evaluation import ModelEvaluation
from .failures import failure_message
from .known_faults import version_2_notes
from .limits import MIN_CELL
from .regression import Regression
from .regressions.balance_report import add_balance
from .regressions.inference import NORMAL_QUANTILE
from .regressions.reporting import add_estimates, model_options
from .results import (
    Bin,
    Curve,
    CurvePoint,
    Findings,
    LevelCount,
    RiskGroup,
    Variable,
    add_note,
    add_notes,
    combined,
    no_findings,
)
from .state import State, Status

_METRICS = {
    **{name: name for name in ("auc", "log_loss", "accuracy", "rmse", "mae", "mean_error", "r_squared")},
    **{name: name for name in ("residual_sd", "degrees_of_freedom")},
    "likelihood": "log_likelihood",
    "null_likelihood": "null_log_likelihood",
}
"""The reported name of each single number that a final state may hold."""


def findings(task: SumTask, state_bytes: bytes) -> Findings:
    """The result that a state holds.

    Raises:
        ValueError: the task cannot run, or the state does not belong to it.
    """
    try:
        if task.is_private:
            each: list[Findings] = resolve_name("bflnode.fl.analyses.private.report:private_findings")(
                task, state_bytes
            )
            return combined(each, successful_rounds=each[0]["rounds"])
        if task.version == 1:
            return analysis_findings(SingleAnalysis(task), State.from_bytes(state_bytes))
        found: Findings = load("staged.report:task_findings")(task, state_bytes)  # which imports this module
        return found
    except (LookupError, ArithmeticError) as error:
        raise ValueError("the solver state does not fit the analysis") from error


def analysis_findings(
    engine: SingleAnalysis, state: State, withheld: str = "", *, is_uncounted: bool = False
) -> Findings:
    """The findings of one analysis. `withheld` and `is_uncounted` are for `failure_message`."""
    task, analysis = engine.task, engine.analysis
    found = no_findings(task.method, site_effects=task.has_site_effects, version=task.version)
    if (schema := analysis.schema) is not None:
        found["target"], found["time"] = schema.target, schema.time.name if schema.time else None
        found["event"] = schema.class_names[1] if len(schema.classes) == 2 else None
        numeric = (
            one for one in (*schema.columns, schema.numeric_target, schema.time) if isinstance(one, NumberColumn)
        )
        found["units"] = {one.name: one.unit for one in numeric if one.unit}
    if isinstance(analysis, Regression):
        found["options"] = model_options(analysis.family)
    found["rounds"], found["sites"] = state.rounds, state.sites
    if "rows" in state.arrays and state.number("rows") != SUPPRESSED:
        found["rows_used"], found["rows_dropped"] = int(state.number("rows")), int(state.number("dropped"))
    if state.status is Status.RUNNING:
        return found
    if state.status is not Status.FINISHED:
        found["status"], found["failure"] = "failed", state.status.value
        found["message"] = failure_message(
            task, state, getattr(analysis, "terms", ()), withheld, is_uncounted=is_uncounted
        )
        return found
    found["status"] = "finished"
    found["events"] = int(state.number("events")) if "events" in state.arrays else None
    found["metrics"] = {shown: state.number(name) for name, shown in _METRICS.items() if name in state.arrays}
    if "sites_with_rows" in state.arrays and (sites := int(state.number("sites_with_rows"))) < state.sites:
        found["sites"] = sites
        add_note(
            found, "sites-without-rows", f"Only {sites} of the task's {state.sites} sites have rows in this analysis."
        )
    if engine.changes is not None:
        add_changes(found, engine.changes, state)
    add_notes(found, suspected_code_notes(task))
    load(task.analysis.reporter)(found, analysis, state)
    add_notes(found, version_2_notes(found))
    return found


def add_regression(found: Findings, regression: Regression, state: State) -> None:
    """Add the coefficients, curves and notes of a finished regression."""
    add_estimates(found, regression.design, regression.family, state)
    if regression.balance is not None:
        add_balance(found, regression.balance, state)
    _add_curves_and_cautions(found, regression, state)


def add_description(found: Findings, description: Description, state: State) -> None:
    """Add the variables, curves and notes of finished descriptive statistics."""
    found["variables"] = [_variable(column, index, state) for index, column in enumerate(description.variables)]
    if isinstance(description, TableOne):
        add_groups(found, description, state)
    if withheld := ", ".join(one["name"] for one in found["variables"] if one["is_withheld"]):
        sites = description.task.min_sites
        reason = f"fewer than {MIN_CELL} rows vary within sites, or fewer than {sites} sites have values"
        add_note(found, "withheld-columns", f"Withheld because {reason}: {withheld}.")
    _add_curves_and_cautions(found, description, state)


def _add_curves_and_cautions(found: Findings, analysis: Regression | Description, state: State) -> None:
    found["curves"] = _curves(analysis, state)
    if analysis.task.version == 1:
        for text in uncounted_merges(analysis.selection.columns):
            add_note(found, "uncounted-merges", text)
    if isinstance(analysis.survival, SurvivalCurves):
        columns = analysis.selection.columns
        add_notes(found, gap_notes(state, analysis.survival, columns[:1] if "table_one" in found else columns))
        drawn = (f"curve {at}" for at in range(len(analysis.survival.groups)) if f"curve {at}" in state.arrays)
        medians = [state.number(f"{name} median") if f"{name} median" in state.arrays else None for name in drawn]
        add_medians(found, medians, has_report_times=bool(analysis.survival.report_times))
    elif found["curves"]:
        mark_first_version_curves(found)


def _curves(analysis: Regression | Description, state: State) -> list[Curve]:
    curves = []
    for index, group in enumerate(analysis.survival.groups if analysis.survival else ()):
        if f"curve {index}" in state.arrays:
            points = [_point(*row) for row in state[f"curve {index}"].reshape(-1, 5).tolist()]
            curve = Curve(column=None, level=None, points=points)
            if f"curve {index} remaining" in state.arrays:
                counts = [*(point["at_risk"] for point in points), int(state.number(f"curve {index} remaining"))]
                times = [0.0, *(point["time"] for point in points)]
                between = state.arrays.get(f"curve {index} at_risk")
                pairs = [
                    *zip(times, counts, strict=True),
                    *(() if between is None else between.reshape(-1, 2).tolist()),
                ]
                curve["at_risk"] = sorted([time, int(count)] for time, count in pairs)
                curve["ticks"] = [0.0, *state["curve ticks"].tolist()]
            if group is not None and isinstance(column := analysis.selection.columns[group[0]], CategoryColumn):
                curve["column"], curve["level"] = column.name, column.levels[group[1]]
            curves.append(curve)
    return curves


def _point(time: float, at_risk: float, events: float, survival: float, greenwood: float) -> CurvePoint:
    """With Greenwood's interval on the log(-log) scale."""
    power = math.exp(NORMAL_QUANTILE * math.sqrt(greenwood) / -math.log(survival)) if 0 < survival < 1 else 1.0
    low, high = survival**power, survival ** (1 / power)
    return CurvePoint(time=time, at_risk=int(at_risk), events=int(events), survival=survival, low=low, high=high)


def _variable(column: SchemaColumn, index: int, state: State) -> Variable:
    present, rows = int(state["present"][index]), int(state.number("rows"))
    levels, moments = state.arrays.get(f"levels {index}"), state.arrays.get(f"moments {index}")
    has_count = levels is not None or moments is not None or present in (0, rows)
    variable = Variable(
        name=column.name,
        unit="" if isinstance(column, CategoryColumn) else column.unit,
        rows=present if has_count else None,
        missing=rows - present if has_count else None,
        is_withheld=levels is None and moments is None,
        mean=None,
        sd=None,
        centre=None,
        scale=None,
        levels=[],
        histogram=[],
    )
    if isinstance(column, CategoryColumn) and levels is not None:
        for level, count in zip(column.levels, levels, strict=True):
            variable["levels"].append(LevelCount(level=level, rows=None if count == SUPPRESSED else int(count)))
    if moments is not None:
        mean, deviation = variable["mean"], variable["sd"] = moments.tolist()
        if deviation > 0:
            decimals = 1 - math.floor(math.log10(deviation))
            variable["centre"], variable["scale"] = round(mean, decimals), round(deviation, decimals)
        bins = zip(pairwise([None, *state[f"edges {index}"].tolist(), None]), state[f"histogram {index}"], strict=True)
        variable["histogram"] = [Bin(low=low, high=high, rows=int(count)) for (low, high), count in bins]
    return variable


def add_evaluation(found: Findings, evaluation: ModelEvaluation, state: State) -> None:
    """Add the intervals, calibration and notes of a finished evaluation."""
    metrics, rows, persons = found["metrics"], found["rows_used"], int(state.number("persons"))
    if persons < rows:
        add_note(
            found,
            "metrics-per-row",
            f"The rows belong to {persons:,} persons. Each row counts once, so no interval is given.",
        )
    elif "auc_se" in state.arrays and all(change["kind"] != "repeated" for change in found["changes"]):
        margin = NORMAL_QUANTILE * state.number("auc_se")
        metrics |= {"auc_low": max(0.0, metrics["auc"] - margin), "auc_high": min(1.0, metrics["auc"] + margin)}
    if "calibration" in state.arrays:
        groups = state["calibration"].reshape(3, -1)
        found["event"] = evaluation.class_names[1] if evaluation.class_names else None
        metrics |= {"mean_risk": math.fsum(groups[2]) / rows, "observed_rate": math.fsum(groups[1]) / rows}
        for count, cases, risks in groups.T.tolist():
            found["calibration"].append(RiskGroup(rows=int(count), predicted=risks / count, observed=cases / count))
    elif "auc" in metrics:
        scored = f"{int(state.number('scored_classes'))} classes with at least {MIN_CELL} persons"
        add_note(found, "averaged-auc", f"The AUC is the mean one-versus-rest AUC of the {scored}.")
