"""Summarises the large cases. Every difference is paired by split, and has its standard error."""

from collections.abc import Iterator

import pandas as pd

from benchmarks.result_tables import table

from .cases import AUTO, DEFAULT, LARGE_CASES, NO_NOISE, ON_NODES

LARGEST = "site0"

EQUAL_BOUND, UNEQUAL_BOUND, GAP_BOUND = -0.5, -1, 50
"""The targets: the result's lead in points over one site and over the largest, and the percentage of the gap closed."""

MIN_GAP_POINTS = 0.5
"""The share of a smaller gap is mostly noise."""

LEGEND = """\
The result is the global model, scored on each site's distribution. Where sizes are equal, scores are means over the
sites; otherwise they are the largest site's. Differences are paired by split, and ± is their standard error. A target
counts as missed beyond twice the standard error."""


def compared_rows(rows: pd.DataFrame) -> pd.DataFrame:
    """Without the smaller sites of cases with unequal sizes, which are easy to beat."""
    is_unequal = rows["case"].isin([name for name, case in LARGE_CASES.items() if case.has_unequal_sizes])
    return rows[~is_unequal | (rows["site"] == LARGEST)]


def summary(rows: pd.DataFrame, *, compared: pd.DataFrame, largest: pd.DataFrame, others: pd.DataFrame) -> list[str]:
    """Paragraphs of Markdown, from `report.run_means` of the `compared_rows`, the largest sites and the other sites."""
    return [
        "## Large cases",
        _auto_table(rows, compared),
        LEGEND,
        target_table(compared),
        "### Sites of unequal size",
        _largest_table(rows, largest, others),
        "### Linear models of tables",
        _linear_table(compared),
        "### TF-IDF",
        _tfidf_table(compared),
        "### Real nodes",
        _nodes_table(rows, compared),
    ]


def _by_case(rows: pd.DataFrame, variant: str) -> dict[str, pd.DataFrame]:
    """The measured cases' rows, with the split as their index."""
    found = {name: rows[(rows["case"] == name) & (rows["variant"] == variant)] for name in LARGE_CASES}
    return {name: own.set_index("split") for name, own in found.items() if len(own)}


def _difference(values: pd.Series) -> str:
    return f"{values.mean():+z.1f}" + f" ± {values.sem():.1f}" * bool(values.count() > 1)


def _lead(runs: pd.DataFrame, column: str = "result", rival: str = "alone") -> str:
    return _difference(runs[column] - runs[rival])


def _means(runs: pd.DataFrame, *columns: str) -> Iterator[str]:
    return (f"{runs[column].mean():.1f}" for column in columns)


def _auto_table(rows: pd.DataFrame, means: pd.DataFrame) -> str:
    lines, stored = [], _by_case(rows, AUTO)
    for name, runs in _by_case(means, AUTO).items():
        case, first = LARGE_CASES[name], stored[name].iloc[0]
        sizes = f"{case.sizes[0]:,}" + f" to {case.sizes[-1]:,}" * case.has_unequal_sizes
        title = name + " (confirmation)" * case.only_confirms
        facts = [title, f"{sizes}, {case.partition}", first["architecture"], first["metric"]]
        lines.append([*facts, *_means(runs, "alone", "result", "pooled"), _lead(runs), _lead(runs, rival="pooled")])
    titles = ["case", "samples per site", "model", "metric", "alone", "`auto`", "pooled"]
    return table([*titles, "`auto` - alone", "`auto` - pooled"], lines)


def _largest_table(rows: pd.DataFrame, largest: pd.DataFrame, others: pd.DataFrame) -> str:
    lines, stored, smaller = [], _by_case(rows, AUTO), _by_case(others, AUTO)
    for name, runs in _by_case(largest, AUTO).items():
        if LARGE_CASES[name].has_unequal_sizes:
            kinds = ", ".join(stored[name]["served_kind"].dropna())
            lines.append([name, _lead(runs), _lead(runs, "served"), kinds, _lead(smaller[name])])
    return table(["case", "largest: result - alone", "served - alone", "it serves", "others: result - alone"], lines)


