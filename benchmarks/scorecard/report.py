"""Stores the scorecard's rows, and summarises them by case. Differences are paired by split."""

from collections.abc import Iterator
from pathlib import Path

import pandas as pd

from benchmarks.result_tables import case_title, estimate, table
from bflnode.storage.durable import atomic_file

from . import large_report, picture
from .cases import CASES, LARGE_CASES, NO_NOISE, ON_NODES, SPLITS, Case

RUN = ["case", "variant", "split"]
"""The columns that identify a run."""

SCORES = [
    "served", "alone", "pooled", "alone_boosting", "pooled_boosting", "result", "result_pooled_rates", "fedavg",
    "partner_recall", "partner_recall_global", "partner_cost", "alone_tfidf", "pooled_tfidf",
]  # fmt: skip
COLUMNS = [
    *RUN, "site", "training_samples", "metric", *SCORES,
    "served_kind", "architecture", "rounds", "missed_updates", "cpu_s", "commit",
]  # fmt: skip

LEGEND = "Scores are times 100, and ± is the standard error over splits. A dagger marks a case that served for tuning."


def read_rows(path: Path) -> pd.DataFrame:
    """The stored rows; none if the file does not exist."""
    if not path.exists():
        return pd.DataFrame(columns=COLUMNS)
    return pd.read_csv(path, dtype={"variant": str, "commit": str}, usecols=COLUMNS)


def store_run(path: Path, run: pd.DataFrame) -> None:
    """Add a run's rows to the file, in place of any earlier rows of that run."""
    stored = read_rows(path)
    others = stored[(stored[RUN] != run[RUN].iloc[0]).any(axis=1)]
    rows = pd.concat([others, run]) if len(others) else run
    text = rows.reindex(columns=COLUMNS).sort_values([*RUN, "site"]).to_csv(index=False, float_format="%.2f")
    path.parent.mkdir(parents=True, exist_ok=True)
    with atomic_file(path) as file:
        file.write(text.encode())


def run_means(rows: pd.DataFrame) -> pd.DataFrame:
    """Each run's scores, as means over its sites.

    `alone` and `pooled` become the better of the linear model and boosting, by the mean over splits.
    """
    means = rows.groupby(RUN)[SCORES].mean()
    overall = means.groupby(["case", "variant"]).transform("mean")
    for name in ("alone", "pooled"):
        means[name] = means[name].mask(overall[f"{name}_boosting"] > overall[name], means[f"{name}_boosting"])
    return means.reset_index()


def large_means(rows: pd.DataFrame) -> pd.DataFrame:
    return run_means(large_report.compared_rows(rows))


def _small_runs(rows: pd.DataFrame) -> Iterator[tuple[str, pd.DataFrame, pd.DataFrame]]:
    """The title, the rows and the `run_means` of each small case and variant."""
    for name, case in CASES.items():
        for variant in case.variants:
            if len(own := rows[(rows["case"] == name) & (rows["variant"] == variant)]):
                title = case_title(name, is_tuned=not case.only_confirms) + ", no noise" * (variant == NO_NOISE)
                yield title, own, run_means(own)


def served_table(rows: pd.DataFrame) -> str:
    """A single site is compared with the baseline that is better in the case's mean."""
    lines = []
    for title, own, means in _small_runs(rows):
        rival = "alone_boosting" if own["alone_boosting"].mean() > own["alone"].mean() else "alone"
        leads = (own["served"] - own[rival]).dropna()
        scores = (f"{means[column].mean():.1f}" for column in ("alone", "served", "pooled"))
        sites = f"{(leads < 0).sum()} of {len(leads)}", f"{leads.min():+z.1f}"
        lines.append([title, own["metric"].iloc[0], *scores, estimate(means["served"] - means["alone"]), *sites])
    return table(["case", "metric", "alone", "served", "pooled", "gain", "sites that lose", "worst site"], lines)


def global_table(rows: pd.DataFrame) -> str:
    columns = {"result": "global model", "result_pooled_rates": "with the pooled class rates", "fedavg": "FedAvg"}
    lines = [
        [title, *(f"{means[column].mean():.1f}" for column in columns), estimate(means["result"] - means["fedavg"])]
        for title, _, means in _small_runs(rows)
    ]
    return table(["case", *columns.values(), "global model - FedAvg"], lines)


def recall_table(rows: pd.DataFrame) -> str:
    """The recall of the classes that only a site's partners have."""
    lines = [
        [title, *(f"{means[column].mean():.0f}" for column in ("partner_recall", "partner_recall_global"))]
        for title, _, means in _small_runs(rows)
        if means["partner_recall"].count()
    ]
    return table(["recall, %", "served model", "global model with the site's class rates"], lines)


def auto_table(rows: pd.DataFrame) -> str:
    return large_report.auto_table(rows, large_means(rows))


def unequal_table(rows: pd.DataFrame) -> str:
    is_largest = rows["site"] == large_report.LARGEST
    return large_report.unequal_table(run_means(rows[is_largest]), run_means(rows[~is_largest]))


def summary(rows: pd.DataFrame) -> str:
    """The scores by case, and any reason not to quote them, in Markdown."""
    small, large = (rows[rows["case"].isin(list(cases))] for cases in (CASES, LARGE_CASES))
    parts = []
    if len(small):
        parts += ["## Small cases", served_table(small), global_table(small), recall_table(small)]
        parts += _cautions(small, CASES)
    if len(large):
        means = large_means(large)
        parts += ["## Large cases", auto_table(large), unequal_table(large), large_report.linear_table(means)]
        parts += [large_report.tfidf_table(means), large_report.nodes_table(means), *_cautions(large, LARGE_CASES)]
    return "\n\n".join([*parts, LEGEND]) + "\n"


def draw(path: Path, rows: pd.DataFrame) -> None:
    picture.draw(path, large_means(rows), rows.groupby("case")["metric"].first().to_dict())


def _cautions(rows: pd.DataFrame, cases: dict[str, Case]) -> list[str]:
    runs, cautions = rows.drop_duplicates(RUN), []
    expected = len(SPLITS) * sum(len(case.variants) for case in cases.values())
    if (found := (runs["variant"] != ON_NODES).sum()) < expected:
        cautions.append(f"Incomplete: these are {found} of {expected} runs.")
    if incomplete := sorted(set(runs["case"][runs["missed_updates"] > 0])):
        cautions.append(f"Some sites' updates were not aggregated in: {', '.join(incomplete)}.")
    commits = ", ".join(sorted(set(runs["commit"])))
    return [*cautions, f"Measured at commit {commits}, in {runs['cpu_s'].sum() / 60:.0f} CPU minutes."]
