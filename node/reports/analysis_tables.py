"""The wording and the table cells of an analysis' result, shared by the terminal and the dashboard."""

from collections.abc import Iterator
from dataclasses import replace

from bflnode.fl.analyses.results import Bin, Coefficient, Curve, Findings, JointTest, Variable
from bflnode.fl.formulas.analysis_registry import ANALYSIS_KINDS, AnalysisKind
from bflnode.node.support.result_table import Record, ResultTable, flat_record

from . import noisy_tables
from .cautions import notes_of
from .result_text import curve_label, effect_texts, number_text, p_text
from .study_tables import study_tables

_SINGULAR_UNITS = {"date": "day"} | {f"{unit}s": unit for unit in ("minute", "hour", "day", "week", "month", "year")}

RATIOS = {name: kind.ratio for name, kind in ANALYSIS_KINDS.items() if kind.ratio}

_METRICS = {
    "auc": "AUC",
    "log_loss": "log loss",
    "accuracy": "accuracy",
    "mean_risk": "mean predicted risk",
    "observed_rate": "observed rate",
    "rmse": "RMSE",
    "mae": "mean absolute error",
    "mean_error": "mean error",
    "r_squared": "R²",
    "residual_sd": "residual SD",
    "site_sd": "SD of site intercepts",
    "concordance": "concordance",
}


_ERRORS = {"robust": "robust (HC0)", "clustered": "robust (HC0), clustered by person"}


def _kind(found: Findings) -> AnalysisKind:
    """The registry's entry. A newer node may answer with an unknown analysis, which gets neutral wording."""
    name = found["analysis"]
    return ANALYSIS_KINDS.get(name) or replace(ANALYSIS_KINDS["describe"], title="Analysis {name}{subject}")


def title(found: Findings) -> str:
    """The method and the outcome."""
    outcome = found["target"] if found["event"] is None else f"{found['target'] or 'class'} = {found['event']}"
    subject = f" of {outcome}" if outcome else ""
    intercept = "an intercept for each site" if found["site_effects"] else "a common intercept"
    options = found.get("options")
    if options and options["hazard_cuts"]:
        intervals = len(options["hazard_cuts"]) + 1
        return f"Proportional hazards regression{subject}, with a common baseline hazard in {intervals} intervals"
    if options and options["site_effects"] == "random":
        intercept = "random site intercepts"
    return _kind(found).title.format(name=found["analysis"], subject=subject, intercept=intercept)


def summary(found: Findings) -> list[tuple[str, str]]:
    """Rows, events and metrics, each with its name."""
    lines, metrics = [("rows used", f"{found['rows_used']:,} at {found['sites']} sites")], found["metrics"]
    kind = _kind(found)
    if noisy_tables.is_noisy(found):
        return noisy_tables.noisy_summary(found, {**_METRICS, **kind.metrics})
    if not kind.evaluates_model:
        reason = "missing values; complete-case analysis" if kind.uses_complete_cases else "missing outcome"
        reason = "missing outcome" if "imputation" in found else reason
        reason = reason if found["analysis"] in ANALYSIS_KINDS else "missing values"
        lines.append(("rows dropped", f"{found['rows_dropped']:,} ({reason})" if found["rows_dropped"] else "0"))
    if (excluded := found.get("rows_excluded", 0)) != 0:
        lines.append(("rows outside the subset", "suppressed" if excluded is None else f"{excluded:,}"))
    if imputation := found.get("imputation"):
        counts = ", ".join(f"{name} {count:,}" for name, count in imputation["missing"].items())
        lines.append(("imputed values", f"{counts}; {imputation['imputations']} imputations" if counts else "0"))
    if found["events"] is not None:
        lines.append((kind.events_label, f"{found['events']:,}"))
    if metrics.get("persons", found["rows_used"]) < found["rows_used"]:
        lines.append(("persons", f"{metrics['persons']:,.0f}"))
    for key, name in {**_METRICS, **kind.metrics}.items():
        if key in metrics:
            text = number_text(metrics[key], metrics[key] or 1)
            if key == "auc" and "auc_low" in metrics:
                text += f" (95 % CI {metrics['auc_low']:.3f} to {metrics['auc_high']:.3f})"
            is_within = key == "r_squared" and kind.is_regression and found["site_effects"]
            lines.append((f"{name} within sites" if is_within else name, text))
    if "log_likelihood" in metrics:
        null = metrics.get("null_log_likelihood")
        compared = "" if null is None else f" ({null:,.2f} without covariates)"
        lines.append(("log-likelihood", f"{metrics['log_likelihood']:,.2f}{compared}"))
    return lines + option_facts(found)