def _linear_table(means: pd.DataFrame) -> str:
    exact = _by_case(means, NO_NOISE)
    lines = [
        [name, *_means(noisy, "alone", "result"), _lead(noisy), *_means(exact[name], "result"), _lead(exact[name])]
        for name, noisy in _by_case(means, DEFAULT).items()
        if name in exact
    ]
    return table(["case", "alone", "private default", "default - alone", "`--epsilon 0`", "epsilon 0 - alone"], lines)


def _tfidf_table(means: pd.DataFrame) -> str:
    rivals = ("alone_tfidf", "pooled_tfidf")
    lines = [
        [name, *_means(runs, *rivals), *(_lead(runs, rival=rival) for rival in rivals)]
        for name, runs in _by_case(means, AUTO).items()
        if LARGE_CASES[name].kind == "text"
    ]
    return table(["case", "TF-IDF alone", "TF-IDF pooled", "`auto` - alone", "`auto` - pooled"], lines)


def _nodes_table(rows: pd.DataFrame, means: pd.DataFrame) -> str:
    lines, simulated, stored = [], _by_case(means, AUTO), _by_case(rows, ON_NODES)
    for name, runs in _by_case(means, ON_NODES).items():
        same = f"{simulated[name]['result'].reindex(runs.index).mean():.1f}" if name in simulated else "-"
        splits, kinds = ", ".join(map(str, runs.index)), ", ".join(stored[name]["served_kind"].dropna())
        lines.append([name, splits, *_means(runs, "alone", "result"), same, kinds])
    return table(["case", "splits", "alone", "exported file", "in one process", "the first site serves"], lines)


def _verdict(values: pd.Series, bound: float) -> str:
    if values.mean() >= bound:
        return "met"
    return "below, within the error" if values.mean() + 2 * values.sem() >= bound else "**missed**"


def _worst(cases: dict[str, pd.DataFrame], bound: float) -> str:
    """Every case below the bound, or else the lowest one."""
    leads = {name: runs["result"] - runs["alone"] for name, runs in cases.items()}
    ranked = sorted(leads, key=lambda name: leads[name].mean())
    shown = [name for name in ranked if leads[name].mean() < bound] or ranked[:1]
    return "; ".join(f"{_difference(leads[name])} ({name}): {_verdict(leads[name], bound)}" for name in shown) or "-"


def _gap_closed(cases: dict[str, pd.DataFrame]) -> str:
    """A ratio of means, whose standard error comes from the delta method."""
    if not cases:
        return "-"
    total = sum(runs[["result", "pooled", "alone"]] for runs in cases.values())
    gain, gap = total["result"] - total["alone"], total["pooled"] - total["alone"]
    if not gap.mean() > MIN_GAP_POINTS:
        return "-"
    ratio = gain.mean() / gap.mean()
    shares = 100 * (ratio + (gain - ratio * gap) / gap.mean())
    return f"{_difference(shares)}: {_verdict(shares, GAP_BOUND)}"


def target_table(means: pd.DataFrame) -> str:
    lines = [
        ["equal sites: result - alone, worst case", f"≥ {EQUAL_BOUND}"],
        ["equal sites: % of the summed gap to pooled that the result closes", f"≥ {GAP_BOUND}"],
        ["the same share, on tables only", f"≥ {GAP_BOUND}"],
        ["unequal sites: result - largest alone, worst case", f"≥ {UNEQUAL_BOUND}"],
    ]
    groups = {"development cases": {False}, "confirmation cases": {True}, "all": {False, True}}
    for wanted in groups.values():
        equal, unequal = {}, {}
        for name, runs in _by_case(means, AUTO).items():
            if LARGE_CASES[name].only_confirms in wanted:
                (unequal if LARGE_CASES[name].has_unequal_sizes else equal)[name] = runs
        tables = {name: runs for name, runs in equal.items() if LARGE_CASES[name].kind == "table"}
        cells = _worst(equal, EQUAL_BOUND), _gap_closed(equal), _gap_closed(tables), _worst(unequal, UNEQUAL_BOUND)
        for line, cell in zip(lines, cells, strict=True):
            line.append(cell)
    return table(["target", "bound", *groups], lines)
