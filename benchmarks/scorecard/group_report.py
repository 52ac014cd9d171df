"""Summarises the runs of the grouped cases by case and by target, in Markdown."""

import pandas as pd

from benchmarks.result_tables import table

from .cases import CASES
from .grouped_cases import GROUPED_CASES

RUN = ["case", "seed"]
ALL_CASES = GROUPED_CASES | {name: case for name, case in CASES.items() if case.kind != "table"}
GROUPED = [name for name, case in GROUPED_CASES.items() if case.has_groups]
SKEWED = [name for name in GROUPED_CASES if name not in GROUPED]

FOUND_BY_ROUND = 5

LEGEND = """\
Accuracies are in percent, and ± is the standard error over seeds. Differences are paired by seed. *Result* scores the
single result on the union of the sites' distributions; the others are means over the sites. Each FedAvg is the better
of the averaged and the fine-tuned model, by the case's mean. *Found* lists, for each seed, the round from which the
clusters equal the true groups. *Left out* and *warned* are percentages of the updates; all sites are honest."""


def summary(runs: pd.DataFrame, earlier: pd.DataFrame | None = None) -> str:
    """The tables of these runs, and their changes since the earlier runs of the same cases and seeds."""
    parts = []
    if len(grouped := runs[runs["case"].isin(GROUPED)]):
        parts += [_grouped_table(with_best_references(grouped)), LEGEND]
    if len(others := runs[~runs["case"].isin(GROUPED)]):
        parts.append(_other_table(others))
    parts.append(_target_table(runs))
    if earlier is not None:
        parts.append(_change_table(runs, earlier))
    commits = ", ".join(sorted(set(runs["commit"])))
    return "\n\n".join([*parts, f"Measured at commit {commits}, in {runs['cpu_s'].sum() / 60:.1f} CPU minutes."]) + "\n"


def with_best_references(runs: pd.DataFrame) -> pd.DataFrame:
    """The better variant of each FedAvg, and in `best` the better of both. The mean over seeds decides, not a seed."""

    def better(first: pd.Series, second: pd.Series) -> pd.Series:
        return first.mask((second - first).groupby(runs["case"]).transform("mean") > 0, second)

    chosen = {name: better(runs[name], runs[f"{name}_tuned"]) for name in ("fedavg_all", "fedavg_groups")}
    return runs.assign(**chosen, best=better(*chosen.values()))


def gap_closed(runs: pd.DataFrame) -> tuple[float, float] | None:
    """The percentage of the summed gap from `alone` to `best` that `served` closes, and its standard error.

    A case in which FedAvg loses to training alone has no gap, and its gain or loss still counts. The error is that of
    the summed gain, with independent cases. None if there is no gap.
    """
    gains, gaps = ((runs[name] - runs["alone"]).groupby(runs["case"]) for name in ("served", "best"))
    if (gap := gaps.mean().clip(lower=0).sum()) <= 0:
        return None
    return 100 * gains.mean().sum() / gap, 100 * (gains.sem() ** 2).sum(skipna=False) ** 0.5 / gap


def _text(mean: float, error: float, sign: str = "") -> str:
    return f"{mean:{sign}.1f}" + ("" if pd.isna(error) else f" ± {error:.1f}")


def _mean(values: pd.Series, sign: str = "") -> str:
    return _text(values.mean(), values.sem(), sign)


def _percent(runs: pd.DataFrame, count: str) -> float:
    return 100 * runs[count].sum() / runs["updates"].sum()


def _by_case(runs: pd.DataFrame) -> list[tuple[str, pd.DataFrame]]:
    parts = ((name, case, runs[runs["case"] == name].sort_values("seed")) for name, case in ALL_CASES.items())
    return [(name + " (confirmation)" * case.only_confirms, own) for name, case, own in parts if len(own)]


