"""Measure the mean prediction of private models on skewed outcomes, and their R² on ordinary ones, in two editions.

\b
    python -m benchmarks.prepare_data SOURCES FOLDER amounts scorecard large
    python -m benchmarks.amounts FOLDER

Each task runs in one process on a real ledger, with default settings: every site adds its full noise at epsilon 2.
Both editions get the same split and the same noise. The ratio is the mean prediction over the mean outcome of the
sites' training rows. R², times 100, is on rows that no site holds. A task counts as warned if a site's test rows show
a miss.

The tables in FOLDER/amounts only confirm: choose no constant by their scores.
"""

from pathlib import Path
from tempfile import TemporaryDirectory

import click
import numpy as np
import pandas as pd

from benchmarks.gam import MODELS, Table, encoded_table
from benchmarks.result_tables import estimate
from benchmarks.result_tables import table as markdown
from benchmarks.scorecard.__main__ import use_one_thread
from benchmarks.scorecard.cases import BOTH_SIZES, Case, load, partition
from benchmarks.scorecard.grid.sum_sites import Consortium
from benchmarks.scorecard.grid.sum_task import Memo, Setup, SumRun, honest_sites
from bflnode.fl.scoring._mean_check import check_mean
from bflnode.fl.sums._table_outputs import OUTPUTS

SKEWED = {
    name: Case("table", f"amounts/{name}.csv", "random", sizes=(rows,) * 5)
    for name, rows in {"charges": 1400, "stays": 570, "visits": 700, "illness": 4400, "gifts": 680}.items()
}
"""Five sites hold about four fifths of a table. These tables were named before the first run."""

ORDINARY = {name: BOTH_SIZES[name] for name in ("ames", "wages", "bikes", "diamonds", "packages")}
"""The scorecard's tables with a numeric outcome."""

EDITIONS = (11, 12)


def measure(table: Table, kind: str, edition: int, seed: int) -> dict[str, float]:
    """The figures of one task's global model."""
    shards = table.shards()
    consortium = Consortium(tuple(shards), table.data.take(table.split.outside), table.schema)
    run = SumRun(Setup(kind, seed, edition=edition), consortium, honest_sites(consortium), Memo()).play()
    own = [OUTPUTS[kind](run.model, shard.train.inputs)[:, 0] for shard in shards]
    checks = [
        check_mean(OUTPUTS[kind](run.model, one.test.inputs)[:, 0], one.test.targets, one.train.targets, None)
        for one in shards
    ]
    return {
        "ratio": np.concatenate(own).mean() / np.concatenate([shard.train.targets for shard in shards]).mean(),
        "points": table.points(table.outputs(kind, run.model, table.split.outside)),
        "warned": any(check.is_missed for check in checks),
    }


def skewed_table(runs: pd.DataFrame) -> str:
    """The mean ratio with its range over the splits, and the number of warned tasks."""
    lines = []
    for (name, kind), own in runs[runs["case"].isin(SKEWED)].groupby(["case", "model"], sort=False):
        line = [f"`{name}`", f"`{kind}`"]
        for _, tasks in own.groupby("edition"):
            ratios = tasks["ratio"]
            line.append(f"{ratios.mean():.2f} ({ratios.min():.2f} to {ratios.max():.2f})")
            line.append(f"{tasks['warned'].sum()} of {len(tasks)}")
        lines.append(line)
    headings = [heading for edition in EDITIONS for heading in (f"ratio, edition {edition}", "warned")]
    return markdown(["outcome", "model", *headings], lines)


def ordinary_table(runs: pd.DataFrame) -> str:
    """The paired change of R². In the last row, each split is first averaged over the tables."""
    points = runs[runs["case"].isin(ORDINARY)].pivot_table("points", ["case", "split"], ["model", "edition"])
    parts = {f"`{name}`": own for name, own in points.groupby("case")} | {"mean": points.groupby("split").mean()}
    old, new = EDITIONS
    lines = []
    for name, own in parts.items():
        cells = ((f"{own[kind][old].mean():.1f}", estimate(own[kind][new] - own[kind][old])) for kind in MODELS)
        lines.append([name, *(cell for pair in cells for cell in pair)])
    headings = [heading for kind in MODELS for heading in (f"`{kind}`, edition {old}", f"change in {new}")]
    return markdown(["table", *headings], lines)


@click.command(help=__doc__, context_settings={"max_content_width": 120})
@click.argument("folder", type=click.Path(exists=True, file_okay=False, path_type=Path))
@click.option("--splits", type=click.IntRange(2), default=5, show_default=True, help="Splits of each table.")
def main(folder: Path, splits: int) -> None:
    cases, rows = SKEWED | ORDINARY, []
    if missing := [case.file for case in cases.values() if not (folder / case.file).exists()]:
        raise click.UsageError(f"{folder} lacks {', '.join(missing)}: see the datasets in benchmarks/README.md")
    for name, case in cases.items():
        data = load(case, folder)
        for seed in range(splits):
            with TemporaryDirectory() as scratch:
                table = encoded_table(case, partition(case, data, seed), Path(scratch))
            rows += [
                {"case": name, "split": seed, "model": kind, "edition": edition} | measure(table, kind, edition, seed)
                for kind in MODELS
                for edition in EDITIONS
            ]
    runs = pd.DataFrame(rows)
    click.echo(f"{skewed_table(runs)}\n\n{ordinary_table(runs)}\n\n± is the standard error over splits.")


if __name__ == "__main__":
    use_one_thread()
    main()
