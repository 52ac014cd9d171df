"""Measure the time and memory for reading a large CSV table.

    python benchmarks/tables.py --rows 1000000 --columns 100

The columns are an identifier, a category, a date and numbers, some with missing values.
"""

import random
import resource
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import click

from bflnode.fl.tables.readers.reading import read_table

BLOCK = 5000
"""Rows that repeat, but for their identifiers: writing would else take longer than reading."""


def lines(columns: int) -> Iterator[str]:
    """Rows without an identifier."""
    generator = random.Random(1)
    for _ in range(BLOCK):
        day = f"20{generator.randrange(10, 25)}-{generator.randrange(1, 13):02}-{generator.randrange(1, 29):02}"
        numbers = (
            "" if place % 10 == 0 and generator.random() < 0.05 else f"{generator.gauss(50, 20):.{place % 3}f}"
            for place in range(columns - 3)
        )
        yield ",".join([generator.choice(["female", "male"]), day, *numbers])


@click.command()
@click.option("--rows", default=1_000_000, show_default=True)
@click.option("--columns", default=100, show_default=True)
def main(rows: int, columns: int) -> None:
    """Write such a table to a temporary folder, and read it."""
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder) / "table.csv"
        block = list(lines(columns))
        with path.open("w") as file:
            file.write(",".join(["id", "sex", "day", *(f"x{place}" for place in range(columns - 3))]) + "\n")
            file.writelines(f"P{row},{block[row % BLOCK]}\n" for row in range(rows))
        memory, wall, processor = _memory_mib(), time.monotonic(), time.process_time()
        table = read_table(path)
        click.echo(
            f"{table.rows} rows, {len(table.columns)} columns, {path.stat().st_size / 1e6:.0f} MB: "
            f"{time.monotonic() - wall:.1f} s, {time.process_time() - processor:.1f} s of a processor, "
            f"{_memory_mib() - memory:.0f} MiB"
        )


def _memory_mib() -> float:
    """The most that this process has used so far."""
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1024


if __name__ == "__main__":
    main()
