"""Compare a site that joins a `paa` task late with the same site present from the first round.

\b
    python -m benchmarks.scorecard.grid.late_paa FOLDER

Six sites form two groups, and the last one joins in round 6, when its group is the smaller one. After its fourth
round, its cluster's model is scored on outside samples of its distribution. The runs of a seed share their data and
initial weights. `no choice` starts the late site from the largest cluster's model, as a private task does.
"""

from contextlib import nullcontext
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest.mock import patch

import click
import pandas as pd

from benchmarks.scorecard.__main__ import use_one_thread

from .cells import LATE_ROUND, Cell, Drawn, Event
from .ledger import CellRun, TrainingCache
from .sites import draw

ROUNDS = LATE_ROUND + 3

LAYOUTS = {
    "kannada-rotation": Drawn("kannada", "000111", 10, "equal", "rotation"),
    "spoken-rotation": Drawn("spoken", "000111", 10, "sharp", "rotation"),
    "scripts": Drawn("scripts", "000111", 10, "equal", "natural"),
}


def measure(layout: Drawn, seed: int, folder: Path) -> dict[str, float]:
    """The last site's accuracy in percent: present from the start, late, and late without a choice."""
    sites, last, trained, scores = draw(layout, folder, seed), len(layout.groups) - 1, TrainingCache(), {}
    settings = {"seeds": [seed], "task": {"rule": "paa", "clusters": 2}}
    for name in ("early", "late", "no choice"):
        cell = Cell(layout, Event(is_late=name != "early", rounds=ROUNDS))
        choice = patch.object(CellRun, "_other_bases", return_value=()) if name == "no choice" else nullcontext()
        with TemporaryDirectory() as scratch, choice:
            run = CellRun(cell, sites, settings, Path(scratch, "task"), trained)
            list(run.rounds())
            scores[name] = float(sites.accuracies(run.network(run.chain.base(last)), sites.own_weights[[last]])[0])
    return scores


@click.command(help=__doc__)
@click.argument("folder", type=click.Path(exists=True, file_okay=False, path_type=Path))
@click.option("--seeds", type=click.IntRange(2), default=10, show_default=True, help="Number of seeds per layout.")
def main(folder: Path, seeds: int) -> None:
    rows = []
    for name, layout in LAYOUTS.items():
        for seed in range(seeds):
            rows.append({"layout": name} | measure(layout, seed, folder))
            click.echo(f"seed {seed}: {rows[-1]}", err=True)
    runs = pd.DataFrame(rows)
    runs["late - early"], runs["no choice - early"] = runs["late"] - runs["early"], runs["no choice"] - runs["early"]
    grouped = pd.concat([runs, runs.assign(layout="all")]).groupby("layout", sort=False)
    click.echo("Mean accuracy in percent, and its standard error:")
    click.echo(grouped.agg(["mean", "sem"]).round(1).to_string())


if __name__ == "__main__":
    use_one_thread()
    main()
