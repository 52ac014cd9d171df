"""Stores the scorecard's rows, and summarises them by case and by target.

`python -m benchmarks.scorecard.report [CSV]` writes the summary and the picture again, without running anything.
"""

from dataclasses import dataclass
from pathlib import Path

import click
import numpy as np
import pandas as pd

from benchmarks.result_tables import TABLES, table
from bflnode.storage.durable import atomic_file

from . import large_report, picture
from .cases import CASES, DEFAULT, LARGE_CASES, NO_NOISE, ON_NODES, SPLITS, Case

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

SHOWN = {
    "served": "served",
    "alone": "alone",
    "pooled": "pooled",
    "result": "result",
    "result_pooled_rates": "with pooled rates",
    "fedavg": "FedAvg",
}

LEGEND = """\
*Served*, *alone* and *pooled* are means over the sites, each scored on its own distribution. The last three columns
score one global model on the union of these distributions, so **compare only within each group**. Values are times
100, with the standard deviation over splits. In the CSV file, `partner_recall` is the served model's recall of classes
that only partners have, and `partner_recall_global` that of the global model with the site's class rates.
A case in which pooling loses to training alone inflates the share of the gap that is closed."""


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


@dataclass(frozen=True, slots=True)
class Figure:
    """A mean over splits, the standard deviation between them (NaN for one split), and the case that it belongs to."""

    mean: float
    deviation: float
    case: str = ""

    def text(self, sign: str = "") -> str:
        deviation = "" if np.isnan(self.deviation) else f" ± {self.deviation:.1f}"
        return f"{self.mean:{sign}.1f}{deviation}" + (f" ({self.case})" if self.case else "")


@dataclass(frozen=True, slots=True)
class Target:
    """A lower bound, and the measured figure; None if no run bears on it."""

    title: str
    minimum: float
    figure: Figure | None
    is_strict: bool = False

    @property
    def is_met(self) -> bool:
        return self.figure.mean > self.minimum if self.is_strict else self.figure.mean >= self.minimum

    def text(self) -> str:
        return "-" if self.figure is None else f"{self.figure.text('+')}: {'met' if self.is_met else '**missed**'}"


def _figure(values: pd.Series, case: str = "") -> Figure | None:
    return Figure(values.mean(), values.std(), case) if values.count() else None


def _worst(means: pd.DataFrame, values: pd.Series) -> Figure | None:
    """The lowest case's figure, of values that have the index of `means`."""
    figures = [_figure(own, case) for case, own in values.groupby(means["case"])]
    return min(filter(None, figures), key=lambda figure: figure.mean, default=None)


def _gap_closed(means: pd.DataFrame) -> Figure | None:
    """The served models' summed gain over training alone, in percent of pooling's; None if pooling gains nothing."""
    gains = means[["served", "pooled"]].sub(means["alone"], axis=0)
    total, by_split = gains.groupby(means["case"]).mean().sum(), gains.groupby(means["split"]).sum()
    if total["pooled"] <= 0:
        return None
    return Figure(100 * total["served"] / total["pooled"], (100 * by_split["served"] / by_split["pooled"]).std())


def targets(means: pd.DataFrame) -> list[Target]:
    is_table = means["case"].isin([name for name, case in CASES.items() if case.kind == "table"])
    others, noisy, exact = (
        means[~is_table],
        *(means[is_table & (means["variant"] == one)] for one in (DEFAULT, NO_NOISE)),
    )
    lead = means["served"] - means["alone"]
    found = [
        Target("images and text: % of the gap from alone to pooled that served closes", 70, _gap_closed(others)),
        Target("images and text: served - alone, worst case", -1, _worst(others, lead[others.index])),
        Target(
            "images and text: result - FedAvg, worst case", -1.5, _worst(others, others["result"] - others["fedavg"])
        ),
    ]
    for title, tables in (("tables with noise", noisy), ("tables without noise", exact)):
        average = _figure(lead[tables.index].groupby(tables["split"]).mean())
        found.append(Target(f"{title}: served - alone, worst case", -2, _worst(tables, lead[tables.index])))
        found.append(Target(f"{title}: served - alone, mean", 0, average, is_strict=True))
    pairs = exact.merge(noisy, on=["case", "split"], suffixes=("", "_noisy"))
    recall_margin = means["partner_recall"] - means["partner_recall_global"] / 2
    variants = means.assign(case=means["case"] + np.where(means["variant"] == NO_NOISE, ", epsilon 0", ""))
    return [
        *found,
        Target(
            "tables: result without - with noise, worst case",
            -1.5,
            _worst(pairs, pairs["result"] - pairs["result_noisy"]),
        ),
        Target("partners' classes: recall - half the global model's, worst case", 0, _worst(variants, recall_margin)),
        Target(
            "partners' classes: change of own accuracy, worst case", -0.5, _worst(variants, 0 - means["partner_cost"])
        ),
    ]