def _grouped_table(runs: pd.DataFrame) -> str:
    lines = [
        [
            title,
            own["model"].iloc[0],
            *(f"{own[name].mean():.1f}" for name in ("alone", "fedavg_all", "fedavg_groups", "served")),
            *(_mean(own["served"] - own[name], "+") for name in ("alone", "best")),
            _mean(own["result"]),
            " ".join("-" if pd.isna(number) else f"{number:.0f}" for number in own["found_round"]),
            *(f"{_percent(own, count):.1f}" for count in ("left_out", "label_warnings")),
        ]
        for title, own in _by_case(runs)
    ]
    scores = ["alone", "FedAvg, all", "FedAvg, groups", "served", "served - alone", "served - better FedAvg", "result"]
    return table(["case", "model", *scores, "found", "left out", "warned"], lines)


def _other_table(runs: pd.DataFrame) -> str:
    lines = [
        [
            title,
            own["model"].iloc[0],
            *(_mean(own[name]) for name in ("served", "result")),
            f"{own['has_lasting_split'].sum()} of {len(own)}",
            *(f"{_percent(own, count):.1f}" for count in ("left_out", "label_warnings")),
        ]
        for title, own in _by_case(runs)
    ]
    return table(["case", "model", "served", "result", "lasting splits", "left out", "warned"], lines)


def _verdict(text: str, is_met: bool) -> str:
    return f"{text}: {'met' if is_met else '**missed**'}"


def targets(runs: pd.DataFrame) -> dict[tuple[str, str], str]:
    """The figure of each target that these runs bear on, by its title and bound."""
    found = {}
    if len(grouped := runs[runs["case"].isin(GROUPED)]):
        if closed := gap_closed(with_best_references(grouped)):
            title = "% of the gap from alone to the better FedAvg that served closes"
            found[title, "≥ 80"] = _verdict(_text(*closed), closed[0] >= 80)
        leads = grouped["served"] - grouped["alone"]
        worst = leads.groupby(grouped["case"]).mean().idxmin()
        lead = leads[grouped["case"] == worst]
        found["served - alone, worst case", "≥ -1"] = _verdict(f"{_mean(lead, '+')} ({worst})", lead.mean() >= -1)
        is_found = grouped["found_round"].astype(float) <= FOUND_BY_ROUND
        title = f"runs that find the true groups by round {FOUND_BY_ROUND}"
        found[title, "≥ 3 of 4"] = _verdict(f"{is_found.sum()} of {len(grouped)}", is_found.mean() >= 3 / 4)
    if len(splits := runs["has_lasting_split"][runs["case"].isin(SKEWED)]):
        title = "label skew alone: runs with a lasting split"
        found[title, "≤ 3 of 40"] = _verdict(f"{splits.sum()} of {len(splits)}", splits.mean() <= 3 / 40)
    if len(with_peers := runs[runs["case"].isin(GROUPED_CASES)]):
        left_out = _percent(with_peers, "left_out")
        found["% of updates left out", "≤ 1"] = _verdict(f"{left_out:.2f}", left_out <= 1)
        found["% of updates with a label warning", "none"] = f"{_percent(with_peers, 'label_warnings'):.2f}"
    return found


def _target_table(runs: pd.DataFrame) -> str:
    confirms = runs["case"].isin([name for name, case in ALL_CASES.items() if case.only_confirms])
    columns = {"development cases": targets(runs[~confirms])}
    if confirms.any():
        columns |= {"confirmation cases": targets(runs[confirms]), "all": targets(runs)}
    lines = [[*key, *(figures.get(key, "-") for figures in columns.values())] for key in targets(runs)]
    return table(["target", "bound", *columns], lines)


def _change_table(runs: pd.DataFrame, earlier: pd.DataFrame) -> str:
    pairs = runs.merge(earlier, on=RUN, suffixes=("", "_earlier"))
    lines = []
    for title, own in _by_case(pairs):
        line = [title, str(len(own))]
        for name in ("served", "result"):
            line += [f"{own[f'{name}_earlier'].mean():.1f}", _mean(own[name] - own[f"{name}_earlier"], "+")]
        lines.append(line)
    text = table(["case", "pairs", "earlier served", "change", "earlier result", "change"], lines)
    return text + (f"\n\n{len(runs) - len(pairs)} runs have no earlier counterpart." if len(pairs) < len(runs) else "")
