"""Compare a round's CPU time with `gam` on five real nodes with that of another version of bflnode.

\b
    python -m benchmarks.round_cpu FOLDER --baseline OTHER/.venv/bin/bflnode --output runs.csv

The sites are the five largest states of FOLDER/faults/votes.csv. The two programs run trials in turn, and each pair
reverses the order of the last. A trial's CPU time is that of all its processes between two settled rounds, so start-up
and the final checks do not count. The same command resumes.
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

ROUNDS, FIRST_MARK, LAST_MARK = 30, 3, 28
"""The first rounds import modules, and the last one calibrates."""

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


def _marks(trial: subprocess.Popen[bytes], home: Path) -> Iterator[tuple[int, float]]:
    """The settled rounds, and the CPU seconds of all processes so far, at each of the two marks."""
    usage, end_s = ProcessUsage(), time.monotonic() + TRIAL_DEADLINE_S
    for mark in (FIRST_MARK, LAST_MARK):
        while True:
            settled, usage.processes = _settled_rounds(home), list(process_tree(trial.pid))
            usage.sample_processes()
            if settled >= mark:
                break
            if trial.poll() is not None or time.monotonic() > end_s:
                raise click.ClickException(f"the trial did not reach round {mark}: see its messages above")
            time.sleep(POLL_S)
        yield settled, sum(usage.cpu_s.values())


def round_cpu_s(program: Path, sites: Path, net: Path) -> float:
    options = ["--sites", sites, "--outcome", "outcome", "--architecture", "gam", "--rounds", ROUNDS, "--keep", net]
    with subprocess.Popen([program, "testnet", "run", *map(str, options)], stdout=sys.stderr) as trial:
        try:
            (first, before_s), (last, after_s) = _marks(trial, net / "site0")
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
@click.option("--pairs", type=click.IntRange(1), default=5, show_default=True, help="Trials of each program.")
@click.option("--output", type=click.Path(dir_okay=False, path_type=Path), required=True, help="The runs' CSV file.")
def main(folder: Path, baseline: Path, pairs: int, output: Path) -> None:
    if not (table := source_path(folder, "votes")).exists():
        raise click.ClickException(f"{table} is missing: see the datasets in benchmarks/README.md")
    use_one_thread()
    programs = [("baseline", baseline.absolute()), ("current", Path(sys.executable).with_name("bflnode"))]
    rows = pd.read_csv(output, dtype={"commit": str}).to_dict("records") if output.exists() else []
    commit = current_commit()
    for pair in range(len(rows) // len(programs), pairs):
        for name, program in programs[:: (-1) ** pair]:
            with TemporaryDirectory(prefix="trial-") as scratch:
                write_sites(table, sites := Path(scratch, "sites"))
                seconds = round_cpu_s(program, sites, Path(scratch, "net"))
            rows.append({"pair": pair, "program": name, "round_cpu_s": round(seconds, 4), "commit": commit})
            click.echo(f"Pair {pair}, {name}: {seconds:.3f} CPU seconds per round")
        pd.DataFrame(rows).to_csv(output, index=False, lineterminator="\n")


if __name__ == "__main__":
    main()
