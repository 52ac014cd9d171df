"""Summarises the large cases. Every difference is paired by split, and has its standard error."""

from collections.abc import Iterator

import pandas as pd

from benchmarks.result_tables import case_title, estimate, table

from .cases import AUTO, DEFAULT, LARGE_CASES, NO_NOISE, ON_NODES

LARGEST = "site0"


def compared_rows(rows: pd.DataFrame) -> pd.DataFrame:
    """Without the smaller sites of cases with unequal sizes, which are easy to beat."""
    is_unequal = rows["case"].isin([name for name, case in LARGE_CASES.items() if case.has_unequal_sizes])
    return rows[~is_unequal | (rows["site"] == LARGEST)]


def _by_case(rows: pd.DataFrame, variant: str) -> dict[str, pd.DataFrame]:
    """The measured cases' rows, with the split as their index."""
    found = {name: rows[(rows["case"] == name) & (rows["variant"] == variant)] for name in LARGE_CASES}
    return {name: own.set_index("split") for name, own in found.items() if len(own)}


def _lead(runs: pd.DataFrame, column: str = "result", rival: str = "alone") -> str:
    return estimate(runs[column] - runs[rival])


def _means(runs: pd.DataFrame, *columns: str) -> Iterator[str]:
    return (f"{runs[column].mean():.1f}" for column in columns)


def _title(name: str) -> str:
    return case_title(name, is_tuned=not LARGE_CASES[name].only_confirms)


def auto_table(rows: pd.DataFrame, means: pd.DataFrame) -> str:
    """Here and below, `means` are the `report.run_means` of the `compared_rows`."""
    lines, stored = [], _by_case(rows, AUTO)
    for name, runs in _by_case(means, AUTO).items():
        case = LARGE_CASES[name]
        sizes = f"{case.sizes[0]:,}" + f" to {case.sizes[-1]:,}" * case.has_unequal_sizes
        facts = [_title(name), sizes + ", natural" * (case.partition == "natural"), stored[name]["metric"].iloc[0]]
        lines.append([*facts, *_means(runs, "alone", "result", "pooled"), _lead(runs), _lead(runs, rival="pooled")])
    return table(["case", "samples per site", "metric", "alone", "`auto`", "pooled", "gain", "`auto` - pooled"], lines)


def unequal_table(largest: pd.DataFrame, others: pd.DataFrame) -> str:
    """The gains of the largest site's served model, and of the global model at the other sites."""
    smaller = _by_case(others, AUTO)
    lines = [
        [_title(name), _lead(runs, "served"), _lead(smaller[name])]
        for name, runs in _by_case(largest, AUTO).items()
        if LARGE_CASES[name].has_unequal_sizes
    ]
    return table(["gain over training alone", "largest site, served model", "other sites, global model"], lines)


def linear_table(means: pd.DataFrame) -> str:
    exact = _by_case(means, NO_NOISE)
    lines = [
        [_title(name), _lead(noisy), _lead(exact[name])]
        for name, noisy in _by_case(means, DEFAULT).items()
        if name in exact
    ]
    return table(["gain over training alone", "private linear model", "the same with `--epsilon 0`"], lines)


def tfidf_table(means: pd.DataFrame) -> str:
    rivals = ("alone_tfidf", "pooled_tfidf")
    lines = [
        [_title(name), *_means(runs, *rivals), *(_lead(runs, rival=rival) for rival in rivals)]
        for name, runs in _by_case(means, AUTO).items()
        if LARGE_CASES[name].kind == "text"
    ]
    return table(["case", "TF-IDF alone", "TF-IDF pooled", "`auto` - TF-IDF alone", "`auto` - TF-IDF pooled"], lines)


def nodes_table(means: pd.DataFrame) -> str:
    lines, simulated = [], _by_case(means, AUTO)
    for name, runs in _by_case(means, ON_NODES).items():
        same = f"{simulated[name]['result'].reindex(runs.index).mean():.1f}" if name in simulated else "-"
        lines.append([_title(name), ", ".join(map(str, runs.index)), *_means(runs, "alone", "result"), same])
    return table(["on real nodes", "splits", "alone", "exported file", "in one process"], lines)
