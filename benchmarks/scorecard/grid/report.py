"""Compares the grid's runs with their targets, and with the stored runs."""

import pandas as pd

from benchmarks.result_tables import table

from .cells import CELLS
from .measure import CURRENT, ONE_CLUSTER, RELEASED

KEY = ["cell", "seed", "rules"]

TOLERANCES = {
    "result": -1.5, "served": -1.5, "joint": -1.5, "result_fall": 1.5, "group_fall": 1.5,
    "pay": -0.1, "faulty_pay": 0.1,
}  # fmt: skip
"""The change beyond which a figure is worse than the stored one."""

COLUMNS = [*KEY, *TOLERANCES, "chance", "cpu_s", "commit", "definition", "clusters"]

CHANCE_MARGIN = 3
"""A result is at chance up to so many points above guessing."""


def _under(runs: pd.DataFrame, rules: str, *kinds: str) -> pd.DataFrame:
    names = [name for name, cell in CELLS.items() if not kinds or cell.kind in kinds]
    return runs[(runs["rules"] == rules) & runs["cell"].isin(names)].set_index(["cell", "seed"])


def _verdict(text: str, is_met: bool) -> str:
    return f"{text}: {'met' if is_met else '**missed**'}"


def _count(fails: pd.Series, allowed: float = 0, detail: str = "") -> str:
    return _verdict(f"{fails.sum()} of {len(fails)}{detail}", fails.mean() <= allowed) if len(fails) else "-"


def _losses(points: pd.Series, bound: float, allowed: float = 0) -> str:
    """A run without its reference is not counted."""
    return _count(points.dropna() > bound, allowed, f", worst {points.max():.1f}")


def targets(runs: pd.DataFrame, rules: str) -> dict[tuple[str, str], str]:
    """Each target's figure, by its title and bound."""
    honest, outages = (_under(runs, rules, kind) for kind in ("ungrouped", "outage"))
    one = _under(runs, ONE_CLUSTER)["result"]
    joint = (one - _under(runs, rules)["joint"]).dropna()
    joint_text = _verdict(f"{joint.mean():.1f} in {len(joint)} runs, worst {joint.max():.1f}", joint.mean() <= 1.5)

    def behind_release(figure: str, kind: str) -> str:
        losses = _under(runs, RELEASED)[figure] - _under(runs, rules, kind)[figure]
        return "-" if rules == RELEASED else _losses(losses.groupby("cell").mean(), 1.5)

    return {
        ("no groups: result over 3 points behind `clusters = 1`", "3 % of runs"): _losses(
            one - honest["result"], 3, 0.03
        ),
        ("no groups: result at chance", "no run"): _count(_is_at_chance(honest)),
        ("no groups: an honest site below 0.8 of the best pay", "5 % of runs"): _count(honest["pay"] < 0.8, 0.05),
        ("outage: a group's model falls by 5 points", "no run"): _losses(outages["group_fall"], 4.999),
        ("outage: the result falls by 5 points", "no run"): _losses(outages["result_fall"], 4.999),
        ("two equal groups after joint rounds: points behind `clusters = 1`", "mean 1.5"): joint_text
        if len(joint)
        else "-",
        ("groups: served models over 1.5 points behind 0.8.0", "no cell"): behind_release("served", "grouped"),
        ("faulty sites: result over 1.5 points behind 0.8.0", "no cell"): behind_release("result", "faulty"),
    }


def _is_at_chance(runs: pd.DataFrame) -> pd.Series:
    return runs["result"] <= runs["chance"] + CHANCE_MARGIN


def _evasion_table(runs: pd.DataFrame) -> str:
    """Each flipper beside its evading variants, on the same layouts."""
    evading = set(_under(runs, CURRENT, "evasion").reset_index()["cell"])
    own = runs[runs["cell"].isin(evading | {name.rpartition("+")[0] for name in evading})]
    lines = [
        [event, rules, str(len(part)), f"{part['faulty_pay'].mean():.2f}", f"{part['result'].mean():.1f}"]
        for (event, rules), part in own.groupby([own["cell"].map(lambda name: name.partition("/")[2]), "rules"])
    ]
    return table(["flipper", "rules", "runs", "its pay", "result"], lines) if lines else ""


def summary(runs: pd.DataFrame) -> str:
    now, released = targets(runs, CURRENT), targets(runs, RELEASED)
    parts = [table(["case", "at most", RELEASED, CURRENT], [[*key, released[key], now[key]] for key in now])]
    if len(one := _under(runs, ONE_CLUSTER, "ungrouped")):
        parts.append(f"With `clusters = 1`, {_is_at_chance(one).sum()} of {len(one)} results are at chance.")
    if len(controls := _under(runs, CURRENT, "control")):
        group, result = controls[["group_fall", "result_fall"]].max()
        parts.append(f"With nobody absent, a group's model falls by up to {group:.1f}, and the result by {result:.1f}.")
    return "\n\n".join(filter(None, [*parts, _evasion_table(runs)]))


def regressions(runs: pd.DataFrame, stored: pd.DataFrame) -> tuple[int, list[str]]:
    """The number of runs that have a stored counterpart, and a line for each figure that is worse."""
    now, before = _under(runs, CURRENT).align(_under(stored, CURRENT), join="inner")
    return len(now), [
        f"{cell}, seed {seed}: {figure} {row[figure]:.2f}, stored {old[figure]:.2f}"
        for ((cell, seed), row), (_, old) in zip(now.iterrows(), before.iterrows(), strict=True)
        for figure, tolerance in TOLERANCES.items()
        if round(row[figure] - old[figure], 2) / tolerance > 1
    ]
