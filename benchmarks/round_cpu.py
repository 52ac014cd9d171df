"""Compare a round's CPU time on real nodes with that of another version of bflnode.

\b
    python -m benchmarks.round_cpu FOLDER --baseline OTHER/.venv/bin/bflnode --output runs.csv

With `gam`, the sites are the five largest states of FOLDER/faults/votes.csv. With `resnet18`, four sites share 500
digits. The two programs run trials in turn, and each pair reverses the order of the last. A trial's CPU time is that of
all its processes between two settled rounds, so start-up and the final checks do not count. The same command resumes.
"""

import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory

import click
import pandas as pd

from benchmarks.process_usage import ProcessUsage, process_tree
from benchmarks.scorecard.__main__ import current_commit, use_one_thread
from benchmarks.scorecard.grid.sum_sites import TABLES, source_path
from bflnode.node.config.home import Home
from bflnode.node.testnets import processes

MARKS = {"gam": (3, 28), "resnet18": (2, 5)}
"""The rounds between which CPU time counts. The first rounds import modules, and the last one calibrates `gam`."""

POLL_S, TRIAL_DEADLINE_S = 0.2, 900


def write_sites(table: Path, folder: Path) -> None:
    rows = pd.read_csv(table, dtype=str)
    folder.mkdir()
    for number, site in enumerate(TABLES["votes"].sites):
        rows[rows["site"] == site].drop(columns="site").to_csv(folder / f"site{number}.csv", index=False)


def _settled_rounds(home: Path) -> int:
    if not (home / "run" / "node.json").exists():  # `status_of` would open the store that the node is about to lock
        return 0
    return int((processes.status_of(Home(home)).status or {}).get("settled_rounds", 0))


def _marks(trial: subprocess.Popen[bytes], home: Path, marks: tuple[int, int]) -> Iterator[tuple[int, float]]:
    """The settled rounds, and the CPU seconds of all processes so far, at each of the two marks."""
    usage, end_s = ProcessUsage(), time.monotonic() + TRIAL_DEADLINE_S
    for mark in marks:
        while True:
            settled, usage.processes = _settled_rounds(home), list(process_tree(trial.pid))
            usage.sample_processes()
            if settled >= mark:
                break
            if trial.poll() is not None or time.monotonic() > end_s:
                raise click.ClickException(f"the trial did not reach round {mark}: see its messages above")
            time.sleep(POLL_S)
        yield settled, sum(usage.cpu_s.values())


def round_cpu_s(program: Path, model: str, table: Path, scratch: Path) -> float:
    options: list[object] = ["--architecture", model, "--keep", scratch / "net"]
    if model == "gam":
        write_sites(table, scratch / "sites")
        options += ["--sites", scratch / "sites", "--outcome", "outcome", "--rounds", 30]
    else:
        options += ["-v", 4, "--samples", 500, "--rounds", 6, "--set", "training.epochs=1", "--set", "min_steps=0"]
    home = scratch / "net" / ("site0" if model == "gam" else "node0")
    with subprocess.Popen([program, "testnet", "run", *map(str, options)], stdout=sys.stderr) as trial:
        try:
            (first, before_s), (last, after_s) = _marks(trial, home, MARKS[model])
        except BaseException:
            trial.terminate()  # which stops its nodes
            raise
    if trial.returncode:
        raise click.ClickException(f"the trial of {program} ended with {trial.returncode}: see its messages above")
    return (after_s - before_s) / (last - first)


@click.command(help=__doc__, context_settings={"max_content_width": 120})
@click.argument("folder", type=click.Path(exists=True, file_okay=False, path_type=Path))
@click.option(
    "--baseline",
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    required=True,
    help="The program `bflnode` of the other version.",
)
@click.option("--model", type=click.Choice(list(MARKS)), default="gam", show_default=True, help="The task's model.")
@click.option("--pairs", type=click.IntRange(1), default=5, show_default=True, help="Trials of each program.")
@click.option("--output", type=click.Path(dir_okay=False, path_type=Path), required=True, help="The runs' CSV file.")
def main(folder: Path, baseline: Path, model: str, pairs: int, output: Path) -> None:
    if not (table := source_path(folder, "votes")).exists() and model == "gam":
        raise click.ClickException(f"{table} is missing: see the datasets in benchmarks/README.md")
    use_one_thread()
    programs = [("baseline", baseline.absolute()), ("current", Path(sys.executable).with_name("bflnode"))]
    rows = pd.read_csv(output, dtype={"commit": str}).to_dict("records") if output.exists() else []
    commit = current_commit()
    for pair in range(sum(row["model"] == model for row in rows) // len(programs), pairs):
        for name, program in programs[:: (-1) ** pair]:
            with TemporaryDirectory(prefix="trial-") as scratch:
                seconds = round(round_cpu_s(program, model, table, Path(scratch)), 4)
            rows.append({"model": model, "pair": pair, "program": name, "round_cpu_s": seconds, "commit": commit})
            click.echo(f"Pair {pair}, {name}: {seconds:.3f} CPU seconds per round")
        pd.DataFrame(rows).to_csv(output, index=False, lineterminator="\n")


if __name__ == "__main__":
    main()
