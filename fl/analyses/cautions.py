"""Notes on changed values, absent curves and the known faults of version 1. Not part of consensus."""

from collections.abc import Iterator, Sequence
from itertools import takewhile

from bflnode.fl.sums.task import SumTask
from bflnode.fl.tables.schemas.columns import CategoryColumn, NumberColumn, SchemaColumn, text_of

from .cells import SUPPRESSED
from .changes import ChangeCounts, other_codes
from .curves.gaps import Gap
from .curves.kaplan_meier import MAX_BINNING_ERROR, MAX_LEVELS, MIN_POINTS, SurvivalCurves
from .limits import MIN_CELL, ROWS_PER_BIN
from .notes import Note, note
from .results import Change, CurvePoint, Findings, add_note
from .rows import Selection
from .state import State
from .survival import MAX_GROUPINGS

_CHANGE_CODES = {"merged": "merged-values", "missing": "discarded-values", "repeated": "repeated-persons"}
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
                    subjects = [] if column is None else [column]
                    add_note(found, _CHANGE_CODES[kind], _CHANGES[kind].format(column=column, rows=text), subjects)
    if sites := int(state.number("unrecorded_sites")):
        add_note(
            found,
            "uncounted-changes",
            f"At {sites} of {state.sites} sites, changed values and repeated identifiers were not counted, because "
            "bflnode 0.3.0 stored the dataset: `bflnode data check` shows them there.",
        )


def suspected_code_notes(task: SumTask) -> Iterator[Note]:
    """Name the analysed columns for which the schema leaves open whether a number such as 999 means missing."""
    if not task.schema:
        return
    selection = Selection(task)
    columns = (*selection.columns, *selection.schema.outcome_columns)
    if selection.planned is not None:
        columns = tuple(selection.variables[name] for name in selection.planned.columns)
    for column in columns:
        if not isinstance(column, NumberColumn):
            continue
        low, high = column.limits
        if codes := [text_of(code) for code in column.suspect if code not in column.missing and low <= code <= high]:
            text = (
                f"Warning: {column.name} = {', '.join(codes)} may mean missing, but counts as a real value unless a "
                "site has mapped it. A few such rows can distort every estimate. If it means missing, rename `suspect` "
                "to `missing` in the schema, add the data again and repeat the analysis."
            )
            yield note("suspected-codes", text, [column.name])


def _accounts_for_repeats(state: State) -> bool:
    """Whether a regression allows repeated persons, and every site has named the column that identifies them."""
    return "sites_without_unit" in state.arrays and not state.number("sites_without_unit")


def gap_notes(state: State, survival: SurvivalCurves, columns: Sequence[SchemaColumn]) -> Iterator[Note]:
    """Name the curves, ends of curves and report times that the result lacks, each with its reason."""
    if "curve gaps" not in state.arrays:
        yield note(
            "no-curves",
            "There are no survival curves. The disclosure checks withheld the outcome or the follow-up time.",
        )
        return
    gaps, reasons = [Gap(int(gap)) for gap in state["curve gaps"]], _gap_reasons(bool(survival.report_times))
    if not any(f"curve {index}" in state.arrays for index in range(len(gaps))):
        yield note("no-curves", f"There are no survival curves. {reasons[gaps[0]]}")
        return
    absent, unreported, short = (dict[Gap, list[tuple[str, str]]]() for _ in range(3))
    for index, (group, gap) in enumerate(zip(survival.groups, gaps, strict=True)):
        subject, label = "", "all rows"
        if group is not None and isinstance(column := columns[group[0]], CategoryColumn):
            subject, label = column.name, f"{column.name} = {column.levels[group[1]]}"
        if f"curve {index}" not in state.arrays:
            absent.setdefault(gap, []).append((subject, label))
        elif gap:
            short.setdefault(gap, []).append(
                (subject, f"at {state[f'curve {index}'].reshape(-1, 5)[-1, 0]:g} for {label}")
            )
        own = state.arrays.get(f"curve {index} gaps", ())
        for reason in sorted({Gap(int(one)) for one in own if one}):
            times = (f"{time:g}" for time, one in zip(survival.report_times, own, strict=True) if one == reason)
            unreported.setdefault(reason, []).append((subject, f"at {', '.join(times)} for {label}"))
    yield from _notes_by_reason("No survival curve for", ", ", absent, reasons)
    categories = (at for at, column in enumerate(columns) if isinstance(column, CategoryColumn))
    if ungrouped := [columns[at].name for at in categories if at not in survival.groupings]:
        limit = f"the first {MAX_GROUPINGS} columns with 2 to {MAX_LEVELS} levels"
        yield note("no-curves", f"No survival curves by {', '.join(ungrouped)}: only {limit} get them.")
    yield from _notes_by_reason("Survival is not reported", "; ", unreported, reasons)
    yield from _notes_by_reason("Survival curves end early", "; ", short, reasons)


def _notes_by_reason(
    opening: str, separator: str, curves: dict[Gap, list[tuple[str, str]]], reasons: dict[Gap, str]
) -> Iterator[Note]:
    """`curves` has the column and the description of each curve with a gap."""
    for gap, affected in curves.items():
        columns, texts = zip(*affected, strict=True)
        yield note("curve-gaps", f"{opening} {separator.join(texts)}. {reasons[gap]}", columns)


def _gap_reasons(has_report_times: bool) -> dict[Gap, str]:
    fewer = f"with report_times, {ROWS_PER_BIN} give one point"
    few_new = f"An estimate would reveal a count of fewer than {MIN_CELL} events since the previous point."
    return {
        Gap.FEW_EVENTS: f"A curve needs {ROWS_PER_BIN} events."
        if has_report_times
        else f"A curve needs {ROWS_PER_BIN * MIN_POINTS} events; {fewer}.",
        Gap.WITHHELD: "Such a curve would expose a small group, by itself or subtracted from the other results.",
        Gap.FEW_AT_RISK: "Too few rows are followed for longer.",
        Gap.BINNING: "So many rows are censored in the next interval that binning could move the estimate by more than "
        f"{MAX_BINNING_ERROR:g}.",
        Gap.FEW_POINTS: few_new
        if has_report_times
        else f"The events fall into too few intervals for {MIN_POINTS} points: choose the times with report_times.",
        Gap.MAIN_STUDY: "The follow-up of most rows ends there.",
        Gap.FEW_NEW_EVENTS: few_new,
        Gap.MANY_TIMES: f"A curve has at most one report time per {ROWS_PER_BIN} events.",
    }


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
    add_note(
        found,
        "version-1-curves",
        "Warning: the survival curves are from version 1 of the analysis, whose values can be far too low from the "
        "time at which many patients' follow-up ends, and whose last point can lie after that end. "
        + (f"Omitted: {omitted} points, after sudden falls or in curves of one or two points. " if omitted else "")
        + "Other figures are not affected. For correct curves, publish the analysis again on a chain of edition 5.",
    )


def _before_collapse(points: list[CurvePoint]) -> list[CurvePoint]:
    steps = zip([1.0, *(point["survival"] for point in points)], points, strict=False)
    return [point for _, point in takewhile(lambda step: step[1]["survival"] > step[0] / 2, steps)]
