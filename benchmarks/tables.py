"""CPU time and peak memory of `data schema`, `data check` and `data add`, beside pandas reading the same table.

    python -m benchmarks.tables FOLDER [--rows 300000] [--columns 50] [--repeats 3] [--pandas PATH]

The table has an identifier, a date, eight categorical columns, and numbers with up to two decimals; some columns have
missing values. Its files stay in FOLDER for the next run. pandas is no dependency: `pip install --target PATH pandas`.

Each command is a process of its own, and its time includes starting Python. Times are given as multiples of the call of
`pandas.read_csv` alone, and of that whole process. Memory is compared with pandas on the same file. The home already
has a dataset, so `data add` also searches for shared people.
"""

import os
import shutil
import subprocess
import sys
import tempfile
from collections import defaultdict
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from statistics import median

import click
import numpy as np
import pyarrow as pa
from pyarrow import csv, parquet

FORMATS = ("csv", "parquet")
CATEGORIES = 8
LEVELS = np.array(["north", "south", "east", "west", "centre", "coast", "hills", "abroad"])

PANDAS = """
import sys, time
sys.path.insert(0, sys.argv[1])
import pandas
began = time.process_time()
getattr(pandas, "read_" + sys.argv[2].rpartition(".")[2])(sys.argv[2])
print(time.process_time() - began)
"""


@dataclass(frozen=True)
class Usage:
    cpu_s: float
    memory_mib: float
    output: str


def write_table(stem: Path, rows: int, columns: int) -> None:
    generator = np.random.default_rng(1)
    cells = {
        "patient_id": pa.array([f"P{number:08}" for number in generator.permutation(rows).tolist()]),
        "visit": pa.array(generator.integers(14_600, 20_000, rows).astype("datetime64[D]")),
        "outcome": pa.array(generator.choice(["no", "yes"], rows)),
    }
    for index in range(1, CATEGORIES):
        is_missing = generator.random(rows) < 0.05 * (index % 3 == 0)
        cells[f"group{index}"] = pa.array(generator.choice(LEVELS[: index + 1], rows), mask=is_missing)
    for index in range(columns - len(cells)):
        is_missing = generator.random(rows) < 0.05 * (index % 5 == 0)
        cells[f"x{index}"] = pa.array(generator.normal(100, 20, rows).round(index % 3), mask=is_missing)
    csv.write_csv(pa.table(cells), stem.with_suffix(".csv"), csv.WriteOptions(quoting_style="none"))
    parquet.write_table(pa.table(cells), stem.with_suffix(".parquet"))


def run(*command: object) -> Usage:
    with subprocess.Popen(
        list(map(str, command)), stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    ) as child:
        output = child.stdout.read()
        _, status, usage = os.wait4(child.pid, 0)
    if status:
        raise click.ClickException(output)
    return Usage(usage.ru_utime + usage.ru_stime, usage.ru_maxrss / 1024, output)


def run_commands(program: Path, table: Path, scratch: Path, outcome: list[str]) -> Iterator[tuple[str, Usage]]:
    schema, home, unit = scratch / "schema.toml", scratch / "home", ("--unit", "patient_id")
    yield "data schema", run(program, "data", "schema", table, *unit, *outcome, "-o", schema, "--force")
    yield "data check", run(program, "data", "check", table, *unit, "--schema", schema)
    shutil.copytree(table.parent / "network" / "node0", home)
    yield "data add", run(program, "data", "add", "patients", table, *unit, "--schema", schema, "--home", home)
    shutil.rmtree(home)


def report(usages: dict[tuple[str, str], list[Usage]]) -> None:
    call_s = median(float(usage.output.split()[-1]) for usage in usages["csv", "pandas"])
    process_s = median(usage.cpu_s for usage in usages["csv", "pandas"])
    click.echo(f"pandas.read_csv: {call_s:.2f} CPU s for the call, {process_s:.2f} for the process")
    click.echo("| file | command | CPU s (range) | / call | / process | MiB | / pandas |\n" + "|---" * 7 + "|")
    for (suffix, name), runs in usages.items():
        times, memory = [usage.cpu_s for usage in runs], max(usage.memory_mib for usage in runs)
        peer_memory = max(usage.memory_mib for usage in usages[suffix, "pandas"])
        click.echo(
            f"| {suffix} | {name} | {median(times):.1f} ({min(times):.1f} to {max(times):.1f}) | "
            f"{median(times) / call_s:.1f} | {median(times) / process_s:.1f} | "
            f"{memory:.0f} | {memory / peer_memory:.2f} |"
        )


@click.command(help=__doc__)
@click.argument("folder", type=Path)
@click.option("--rows", default=300_000, show_default=True)
@click.option("--columns", default=50, show_default=True)
@click.option("--repeats", default=3, show_default=True)
@click.option("--pandas", default="", help="Folder that has pandas, unless it is installed.")
@click.option("--outcome", is_flag=True, help="Draft one task's schema instead of a data dictionary.")
@click.option("--program", type=Path, default=Path(sys.executable).with_name("bflnode"), help="Another release.")
def main(*, folder: Path, rows: int, columns: int, repeats: int, pandas: str, outcome: bool, program: Path) -> None:
    folder.mkdir(parents=True, exist_ok=True)
    stem = folder / f"table-{rows}x{columns}"
    if not stem.with_suffix(".parquet").exists():
        with ProcessPoolExecutor(1) as pool:  # a child's peak memory starts at that of its parent
            pool.submit(write_table, stem, rows, columns).result()
    if not (folder / "network").exists():
        run(program, "testnet", "init", "-o", folder / "network")
    click.echo(f"{rows:,} rows, {columns} columns, {stem.with_suffix('.csv').stat().st_size / 1e6:.0f} MB as CSV")
    usages = defaultdict(list)
    with tempfile.TemporaryDirectory(dir=folder) as scratch:
        for suffix in FORMATS * repeats:
            table = stem.with_suffix(f".{suffix}")
            usages[suffix, "pandas"].append(run(sys.executable, "-c", PANDAS, pandas, table))
            for name, usage in run_commands(program, table, Path(scratch), ["--outcome", "outcome"] * outcome):
                usages[suffix, name].append(usage)
    report(usages)


if __name__ == "__main__":
    main()
