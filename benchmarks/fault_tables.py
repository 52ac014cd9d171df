"""Formats the manual's tables on faulty sites and wrong exports, from the folders of their steps."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path

import pandas as pd

from benchmarks.evidence_tables import Folders, result
from benchmarks.result_tables import table
from benchmarks.scorecard.clip import report as clip
from benchmarks.scorecard.clip.studies import STUDIES
from benchmarks.scorecard.grid.sum_sites import EXPORTS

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

EXPORT_COUNTS = {
    "import, largest site drafts: reversed site found": ("largest drafts: reversed and asked", "largest drafts: sites"),
    "import, largest site drafts: false alarms": ("largest drafts: honest and asked", "largest drafts: sites"),
    "import, any site drafts: reversed site found": ("any drafter: reversed and asked", "any drafter: sites"),
    "import, any site drafts: false alarms": ("any drafter: honest and asked", "any drafter: sites"),
    "logistic regression: caution with a reversed site": ("reversed: with the note", "reversed: finished"),
    "logistic regression: caution with a shuffled site": ("shuffled: with the note", "shuffled: finished"),
    "logistic regression: false alarms": ("honest: with the note", "honest: finished"),
}
"""Each line's two counts of `bad_exports`: the findings, and the cases."""

Columns = Mapping[str, pd.DataFrame]
"""The runs of each column of a block, by its title."""


def read(folder: Path) -> pd.DataFrame:
    return pd.read_csv(folder / "runs.csv", dtype={"commit": str})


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


def faults(folders: Folders) -> str:
    sums, updates = map(read, folders)
    return fault_grid(sums, clip.fault_rows(clip.select(updates, STUDIES["faults"])))


def advice(folders: Folders) -> str:
    return clip.advice_table(clip.select(read(folders[0]), STUDIES["advice"]))


def fault_grid(sums: pd.DataFrame, updates: pd.DataFrame) -> str:
    """Faults against all kinds of task. Every run is in a cell."""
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


def bound(folders: Folders) -> str:
    """The checks of the bound on private sums."""
    sums, negated, honest = map(read, folders)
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


def _count_line(title: str, found: pd.Series, cases: pd.Series) -> list[str]:
    """Both series have a count for each table."""
    return [title, *(f"{found[name]} of {cases[name]}" for name in EXPORTS), f"{found.sum()} of {cases.sum()}"]


def exports(folders: Folders) -> str:
    """The checks of the import and of a logistic regression, from both parts of `bad_exports`."""
    counts = pd.concat(pd.DataFrame(result(folder)) for folder in folders)
    lines = [_count_line(title, *(counts.loc[key] for key in keys)) for title, keys in EXPORT_COUNTS.items()]
    return table(["check", *(f"`{name}`" for name in EXPORTS), "all"], lines)


def naming(folders: Folders) -> str:
    """How often the comparison of the sites names the reversed site, and how often an honest one."""
    runs, lines = read(folders[0]), []
    for (kind, sites), own in runs.groupby(["kind", "sites"]):
        spoilt, honest = own[own["reversed_rows"] > 0], own[own["reversed_rows"] == 0]
        for title, tasks, named in (
            ("reversed site found", spoilt, "reversed"),
            ("another site named", spoilt, "honest"),
            ("false alarms without a fault", honest, "honest"),
        ):
            hits = (tasks["named"] == named).groupby(tasks["data"])
            lines.append(_count_line(f"{BOUNDED[kind]}, {sites} sites: {title}", hits.sum(), hits.size()))
    return table(["comparison", *(f"`{name}`" for name in EXPORTS), "all"], lines)
