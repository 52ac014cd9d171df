"""Formats the manual's tables on faulty sites, from the stored runs in benchmarks/stored/faults_*.csv."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path

import pandas as pd

from benchmarks.result_tables import TABLES, table

KINDS_PER_BLOCK = 4

FAULTS = {
    "absent": "no fault, but absent",
    "x100": "times 100",
    "garbage": "garbage",
    "huge": "one huge value",
    "variance": "false noise variance",
    "negated": "negated",
    "sign": "negated",
    "noise": "random update",
    "x2": "times 2",
    "x3": "times 3",
    "x3+count": "times 3, false count",
    "x100+count": "times 100, false count",
    "reversed": "reversed labels",
    "wrong": "reversed labels",
}
DURATIONS = {"all": "", "one": ", once"}

BOUNDED = {"linear": "linear", "gam": "`gam`", "head": "encoder head"}
MASKED = "all three, masked"
EXACT = {"trees": "trees", "exact-newton": "linear", "logistic": "logistic analysis"}
UPDATE_KINDS = {"mlp": "`mlp`", "cnn": "CNN", "encoder head": "encoder head", "private gradient training": "DP-SGD"}
SITES = {"equal": "equal sites", "unequal": "unequal sites", "groups": "two groups"}

GROSS_FAULTS = ["x100", "garbage", "huge"]
PAIRING = ["data", "seed", "rounds"]

Columns = Mapping[str, pd.DataFrame]
"""The runs of each column of a block, by its title."""


def read(name: str, folder: Path) -> pd.DataFrame:
    return pd.read_csv(folder / f"faults_{name}.csv", dtype={"commit": str})


def cell(runs: pd.DataFrame) -> str:
    """The mean and worst loss, the mean pay, and any honest updates left out. A run without a model has no loss."""
    losses, parts = runs["loss"].dropna(), []
    if len(losses):
        parts.append(f"{losses.mean():z.1f} ({losses.max():z.1f})")
    if failed := len(runs) - len(losses):
        parts.append(f"{failed} failed" if len(losses) else "all failed")
    left_out = runs["honest_left_out"].sum()
    return f"{', '.join(parts)} · {runs['faulty_pay'].mean():.2f}" + (f" · {left_out} left out" if left_out else "")


def _block(title: str, columns: Columns) -> Iterator[list[str]]:
    """A line of headings, with each column's runs per cell, and then the faults. Equal lines are merged."""
    padding, headings = [""] * (KINDS_PER_BLOCK - len(columns)), []
    for name, runs in columns.items():
        sizes = runs.groupby(["fault", "rounds"]).size()
        headings.append(f"**{name}**, {' to '.join(map(str, sorted({sizes.min(), sizes.max()})))} runs")
    yield [f"**{title}**", *headings, *padding]
    names: dict[tuple[str, ...], list[str]] = {}
    for fault, name in FAULTS.items():
        for duration, suffix in DURATIONS.items():
            cells = [runs[(runs["fault"] == fault) & (runs["rounds"] == duration)] for runs in columns.values()]
            if any(map(len, cells)):
                names.setdefault(tuple(cell(one) if len(one) else "-" for one in cells), []).append(name + suffix)
    for texts, equal in names.items():
        yield ["; ".join(equal), *texts, *padding]


def _by_kind(runs: pd.DataFrame, titles: Mapping[str, str]) -> dict[str, pd.DataFrame]:
    return {title: own for kind, title in titles.items() if len(own := runs[runs["kind"] == kind])}


def faults(folder: Path = TABLES) -> str:
    """Faults against all kinds of task. Every stored run is in a cell."""
    sums, updates = read("sums", folder), read("updates", folder)
    if unknown := sorted({*sums["fault"], *updates["fault"]} - set(FAULTS)):
        raise ValueError(f"the stored runs have the fault {unknown[0]}: give it a title in {__name__}.FAULTS")
    masked = sums[sums["kind"].isin([f"{kind}-masked" for kind in BOUNDED])]
    blocks = [
        ("private sums", _by_kind(sums, BOUNDED) | {MASKED: masked}),
        ("sums without noise", _by_kind(sums, EXACT)),
    ]
    trained = [
        (f"{kind}, {title}", runs)
        for sites, title in SITES.items()
        for kind, runs in _by_kind(updates[updates["sites"] == sites], UPDATE_KINDS).items()
    ]
    firsts = range(0, len(trained), KINDS_PER_BLOCK)
    blocks += [("gradient training †", dict(trained[first : first + KINDS_PER_BLOCK])) for first in firsts]
    if (shown := sum(len(runs) for _, columns in blocks for runs in columns.values())) != len(sums) + len(updates):
        raise ValueError(f"only {shown} of {len(sums) + len(updates)} runs have a column: add their kind in {__name__}")
    titles, *lines = (line for title, columns in blocks for line in _block(title, columns))
    return table(titles, lines)


def _share(runs: pd.DataFrame, part: str, whole: str) -> str:
    return f"{runs[part].sum():,} of {runs[whole].sum():,}"


def _gross(runs: pd.DataFrame) -> pd.DataFrame:
    return runs[runs["fault"].isin(GROSS_FAULTS)]


def _beyond_absence(runs: pd.DataFrame) -> str:
    paired = _gross(runs).merge(runs[runs["fault"] == "absent"], on=PAIRING, suffixes=("", "_absent"))
    differences = paired["loss"] - paired["loss_absent"]
    return f"{differences.mean():z.2f} ({differences.max():z.2f})"


def _tasks(is_counted: pd.Series) -> str:
    return f"{is_counted.sum():,} of {len(is_counted):,}"


def bound(folder: Path = TABLES) -> str:
    """The checks of the bound on private sums."""
    sums, negated, honest = (read(name, folder) for name in ("sums", "sums_negated", "sums_honest"))
    measures: Sequence[tuple[str, pd.DataFrame, Callable[[pd.DataFrame], str]]] = [
        (
            "times 100, garbage or one huge value: vectors left out",
            sums,
            lambda runs: _share(_gross(runs), "faulty_left_out", "faulty_updates"),
        ),
        ("their loss beyond that of the site's absence: mean (worst)", sums, _beyond_absence),
        (
            "negated sums of 500 rows or more: tasks that leave one out",
            negated,
            lambda runs: _tasks(runs["faulty_left_out"] > 0),
        ),
        ("honest tasks that leave out a vector or a total", honest, lambda runs: _tasks(runs["left_out"] > 0)),
        ("their highest norm, over its limit", honest, lambda runs: f"{runs['norm'].max():.3f}"),
        ("their highest noise level, over its limit", honest, lambda runs: f"{runs['noise'].max():.3f}"),
        ("their most negative count, over its limit", honest, lambda runs: f"{runs['deficit'].max():.3f}"),
    ]
    lines = [[title, *(text(runs[runs["kind"] == kind]) for kind in BOUNDED)] for title, runs, text in measures]
    return table(["measure", *BOUNDED.values()], lines)