def _errors_used(found: Findings) -> str:
    """The standard errors that were computed, which may not be the requested ones; empty if they are model-based."""
    codes = {one["code"] for one in notes_of(found)}
    if "not-clustered" in codes:
        return f"{_ERRORS['robust']}, not clustered"
    if "partly-clustered" in codes:
        return f"{_ERRORS['clustered']} only at sites with a person column"
    options = found.get("options")
    return _ERRORS.get(options["errors"], "") if options else ""


def option_facts(found: Findings) -> list[tuple[str, str]]:
    """The standard errors, weights and other options of a regression, each with its name."""
    if not (options := found.get("options")):
        return []
    propensity = options["propensity"] and f"inverse probability of treatment, from {options['propensity']}"
    lines = {
        "standard errors": _errors_used(found),
        "weights": options["weights"] or propensity,
        "offset": options["offset"],
        "delayed entry": options["entry"],
        "strata": options["strata"] and ", ".join(["site", *options["strata"]]),
    }
    return [(name, text) for name, text in lines.items() if text]


def result_tables(found: Findings) -> list[ResultTable]:
    """The tables that the analysis has, without survival curves."""
    if noisy_tables.is_noisy(found):
        return _noisy_tables(found)
    ratio = [RATIOS[found["analysis"]]] if found["analysis"] in RATIOS else []
    variables = [row for variable in found["variables"] for row in _variable_rows(variable)]
    variables = [] if "table_one" in found else variables
    risks = [
        [f"{one['rows']:,}", _percent(one["predicted"]), _percent(one["observed"])] for one in found["calibration"]
    ]
    headings = ["term", "rows", "coefficient", "SE", *ratio, "95 % CI", "p", "df", "missing information"]
    tables = [
        ResultTable("Estimates", headings, [*_term_rows(found)], "estimates", [*_term_records(found)]),
        _test_table("Joint Wald tests", found.get("joint_tests", []), "joint-tests"),
        _test_table("Tests of proportional hazards, against log time", found.get("hazards_tests", []), "hazards-tests"),
        _column_table(found, "Columns", ["column", "rows", "missing", "mean (SD) or %", "for a schema"], variables),
        _calibration_table(found, "Calibration by predicted risk", ["rows", "predicted", "observed"], risks),
    ]
    return [*(_without_empty_columns(table) for table in tables if table.rows), *study_tables(found)]


def _noisy_tables(found: Findings) -> list[ResultTable]:
    variables = [row for variable in found["variables"] for row in noisy_tables.column_rows(variable)]
    risks, intervals = noisy_tables.calibration_rows(found), noisy_tables.INTERVALS
    tables = [
        _column_table(found, f"Columns, {intervals}", noisy_tables.COLUMN_HEADINGS, variables),
        _calibration_table(
            found, f"Calibration by predicted risk, {intervals}", ["persons", "predicted", "observed"], risks
        ),
    ]
    return [_without_empty_columns(table) for table in tables if table.rows]


def _column_table(found: Findings, heading: str, headings: list[str], rows: list[list[str]]) -> ResultTable:
    records: list[Record] = []
    for variable in found["variables"]:
        own, named = flat_record(variable), {"column": variable["name"], "level": None}
        clipping = dict(zip(("clipped_low", "clipped_high"), variable.get("clipped_to", ()), strict=False))
        records.append(named | {key: value for key, value in own.items() if key != "name"} | clipping)
        for level in variable["levels"]:
            share = level["rows"] / variable["rows"] if level["rows"] is not None and variable["rows"] else None
            records.append(named | {"share": share, "is_withheld": level["rows"] is None} | flat_record(level))
    return ResultTable(heading, headings, rows, "columns", records)


def _calibration_table(found: Findings, heading: str, headings: list[str], rows: list[list[str]]) -> ResultTable:
    return ResultTable(heading, headings, rows, "calibration", [flat_record(one) for one in found["calibration"]])


