"""Counts the failures in the grid's runs, and compares the runs with the stored ones."""

from itertools import product

import numpy as np
import pandas as pd

from benchmarks.result_tables import estimate, table

from .cells import CELLS
from .measure import CURRENT, JOINT_ROUNDS, ONE_CLUSTER

KEY = ["cell", "seed", "rules"]

TOLERANCES = {
    "result": -1.5, "served": -1.5, "joint": -1.5, "result_fall": 1.5, "group_fall": 1.5,
    "pay": -0.1, "faulty_pay": 0.1,
}  # fmt: skip
"""The change beyond which a figure is worse than the stored one."""

COLUMNS = [*KEY, *TOLERANCES, "chance", "cpu_s", "commit", "definition", "clusters"]

CHANCE_MARGIN = 3
"""A result is at chance up to so many points above guessing."""

HELD_OUT = "spoken"
"""The data on which no rule was designed."""

FAULTS = {
    "wrong": "reversed labels",
    "liar": "reversed labels, no label report",
    "liar+new-data": "the same, and new data in every round",
    "liar+one-class": "the same, and declares one class",
    "noise": "random update",
    "sign": "sign flip",
    "sign+new-data": "sign flip, and new data in every round",
    "sign+one-class": "sign flip, and declares one class",
}


def _under(runs: pd.DataFrame, rules: str, *kinds: str) -> pd.DataFrame:
    names = [name for name, cell in CELLS.items() if not kinds or cell.kind in kinds]
    return runs[(runs["rules"] == rules) & runs["cell"].isin(names)].set_index(["cell", "seed"])


def _count(fails: pd.Series) -> str:
    return f"{fails.sum()} of {len(fails)}"


def _is_at_chance(runs: pd.DataFrame) -> pd.Series:
    return runs["result"] <= runs["chance"] + CHANCE_MARGIN


def failure_table(runs: pd.DataFrame) -> str:
    """A run without its reference is not counted."""
    honest, outages, controls = (_under(runs, CURRENT, kind) for kind in ("ungrouped", "outage", "control"))
    one = _under(runs, ONE_CLUSTER, "ungrouped")
    behind = (one["result"] - honest["result"]).dropna()

    def falls(own: pd.DataFrame, column: str) -> tuple[pd.Series, str]:
        return own[column] >= 5, f"{own[column].max():.1f} points"

    failures = {
        ("no groups", "the global model is over 3 points behind `clusters = 1`"): (
            behind > 3,
            f"{behind.max():.1f} points",
        ),
        ("no groups", "the global model is no better than guessing"): (_is_at_chance(honest), ""),
        ("no groups, `clusters = 1`", "the global model is no better than guessing"): (_is_at_chance(one), ""),
        ("no groups", "an honest site earns under 0.8 of the best pay"): (
            honest["pay"] < 0.8,
            f"{honest['pay'].min():.2f}",
        ),
        ("outage", "a group's model falls by 5 points"): falls(outages, "group_fall"),
        ("outage", "the global model falls by 5 points"): falls(outages, "result_fall"),
        ("as long, without an outage", "the global model falls by 5 points"): falls(controls, "result_fall"),
    }
    lines = [
        [*titles, _count(fails), _count(fails[[cell.startswith(HELD_OUT) for cell, _ in fails.index]]), worst]
        for titles, (fails, worst) in failures.items()
        if len(fails)
    ]
    return table(["situation", "failure", "runs that fail", "on spoken digits", "worst run"], lines)


def joint_table(runs: pd.DataFrame) -> str:
    """Two equal groups with different inputs: the global model's lead over that of `clusters = 1`."""
    own, one = _under(runs, CURRENT).dropna(subset="joint"), _under(runs, ONE_CLUSTER)["result"]
    titles = {"result": "after the task", "joint": f"after {JOINT_ROUNDS} more joint rounds"}
    leads = {title: (own[column] - one).dropna() for column, title in titles.items()}
    lines = [[title, str(len(one)), estimate(one), f"{one.min():+z.1f}"] for title, one in leads.items() if len(one)]
    return table(["global model", "runs", "lead over `clusters = 1`", "worst run"], lines)


def _honest_cell(name: str) -> str:
    """The cell in which a fault's sites are missing, or else honest and late. Some layouts have neither."""
    layout = name.partition("/")[0]
    return "two-classes-8/none" if layout == "two-classes-10" else f"{layout}/late"


def fault_table(runs: pd.DataFrame) -> str:
    """The faulty sites' mean pay, and the global model's change against the `_honest_cell`."""
    faulty, results = _under(runs, CURRENT, "faulty", "evasion"), _under(runs, CURRENT)["result"]
    faulty = faulty.assign(
        event=[cell.partition("/")[2] for cell, _ in faulty.index],
        change=faulty["result"] - [results.get((_honest_cell(cell), seed), np.nan) for cell, seed in faulty.index],
    )
    lines = []
    for (event, title), is_binary in product(FAULTS.items(), (True, False)):
        if len(own := faulty[(faulty["event"] == event) & ((faulty["chance"] == 50) == is_binary)]):
            pay, changes = own["faulty_pay"], own["change"].dropna()
            costs = [estimate(changes), f"{changes.min():+z.1f}"] if len(changes) else ["-", "-"]
            classes = "2" if is_binary else "more"
            lines.append([title, classes, str(len(own)), f"{pay.mean():.2f}", f"{pay.max():.2f}", *costs])
    return table(["fault", "classes", "runs", "mean pay", "highest pay", "global model's change", "worst run"], lines)


def summary(runs: pd.DataFrame) -> str:
    return "\n\n".join([failure_table(runs), joint_table(runs), fault_table(runs)])


def regressions(runs: pd.DataFrame, stored: pd.DataFrame) -> tuple[int, list[str]]:
    """The number of runs that have a stored counterpart, and a line for each figure that is worse."""
    now, before = _under(runs, CURRENT).align(_under(stored, CURRENT), join="inner")
    return len(now), [
        f"{cell}, seed {seed}: {figure} {row[figure]:.2f}, stored {old[figure]:.2f}"
        for ((cell, seed), row), (_, old) in zip(now.iterrows(), before.iterrows(), strict=True)
        for figure, tolerance in TOLERANCES.items()
        if round(row[figure] - old[figure], 2) / tolerance > 1
    ]
