"""Adds the groups of a finished Table 1, with standardised differences, to its findings. Not part of consensus."""

import math
from collections.abc import Iterator, Sequence
from itertools import combinations

import numpy as np

from bflnode.fl.analyses.cells import SUPPRESSED
from bflnode.fl.analyses.limits import MIN_CELL, ROWS_PER_BIN
from bflnode.fl.analyses.notes import Note, note
from bflnode.fl.analyses.regressions.inference import chi_squared_test
from bflnode.fl.analyses.results import Findings, Group, GroupTable, LevelCount, Variable, add_notes
from bflnode.fl.analyses.state import State

from .quartiles import MIN_VALUES
from .table_one import TableOne

QUARTILE_TOLERANCE = 1 / 3
"""The largest possible error of a shown quartile, relative to its value; with both signs, also to the range Q3 - Q1."""

NEAR_ZERO = 0.05
"""If Q1 is 0, a median below this part of Q3 has the tolerance of that value."""


def add_groups(found: Findings, table: TableOne, state: State) -> None:
    """Add `table_one` and `log_rank`. `variables` holds the overall summaries, and loses the column `by`."""
    by, *overall = found["variables"]
    found["variables"], groups = overall, []
    for number, (level, size) in enumerate(zip(table.levels, state["shown sizes"].tolist(), strict=True)):
        variables = [_in_group(one, index, number, state) for index, one in enumerate(overall, 1)]
        groups.append(Group(level=level, rows=None if size == SUPPRESSED else int(size), variables=variables))
    for index, variable in enumerate(overall, 1):
        _add_details(variable, state, f"{index} 0")
    differences = {
        one["name"]: standardised_difference([group["variables"][at] for group in groups if group["rows"]])
        for at, one in enumerate(overall)
    }
    found["table_one"] = GroupTable(by=by["name"], groups=groups, differences=differences)
    if len(state.arrays.get("log_rank", ())):
        statistic, freedom = state["log_rank"].tolist()
        found["log_rank"] = chi_squared_test(by["name"], statistic, int(freedom))
    add_notes(found, _notes(found, found["table_one"], table))


def standardised_difference(groups: Sequence[Variable]) -> float | None:
    """The mean over all pairs of groups, as in R's tableone; None if it is infinite, or a figure is withheld.

    For a categorical column it is the Mahalanobis distance of the levels' shares (Yang and Dalton, 2012).
    """
    moments = []
    for one in groups:
        if not _is_complete(one):
            return None
        if one["levels"]:
            shares = np.array([level["share"] for level in one["levels"]])[1:]
            moments.append((shares, np.diag(shares) - np.outer(shares, shares)))
        else:
            moments.append((np.array([one["mean"]]), np.square(np.array([[one["sd"]]]))))
    distances = []
    for (first, first_covariance), (second, second_covariance) in combinations(moments, 2):
        covariance, difference = (first_covariance + second_covariance) / 2, first - second
        solved = np.linalg.pinv(covariance, 1e-10) @ difference
        if np.linalg.norm(covariance @ solved - difference) > 1e-4 * np.linalg.norm(difference):
            return None  # the groups differ in a direction in which neither varies
        distances.append(math.sqrt(max(0.0, difference @ solved)))
    return math.fsum(distances) / len(distances) if distances else None


def _is_complete(variable: Variable) -> bool:
    return not variable["is_withheld"] and all(level["rows"] is not None for level in variable["levels"])


def _in_group(overall: Variable, index: int, group: int, state: State) -> Variable:
    key, variable = f"{index} {group}", overall.copy()
    variable.update(
        {"rows": None, "missing": None, "mean": None, "sd": None, "centre": None, "scale": None, "is_withheld": True}
    )
    variable["levels"], variable["histogram"] = [], []
    if f"shown rows {key}" not in state.arrays:
        return variable
    rows = int(state.number(f"shown rows {key}"))
    variable.update({"rows": rows, "missing": int(state["shown sizes"][group]) - rows, "is_withheld": False})
    if overall["levels"]:
        for level, count in zip(overall["levels"], state[f"shown levels {key}"], strict=True):
            variable["levels"].append(LevelCount(level=level["level"], rows=None if count < 0 else int(count)))
    else:
        variable["mean"], variable["sd"] = state[f"shown moments {key}"].tolist()
    _add_details(variable, state, f"{index} {group + 1}")
    return variable


