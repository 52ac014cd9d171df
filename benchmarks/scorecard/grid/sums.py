"""Measure what a faulty site costs a task on sums, and whether the bound on private sums spares honest sites.

\b
    python -m benchmarks.scorecard.grid.sums FOLDER --part faults --output faults_sums.csv
    python -m benchmarks.scorecard.grid.sums FOLDER --part honest --kind gam --seed 50 --output trial.csv

\b
Parts:
    faults   each fault in all rounds and in one, with and without masks
    negated  negated sums at each site with at least 500 training rows
    honest   tasks without a fault, in situations that strain the bound
    naming   the comparison of the sites, without a fault and with a reversed outcome

The runs of a kind, dataset and seed are stored together, and the same command resumes. Delete the output after a change
of the code. benchmarks/README.md describes the data and the faults.
"""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path

import click
import pandas as pd

from benchmarks.scorecard.__main__ import cpu_s, current_commit, use_one_thread
from bflnode.storage.durable import atomic_file

from .sum_cells import DATA, Row, fault_rows, honest_rows, negated_rows
from .sum_naming import naming_rows
from .sum_sites import EXPORTS, source_path
from .sum_task import BOUNDED


@dataclass(frozen=True, slots=True)
class Part:
    rows: Callable[[Path, str, str, int], Iterator[Row]]
    kinds: tuple[str, ...]
    seeds: range
    data: tuple[str, ...] = ()
    """By default those of each kind."""


PARTS: Mapping[str, Part] = {
    "faults": Part(fault_rows, tuple(DATA), range(3)),
    "negated": Part(negated_rows, BOUNDED, range(10, 15)),
    "honest": Part(honest_rows, BOUNDED, range(100, 111)),
    "naming": Part(naming_rows, ("gam", "linear"), range(200, 240), tuple(EXPORTS)),
}

FIRST_COLUMNS = "kind sites fault rounds data seed loss faulty_pay honest_left_out honest_updates commit"
"""The columns that the grid's tasks with gradient training have too."""


def finished_runs(rows: pd.DataFrame) -> set[tuple[str, str, int]]:
    return {(row.kind.removesuffix("-masked"), row.data, row.seed) for row in rows.itertuples()}


def write(output: Path, rows: pd.DataFrame) -> None:
    shared = FIRST_COLUMNS.split() if "loss" in rows else []
    ordered = rows[list(dict.fromkeys([*shared, *rows]))].round(3)
    with atomic_file(output) as file:
        file.write(ordered.to_csv(index=False, lineterminator="\n").encode())


@click.command(help=__doc__, context_settings={"max_content_width": 120})
@click.argument("folder", type=click.Path(exists=True, file_okay=False, path_type=Path))
@click.option("--part", type=click.Choice(list(PARTS)), default="faults", show_default=True, help="The measurement.")
@click.option("--kind", "kinds", type=click.Choice(list(DATA)), multiple=True, help="Only this kind; repeatable.")
@click.option("--seed", "seeds", type=click.IntRange(0), multiple=True, help="Replaces the part's seeds; repeatable.")
@click.option("--output", type=click.Path(dir_okay=False, path_type=Path), required=True, help="The runs' CSV file.")
def main(folder: Path, part: str, kinds: tuple[str, ...], seeds: tuple[int, ...], output: Path) -> None:
    chosen = PARTS[part]
    if unsupported := sorted(set(kinds) - set(chosen.kinds)):
        raise click.UsageError(f"the part {part} has no kind {unsupported[0]}: choose from {', '.join(chosen.kinds)}")
    rows = pd.read_csv(output, dtype={"commit": str}) if output.exists() else pd.DataFrame()
    finished = finished_runs(rows)
    runs = [
        (kind, data, seed)
        for seed in seeds or chosen.seeds
        for kind in kinds or chosen.kinds
        for data in chosen.data or DATA[kind]
    ]
    runs = [run for run in dict.fromkeys(runs) if run not in finished]
    if missing := sorted({str(path) for _, data, _ in runs if not (path := source_path(folder, data)).exists()}):
        raise click.ClickException(f"missing {', '.join(missing)}: see 'Faults in sums' in benchmarks/README.md")
    use_one_thread()
    commit = current_commit()
    for kind, data, seed in runs:
        new = pd.DataFrame(chosen.rows(folder, kind, data, seed)).assign(commit=commit)
        write(output, rows := pd.concat([rows, new], ignore_index=True))
        click.echo(f"{kind}, {data}, seed {seed}: {len(new)} tasks; {cpu_s():.0f} CPU seconds so far", err=True)


if __name__ == "__main__":
    main()