def summary(rows: pd.DataFrame) -> str:
    """The scores by case, the targets, and any reason not to quote them, in Markdown."""
    small, large = (rows[rows["case"].isin(list(cases))] for cases in (CASES, LARGE_CASES))
    parts = []
    if len(small):
        means = run_means(small)
        parts += ["## Small cases", _case_table(small, means), LEGEND, _target_table(means), *_cautions(small, CASES)]
    if len(large):
        is_largest = large["site"] == large_report.LARGEST
        parts += large_report.summary(
            large,
            compared=run_means(large_report.compared_rows(large)),
            largest=run_means(large[is_largest]),
            others=run_means(large[~is_largest]),
        )
        parts += _cautions(large, LARGE_CASES)
    return "\n\n".join(parts) + "\n"


def publish(path: Path) -> str:
    """Write the summary and the picture beside the stored rows, and return the summary."""
    rows = read_rows(path)
    text = summary(rows)
    path.with_suffix(".md").write_text(text, encoding="utf-8")
    means = run_means(large_report.compared_rows(rows))
    picture.draw(path.with_suffix(".png"), means, rows.groupby("case")["metric"].first().to_dict())
    return text


def _case_table(rows: pd.DataFrame, means: pd.DataFrame) -> str:
    lines = []
    for name, case in CASES.items():
        for variant in case.variants:
            own, runs = (part[(part["case"] == name) & (part["variant"] == variant)] for part in (means, rows))
            if len(own):
                title = name + ", epsilon 0" * (variant == NO_NOISE) + " (confirmation)" * case.only_confirms
                model = ", ".join(runs["architecture"].str.partition("/")[0].unique())
                figures = [_figure(own[column]).text() for column in SHOWN]
                lines.append([title, model, runs["metric"].iloc[0], str(len(own)), *figures])
    return table(["case", "model", "metric", "splits", *SHOWN.values()], lines)


def _target_table(means: pd.DataFrame) -> str:
    confirms = means["case"].isin([name for name, case in CASES.items() if case.only_confirms])
    groups = {"development cases": means[~confirms]}
    if confirms.any():
        groups |= {"confirmation cases": means[confirms], "all": means}
    lines = [
        [same[0].title, f"{'>' if same[0].is_strict else '≥'} {same[0].minimum:g}", *(one.text() for one in same)]
        for same in zip(*map(targets, groups.values()), strict=True)
    ]
    return table(["target", "bound", *groups], lines)


def _cautions(rows: pd.DataFrame, cases: dict[str, Case]) -> list[str]:
    runs, cautions = rows.drop_duplicates(RUN), []
    expected = len(SPLITS) * sum(len(case.variants) for case in cases.values())
    if (found := (runs["variant"] != ON_NODES).sum()) < expected:
        cautions.append(f"Incomplete: these are {found} of {expected} runs.")
    if incomplete := sorted(set(runs["case"][runs["missed_updates"] > 0])):
        cautions.append(f"Some sites' updates were not aggregated in: {', '.join(incomplete)}.")
    commits = ", ".join(sorted(set(runs["commit"])))
    return [*cautions, f"Measured at commit {commits}, in {runs['cpu_s'].sum() / 60:.0f} CPU minutes."]


@click.command()
@click.argument("path", type=click.Path(exists=True, dir_okay=False, path_type=Path), default=TABLES / "scorecard.csv")
def main(path: Path) -> None:
    """Write the summary (.md) and the picture (.png) beside PATH, by default benchmarks/stored/scorecard.csv."""
    try:
        read_rows(path)
    except ValueError as error:
        raise click.UsageError(f"{path} is not a scorecard ({error})") from error
    click.echo(publish(path), nl=False)


if __name__ == "__main__":
    main()