def _add_details(variable: Variable, state: State, series: str) -> None:
    for level in variable["levels"]:
        level["share"] = None if level["rows"] is None else level["rows"] / (variable["rows"] or 1)
    if (quartiles := f"shown quartiles {series}") in state.arrays:
        *variable["quartiles"], is_exact = state[quartiles].tolist()
        variable["has_exact_quartiles"] = bool(is_exact)
    if (brackets := state.arrays.get(f"shown brackets {series}")) is not None:
        values, lows, highs = brackets.reshape(3, 3).T
        variable["quartile_bounds"] = np.column_stack([lows, highs]).tolist()
        variable["has_exact_quartiles"] = bool((lows == highs).all())
        share_of_range = 1 if lows[0] < 0 < highs[2] else NEAR_ZERO if highs[0] == 0 else 0
        sizes = np.maximum(np.abs(values), share_of_range * (values[2] - values[0]))
        if (np.maximum(highs - values, values - lows) <= QUARTILE_TOLERANCE * sizes).all():
            variable["quartiles"] = values.tolist()


def _notes(found: Findings, shown: GroupTable, table: TableOne) -> Iterator[Note]:
    by, sites, groups = shown["by"], table.task.min_sites, [group for group in shown["groups"] if group["rows"]]
    cells = [*found["variables"], *(one for group in groups for one in group["variables"])]
    planned = table.task.planned
    if found["rows_dropped"] and not (planned and planned.complete_rows):  # which has a note of its own
        yield note(
            "dropped-rows",
            f"The table leaves out rows without a value of {by}, and rows without the outcome if there is one.",
        )
    if hidden := [group["level"] for group in shown["groups"] if group["rows"] is None]:
        yield note(
            "withheld-groups",
            f"Withheld groups of {by}: {', '.join(hidden)}. A group needs {ROWS_PER_BIN} rows at {sites} sites, and is "
            "also withheld if the overall column minus the groups would expose a smaller one. Standardised "
            "differences and the log-rank test compare only the other groups.",
            [by],
        )
    released = [at for at, one in enumerate(found["variables"]) if not one["is_withheld"]]
    if names := [cells[at]["name"] for at in released if any(one["variables"][at]["is_withheld"] for one in groups)]:
        yield note(
            "withheld-columns",
            f"Withheld in some groups, because few rows have a value or vary there, or to protect such a group: "
            f"{', '.join(names)}. Their standardised differences are withheld too.",
            names,
        )
    if names := list(dict.fromkeys(one["name"] for one in cells for level in one["levels"] if level["rows"] is None)):
        yield note(
            "suppressed-counts",
            f"Counts below {MIN_CELL} are suppressed, with enough others that none follows from the totals: "
            f"{', '.join(names)}. Their standardised differences are withheld too: merge rare levels.",
            names,
        )
    if names := list(dict.fromkeys(one["name"] for one in cells if not one.get("has_exact_quartiles", True))):
        yield note(
            "approximate-quartiles",
            f"Medians and quartiles are interpolated from histograms, and so approximate, for {', '.join(names)}.",
            names,
        )
    if names := list(
        dict.fromkeys(one["name"] for one in cells if "quartile_bounds" in one and "quartiles" not in one)
    ):
        yield note(
            "no-quartiles",
            f"Some quartiles of {', '.join(names)} are given as ranges: too few rows lie near them, or the task had "
            "too few rounds.",
            names,
        )
    complete = (cells[at]["name"] for at in released if all(_is_complete(one["variables"][at]) for one in groups))
    if len(groups) > 1 and (names := [name for name in complete if shown["differences"][name] is None]):
        text = f"Two groups share no level of {', '.join(names)}, so the standardised difference is infinite."
        yield note("no-difference", text, names)
    if any(one["mean"] is not None and "has_exact_quartiles" not in one for one in cells):
        yield note("no-quartiles", f"Medians and quartiles need {MIN_VALUES} values.")
    if table.survival and "log_rank" not in found:
        yield note(
            "no-log-rank",
            f"There is no log-rank test. It needs two groups that share risk sets, and events at {sites} sites.",
        )
