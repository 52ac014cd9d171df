"""Count the sites that a default table task warns of a reversed outcome, when one site's outcome is reversed.

    OMP_NUM_THREADS=1 python -m benchmarks.reversed_outcome FOLDER

`tabular_data` lists the files in FOLDER. The task is that of `tabular_defaults`, at epsilon 2 with local noise. Each of
a table's first four sites is reversed in turn, and in one further run none is.

AUC       Of the task's result, on the pooled test rows of the honest sites.
reversed  The runs with an AUC above .7 in which the reversed site is told, and the same for all runs.
honest    The honest sites that are told, in all runs.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

import click
import numpy as np
from sklearn.metrics import roc_auc_score

from benchmarks.result_tables import table
from benchmarks.tabular_data import SOURCES, load, split
from benchmarks.tabular_network import run_task
from bflnode.fl.data.samples import Shard
from bflnode.fl.scoring.label_significance import check_final_model
from bflnode.fl.sums.scoring import linear_outputs
from bflnode.fl.tables.schemas.schema import Schema

TABLES = (
    "heart", "stroke-hospitals", "stroke-countries", "german-credit", "breast", "lung", "pancreatitis", "schools-pass",
    "housing-2-classes",
)  # fmt: skip
REVERSED_SITES, GOOD_AUC = 4, 0.7


@dataclass(frozen=True, kw_only=True)
class Run:
    """The findings of one task. `is_told` is None without a reversed site."""

    auc: float
    is_told: bool | None
    honest_told: Sequence[bool]


def with_reversed_outcome(site: Shard) -> Shard:
    return Shard(*(replace(part, labels=1 - part.labels) for part in (site.train, site.test)))


def run(schema: Schema, sites: Sequence[Shard], faulty: int | None, seed: int) -> Run:
    sites = [with_reversed_outcome(site) if number == faulty else site for number, site in enumerate(sites)]
    *_, result = run_task(schema, sites, "local", seed)
    predict = partial(linear_outputs, result.model)
    told = [check_final_model(predict, site).fails for site in sites]
    honest = [number for number in range(len(sites)) if number != faulty]
    logits = np.concatenate([predict(sites[number].test.inputs) for number in honest])
    labels = np.concatenate([sites[number].test.labels for number in honest])
    return Run(
        auc=roc_auc_score(labels, logits[:, 1] - logits[:, 0]),
        is_told=None if faulty is None else told[faulty],
        honest_told=[told[number] for number in honest],
    )


def runs_of(folder: Path, name: str, seeds: int) -> Iterator[Run]:
    schema, sites = load(folder, SOURCES[name])
    for seed in range(1, seeds + 1):
        shards = split(sites, seed)
        for faulty in (None, *range(min(REVERSED_SITES, len(sites)))):
            yield run(schema, shards, faulty, seed)


def row(name: str, runs: Sequence[Run]) -> tuple[str, ...]:
    faulty = [one for one in runs if one.is_told is not None]
    groups = (
        [one.is_told for one in faulty if one.auc > GOOD_AUC],
        [one.is_told for one in faulty],
        [told for one in runs for told in one.honest_told],
    )
    return name, f"{np.mean([one.auc for one in faulty]):.2f}", *(f"{sum(one)} of {len(one)}" for one in groups)


@click.command()
@click.argument("folder", type=click.Path(exists=True, file_okay=False, path_type=Path))
@click.option("--table", "tables", multiple=True, default=TABLES, type=click.Choice(TABLES), help="Only these tables.")
@click.option("--seeds", default=3, type=click.IntRange(1), help="The number of seeds, from 1.")
def main(folder: Path, tables: Sequence[str], seeds: int) -> None:
    """Print the counts for each table, and for all."""
    runs = {name: list(runs_of(folder, name, seeds)) for name in tables}
    runs["all"] = [one for found in runs.values() for one in found]
    header = ("table", "AUC", f"reversed, AUC above {GOOD_AUC}", "reversed, all", "honest")
    click.echo(table(header, [row(name, found) for name, found in runs.items()]))


if __name__ == "__main__":
    main()
