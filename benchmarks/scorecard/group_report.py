"""Summarises the runs of the grouped cases by case, in Markdown."""

import pandas as pd

from benchmarks.result_tables import case_title, estimate, table

from .cases import CASES
from .grouped_cases import GROUPED_CASES

RUN = ["case", "seed"]
ALL_CASES = GROUPED_CASES | {name: case for name, case in CASES.items() if case.kind != "table"}
GROUPED = [name for name, case in GROUPED_CASES.items() if case.has_groups]
SKEWED = [name for name in GROUPED_CASES if name not in GROUPED]

LEGEND = """\
Accuracies are in percent, and ± is the standard error over seeds. Differences are paired by seed. The global model is
scored on the union of the sites' distributions; the others are means over the sites. Each FedAvg is the better of the
averaged and the fine-tuned model, by the case's mean. A dagger marks a case that served for tuning."""


def summary(runs: pd.DataFrame, earlier: pd.DataFrame | None = None) -> str:
    """The tables of these runs, and their changes since the earlier runs of the same cases and seeds."""
    parts = [grouped_table(runs), ungrouped_table(runs), alarm_table(runs), LEGEND]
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


def _by_case(runs: pd.DataFrame) -> list[tuple[str, pd.DataFrame]]:
    parts = ((name, case, runs[runs["case"] == name].sort_values("seed")) for name, case in ALL_CASES.items())
    return [(case_title(name, is_tuned=not case.only_confirms), own) for name, case, own in parts if len(own)]


def grouped_table(runs: pd.DataFrame) -> str:
    """The last column has each seed's round from which the clusters equal the true groups."""
    grouped = runs[runs["case"].isin(GROUPED)]
    lines = [
        [
            title,
            *(f"{own[name].mean():.1f}" for name in ("alone", "fedavg_all", "fedavg_groups", "served")),
            *(estimate(own["served"] - own[name]) for name in ("alone", "best")),
            f"{own['result'].mean():.1f}",
            ", ".join("never" if pd.isna(number) else f"{number:.0f}" for number in own["found_round"]),
        ]
        for title, own in _by_case(with_best_references(grouped) if len(grouped) else grouped)
    ]
    scores = ["alone", "FedAvg, all sites", "FedAvg in groups", "served", "gain", "served - better FedAvg"]
    return table(["case", *scores, "global model", "found in round"], lines)


def ungrouped_table(runs: pd.DataFrame) -> str:
    lines = [
        [
            title,
            *(estimate(own[name], ".1f") for name in ("served", "result")),
            f"{own['has_lasting_split'].sum()} of {len(own)}",
        ]
        for title, own in _by_case(runs[~runs["case"].isin(GROUPED)])
    ]
    return table(["case", "served", "global model", "runs with a lasting split"], lines)


def alarm_table(runs: pd.DataFrame) -> str:
    """The cases in which updates were left out or had a label warning, although all sites are honest."""
    counts = ["left_out", "label_warnings"]
    alarmed = [(title, own) for title, own in _by_case(runs) if own[counts].any(axis=None)]
    lines = [
        [
            title,
            f"{own['updates'].sum():,}",
            *(f"{100 * own[name].sum() / own['updates'].sum():.1f}" for name in counts),
        ]
        for title, own in [*alarmed, (f"all {runs['case'].nunique()} cases", runs)]
    ]
    return table(["case", "honest updates", "left out, %", "with a label warning, %"], lines)


def _change_table(runs: pd.DataFrame, earlier: pd.DataFrame) -> str:
    pairs = runs.merge(earlier, on=RUN, suffixes=("", "_earlier"))
    lines = []
    for title, own in _by_case(pairs):
        line = [title, str(len(own))]
        for name in ("served", "result"):
            line += [f"{own[f'{name}_earlier'].mean():.1f}", estimate(own[name] - own[f"{name}_earlier"])]
        lines.append(line)
    text = table(["case", "pairs", "earlier served", "change", "earlier result", "change"], lines)
    return text + (f"\n\n{len(runs) - len(pairs)} runs have no earlier counterpart." if len(pairs) < len(runs) else "")
