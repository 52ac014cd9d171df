"""Notes on changed values, absent curves and the known faults of version 1. Not part of consensus."""

from collections.abc import Iterator, Sequence
from itertools import takewhile

from bflnode.fl.tables.schemas.columns import CategoryColumn, SchemaColumn

from .cells import SUPPRESSED
from .changes import ChangeCounts, other_codes
from .curves.kaplan_meier import MAX_LEVELS, MIN_POINTS, SurvivalCurves
from .limits import MIN_CELL, ROWS_PER_BIN
from .results import Change, Curve, CurvePoint, Findings
from .state import State
from .survival import MAX_GROUPINGS

_CHANGES = {
    "merged": (
        "{column}: values that the schema does not list were merged into its level 'other' in {rows}. To keep them "
        "apart, add them to the schema's levels, or map them at the sites."
    ),
    "missing": (
        "{column}: unlisted, unreadable or out-of-range values count as missing in {rows}. `bflnode data check` "
        "shows them at each site."
    ),
    "repeated": (
        "Warning: a person identifier repeats in {rows}. The analysis assumes independent rows, so standard errors, "
        "intervals and p-values are not valid: keep one row per person."
    ),
}


def add_changes(found: Findings, counts: ChangeCounts, state: State) -> None:
    """Add `changes`, with a note for each."""
    for kind, columns, key in (
        ("repeated", [None], "repeated"),
        ("merged", counts.names, "merged"),
        ("missing", counts.names, "made_missing"),
    ):
        for column, count in zip(columns, state[key].tolist(), strict=True):
            if count:
                rows = None if count == SUPPRESSED else int(count)
                found["changes"].append(Change(kind=kind, column=column, rows=rows))
                text = "some rows (count suppressed)" if rows is None else f"{rows:,} rows"
                if kind != "repeated" or not _accounts_for_repeats(state):
                    found["notes"].append(_CHANGES[kind].format(column=column, rows=text))
    if sites := int(state.number("unrecorded_sites")):
        found["notes"].append(
            f"At {sites} of {state.sites} sites, changed values and repeated identifiers were not counted, because "
            "bflnode 0.3.0 stored the dataset: `bflnode data check` shows them there."
        )


def _accounts_for_repeats(state: State) -> bool:
    """Whether a regression allows repeated persons, and every site has named the column that identifies them."""
    return "sites_without_unit" in state.arrays and not state.number("sites_without_unit")


def curve_notes(found: Findings, survival: SurvivalCurves, columns: Sequence[SchemaColumn]) -> Iterator[str]:
    """Name the curves and the report times that the result lacks."""
    events = ROWS_PER_BIN * (1 if survival.report_times else MIN_POINTS)
    needs = f"A curve needs about {events} events, and enough patients who are followed past its points"
    if not found["curves"]:
        yield f"There are no survival curves. {needs}."
        return
    shown = {(curve["column"], curve["level"]) for curve in found["curves"]}
    absent, ungrouped = [] if (None, None) in shown else ["all rows"], []
    for position, column in enumerate(columns):
        if isinstance(column, CategoryColumn) and position not in survival.groupings:
            ungrouped.append(column.name)
        elif isinstance(column, CategoryColumn):
            absent += [f"{column.name} = {level}" for level in column.levels if (column.name, level) not in shown]
    if absent:
        yield (
            f"No survival curve for {', '.join(absent)}. {needs}; it is also withheld if subtracting it from the "
            "overall curve would expose a small group."
        )
    if ungrouped:
        limit = f"the first {MAX_GROUPINGS} columns with 2 to {MAX_LEVELS} levels"
        yield f"No survival curves by {', '.join(ungrouped)}: only {limit} get them."
    if gaps := [text for curve in found["curves"] if (text := _unreported(curve, survival.report_times))]:
        yield (
            f"Survival is not reported {'; '.join(gaps)}. Each report time needs about {ROWS_PER_BIN} events, "
            f"{MIN_CELL} or none since the previous one, and enough patients who are still followed."
        )


def _unreported(curve: Curve, report_times: Sequence[float]) -> str:
    reported = {point["time"] for point in curve["points"]}
    times = ", ".join(f"{time:g}" for time in report_times if time not in reported)
    group = "all rows" if curve["column"] is None else f"{curve['column']} = {curve['level']}"
    return f"at {times} for {group}" if times else ""


def uncounted_merges(columns: Sequence[SchemaColumn]) -> Iterator[str]:
    """Name the columns in which version 1 may have merged levels without counting them."""
    if names := ", ".join(columns[index].name for index in other_codes(columns)):
        yield f"The level 'other' of {names} also holds any values that the schema does not list, uncounted."


def mark_first_version_curves(found: Findings) -> None:
    """Omit the points and curves that show the faults of version 1, and warn about the others.

    The final state does not say where follow-up ended. A point that halves survival at once is taken for that fault.
    """
    before = sum(len(curve["points"]) for curve in found["curves"])
    for curve in found["curves"]:
        curve["points"] = _before_collapse(curve["points"])
    found["curves"] = [curve for curve in found["curves"] if len(curve["points"]) >= MIN_POINTS]
    omitted = before - sum(len(curve["points"]) for curve in found["curves"])
    found["notes"].append(
        "Warning: the survival curves are from version 1 of the analysis, whose values can be far too low from the "
        "time at which many patients' follow-up ends, and whose last point can lie after that end. "
        + (f"Omitted: {omitted} points, after sudden falls or in curves of one or two points. " if omitted else "")
        + "Other figures are not affected. For correct curves, publish the analysis again on a chain of edition 5."
    )


def _before_collapse(points: list[CurvePoint]) -> list[CurvePoint]:
    steps = zip([1.0, *(point["survival"] for point in points)], points, strict=False)
    return [point for _, point in takewhile(lambda step: step[1]["survival"] > step[0] / 2, steps)]