def _test_table(heading: str, tests: list[JointTest], name: str) -> ResultTable:
    rows = [[one["term"], f"{one['chi_squared']:,.2f}", str(one["df"]), p_text(one["p"])] for one in tests]
    return ResultTable(heading, ["term", "chi-squared", "df", "p"], rows, name, tests)


def _without_empty_columns(table: ResultTable) -> ResultTable:
    columns = [column for column in zip(table.headings, *table.rows, strict=True) if any(column[1:])]
    headings, *rows = map(list, zip(*columns, strict=True))
    return replace(table, headings=headings, rows=rows)


def survival_table(found: Findings, curve: Curve) -> ResultTable:
    """The points of a curve."""
    rows = [
        [
            *(f"{one['time']:g}", f"{one['at_risk']:,}", f"{one['events']:,}"),
            *(f"{one['survival']:.3f}", f"{one['low']:.3f} to {one['high']:.3f}"),
        ]
        for one in curve["points"]
    ]
    headings = [found["time"] or "time", "at risk at interval start", "events", "survival", "95 % CI"]
    records = [{"column": curve["column"], "level": curve["level"], **point} for point in curve["points"]]
    return ResultTable(f"Kaplan-Meier estimate, {curve_label(curve)}", headings, rows, "survival", records)


def term_label(term: Coefficient) -> str:
    """Such as "sex = M" or "weight (per kg)"."""
    if term["level"] is not None:
        return f"{term['column']} = {term['level']}"
    unit = _SINGULAR_UNITS.get(term["unit"], term["unit"])
    return f"{term['column']} (per {unit})" if unit else term["column"]


def bin_label(one: Bin) -> str:
    """The range of a histogram bin."""
    low, high = one["low"], one["high"]
    if low is None:
        return "all values" if high is None else f"below {high:.10g}"
    return f"{low:.10g} or more" if high is None else f"{low:.10g} to below {high:.10g}"


def _percent(proportion: float) -> str:
    return f"{100 * proportion:.1f} %"


def _term_rows(found: Findings) -> Iterator[list[str]]:
    is_ratio, references = found["analysis"] in RATIOS, {one["column"]: one for one in found["references"]}
    for term in found["coefficients"]:
        if reference := references.pop(term["column"], None):
            label = f"{term['column']} = {reference['level']}"
            yield [label, f"{reference['rows']:,}", "reference", "", *(["1"] if is_ratio else []), *[""] * 4]
        effect, interval = effect_texts(term, is_ratio=is_ratio)
        yield [
            term_label(term),
            "" if term["level"] is None else f"{term['rows']:,}",
            *(number_text(value, term["se"]) for value in (term["coef"], term["se"])),
            *([effect] if is_ratio else []),
            interval,
            p_text(term["p"]),
            *([f"{term['df']:,.0f}", _percent(term["fmi"])] if "fmi" in term else ["", ""]),
        ]


def _term_records(found: Findings) -> Iterator[Record]:
    """The coefficients in the order of `covariance`. Reference levels have no coefficient, and are only named."""
    references = {one["column"]: one["rows"] for one in found["references"]}
    for term in found["coefficients"]:
        yield {**term, "reference_rows": None if term["level"] is None else references.get(term["column"])}


def _variable_rows(variable: Variable) -> Iterator[list[str]]:
    name, mean, deviation = variable["name"], variable["mean"], variable["sd"]
    text = "withheld" if variable["is_withheld"] else ""
    if mean is not None and deviation is not None:
        text = f"{number_text(mean, deviation)} ({number_text(deviation, deviation)})"
    scaling = f"centre = {variable['centre']:.12g}, scale = {variable['scale']:.12g}" if variable["scale"] else ""
    label = f"{name} ({variable['unit']})" if variable["unit"] else name
    counts = ("" if count is None else f"{count:,}" for count in (variable["rows"], variable["missing"]))
    yield [label, *counts, text, scaling]
    for level in variable["levels"]:
        rows = level["rows"]
        cells = ["suppressed", "", ""] if rows is None else [f"{rows:,}", "", _percent(rows / (variable["rows"] or 1))]
        yield [f"{name} = {level['level']}", *cells, ""]
