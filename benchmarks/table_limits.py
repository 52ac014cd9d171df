"""CPU time and peak memory of reading tables as they grow, and of refusing tables past a limit.

    python benchmarks/table_limits.py
    python benchmarks/table_limits.py --statistics    # SPSS, Stata and SAS; needs pandas to write the files

Each reading runs in a new process under a memory cap. Times exclude its imports, and include the parser's process.

Recorded CPU seconds and peak MiB (seed 1, medians of three runs, two busy AMD EPYC cores):

               rows x columns    cost         four times the   cost
    .csv.gz    25,000 x 20       0.62, 58     rows             2.20, 90
    .csv.gz    100 x 4,000       1.12, 83     columns          3.85, 198
    Parquet    250,000 x 20      0.14, 178    rows             0.49, 486
    Parquet    100 x 4,000       1.02, 109    columns          4.28, 258
    .xlsx      4,000 x 20        0.93, 50     rows             3.33, 66
    .xlsx      20 x 4,000        2.14, 56     columns          7.82, 87

With `--statistics --runs 1`, 40,000 x 20 took 1.6 to 2.3 s. 100 x 4,000 took 3.3 s as .sav or .dta, and 10.4 s and 355
MiB as .xpt. `.sas7bdat` is not measured, because pyreadstat cannot write it.
"""

import bz2
import gzip
import lzma
import multiprocessing
import os
import resource
import statistics
import tempfile
import zipfile
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor
from importlib import import_module
from pathlib import Path

import click
import numpy as np
import pyarrow as pa
from pyarrow import csv, parquet

from bflnode.fl.data.samples import DatasetError
from bflnode.fl.tables.readers.limits import MAX_DRAFT_COLUMNS, MAX_ROWS
from bflnode.fl.tables.readers.reading import read_table
from bflnode.fl.tables.values.table import Reading

MEMORY_CAP_BYTES = 2**30

STATISTICS_WRITERS = {".sav": "write_sav", ".dta": "write_dta", ".xpt": "write_xport"}
"""pyreadstat's writers for SPSS, Stata and SAS transport files. It cannot write .sas7bdat."""


def write_table(path: Path, rows: int, columns: int) -> Path:
    """Write numbers, with categories in every tenth column."""
    random = np.random.default_rng(1)
    data = {
        f"x{index}": random.normal(50, 20, rows).round(1) if index % 10 else random.choice(["no", "yes"], rows)
        for index in range(columns)
    }
    if path.suffix == ".parquet":
        parquet.write_table(pa.table(data), path)
    elif path.suffix in STATISTICS_WRITERS:
        write = getattr(import_module("pyreadstat"), STATISTICS_WRITERS[path.suffix])
        write(import_module("pandas").DataFrame(data), str(path))
    elif path.suffix == ".xlsx":
        book = import_module("openpyxl").Workbook()
        for row in [list(data), *zip(*(cells.tolist() for cells in data.values()), strict=True)]:
            book.active.append(row)
        book.save(path)
    else:
        with pa.output_stream(path) as file:
            csv.write_csv(pa.table(data), file)
    return path


def growing(folder: Path) -> Iterator[Path]:
    for suffix, long, short in (("csv.gz", 25_000, 100), ("parquet", 250_000, 100), ("xlsx", 4000, 20)):
        for rows, columns in ((long, 20), (4 * long, 20), (short, 4000), (short, 16_000)):
            yield write_table(folder / f"{rows}x{columns}.{suffix}", rows, columns)


def statistics_files(folder: Path) -> Iterator[Path]:
    for suffix in STATISTICS_WRITERS:
        for rows, columns in ((10_000, 20), (40_000, 20), (100, 1000), (100, 4000), (1, MAX_DRAFT_COLUMNS + 1)):
            yield write_table(folder / f"{rows}x{columns}{suffix}", rows, columns)


def excessive(folder: Path) -> Iterator[Path]:
    for suffix in ("csv", "parquet"):
        yield write_table(folder / f"20000-columns.{suffix}", 100, 20_000)
    block = b"1,2\n" * 2**20
    for name, content, copies in (
        ("1-GiB.csv.gz", gzip.compress(block), 256),
        ("1-GiB.csv.bz2", bz2.compress(block), 256),
        ("1-GiB.csv.xz", lzma.compress(block), 256),
        ("long-line.csv", b"x", 2**25),
        ("many-rows.csv", b"1\n", MAX_ROWS + 1),
    ):
        (folder / name).write_bytes(content * copies)
        yield folder / name
    with zipfile.ZipFile(path := folder / "256-MiB.zip", "w", zipfile.ZIP_DEFLATED) as archive:
        archive.writestr("a.csv", block * 64)
    yield path
    parquet.write_table(pa.table({"a": pa.nulls(MAX_ROWS + 1)}), path := folder / "many-rows.parquet")
    yield path
    book = import_module("openpyxl").Workbook()
    book.active["A1"] = book.active["Z1048576"] = "x"
    book.save(path := folder / "Z1048576.xlsx")
    yield path


def measure(path: Path) -> tuple[float, int, str]:
    """Return CPU seconds, the peak resident MiB of the larger process, and the outcome."""
    resource.setrlimit(resource.RLIMIT_DATA, (MEMORY_CAP_BYTES, MEMORY_CAP_BYTES))
    before = sum(os.times()[:4])
    try:
        outcome = f"{read_table(path, Reading(max_columns=MAX_DRAFT_COLUMNS)).rows} rows"
    except DatasetError as error:
        outcome = str(error).removeprefix(f"{path} ").partition(":")[0]
    peak = max(resource.getrusage(who).ru_maxrss for who in (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN))
    return sum(os.times()[:4]) - before, peak // 1024, outcome


@click.command()
@click.option("--runs", default=3, show_default=True, help="Readings of each file.")
@click.option("--statistics", "is_statistics", is_flag=True, help="Measure SPSS, Stata and SAS files instead.")
def main(runs: int, is_statistics: bool) -> None:
    """Print the median and range of the CPU time, and the peak memory, for each file."""
    context = multiprocessing.get_context("forkserver")
    context.set_forkserver_preload(["bflnode.fl.tables.readers.reading", "pyarrow.compute", "pyarrow.parquet"])
    with tempfile.TemporaryDirectory() as folder, ProcessPoolExecutor(1, context, max_tasks_per_child=1) as pool:
        for files in (statistics_files,) if is_statistics else (excessive, growing):
            for path in files(Path(folder)):
                times, peaks, outcomes = zip(*(pool.submit(measure, path).result() for _ in range(runs)), strict=True)
                spread = f"{statistics.median(times):.2f} s ({min(times):.2f} to {max(times):.2f})"
                click.echo(f"{path.name:22} {spread} {max(peaks):4} MiB  {outcomes[0]}")
                path.unlink()


if __name__ == "__main__":
    main()
