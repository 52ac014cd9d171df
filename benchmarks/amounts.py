"""Measure the mean prediction of private models on skewed outcomes.

\b
    python -m benchmarks.prepare_data SOURCES FOLDER amounts
    python -m benchmarks.amounts FOLDER

Each task runs in one process on a real ledger, with default settings: every site adds its full noise at epsilon 2.
The ratio is the mean prediction over the mean outcome of the sites' training rows. A task counts as warned if a site's
test rows show a miss.

The tables in FOLDER/amounts only confirm: choose no constant by their scores.
"""

from pathlib import Path
from tempfile import TemporaryDirectory

import click
import numpy as np
import pandas as pd

from benchmarks.gam import MODELS, Table, encoded_table
from benchmarks.result_tables import table as markdown
from benchmarks.scorecard.__main__ import use_one_thread
from benchmarks.scorecard.cases import Case, load, partition
from benchmarks.scorecard.grid.sum_sites import Consortium
from benchmarks.scorecard.grid.sum_task import Memo, Setup, SumRun, honest_sites
from bflnode.fl.scoring.mean_check import check_mean
from bflnode.fl.sums.table_outputs import OUTPUTS

SKEWED = {
    name: Case("table", f"amounts/{name}.csv", "random", sizes=(rows,) * 5)
    for name, rows in {"charges": 1400, "stays": 570, "visits": 700, "illness": 4400, "gifts": 680}.items()
}
"""Five sites hold about four fifths of a table. These tables were named before the first run."""


def measure(table: Table, kind: str, seed: int) -> dict[str, float]:
    """The figures of one task's global model."""
    shards = table.shards()
    consortium = Consortium(tuple(shards), table.data.take(table.split.outside), table.schema)
    run = SumRun(Setup(kind, seed), consortium, honest_sites(consortium), Memo()).play()
    own = [OUTPUTS[kind](run.model, shard.train.inputs)[:, 0] for shard in shards]
    checks = [
        check_mean(OUTPUTS[kind](run.model, one.test.inputs)[:, 0], one.test.targets, one.train.targets, None)
        for one in shards
    ]
    return {
        "ratio": np.concatenate(own).mean() / np.concatenate([shard.train.targets for shard in shards]).mean(),
        "warned": any(check.is_missed for check in checks),
    }


def skewed_table(runs: pd.DataFrame) -> str:
    """The mean ratio with its range over the splits, and the number of warned tasks."""
    lines = []
    for name, own in runs.groupby("case", sort=False):
        line = [f"`{name}`"]
        for _, tasks in own.groupby("model", sort=False):
            ratios = tasks["ratio"]
            line.append(f"{ratios.mean():.2f} ({ratios.min():.2f} to {ratios.max():.2f})")
            line.append(f"{tasks['warned'].sum()} of {len(tasks)}")
        lines.append(line)
    return markdown(["outcome", *(title for kind in MODELS for title in (f"ratio: `{kind}`", "warned"))], lines)


@click.command(help=__doc__, context_settings={"max_content_width": 120})
@click.argument("folder", type=click.Path(exists=True, file_okay=False, path_type=Path))
@click.option("--splits", type=click.IntRange(2), default=5, show_default=True, help="Splits of each table.")
@click.option("--output", type=click.Path(dir_okay=False, path_type=Path), help="A JSON file for each task's figures.")
def main(folder: Path, splits: int, output: Path | None) -> None:
    rows = []
    if missing := [case.file for case in SKEWED.values() if not (folder / case.file).exists()]:
        raise click.UsageError(f"{folder} lacks {', '.join(missing)}: see the datasets in benchmarks/README.md")
    for name, case in SKEWED.items():
        data = load(case, folder)
        for seed in range(splits):
            with TemporaryDirectory() as scratch:
                table = encoded_table(case, partition(case, data, seed), Path(scratch))
            rows += [{"case": name, "model": kind} | measure(table, kind, seed) for kind in MODELS]
    if output:
        pd.DataFrame(rows).to_json(output, orient="records", indent=1)
    click.echo(skewed_table(pd.DataFrame(rows)))


if __name__ == "__main__":
    use_one_thread()
    main()
