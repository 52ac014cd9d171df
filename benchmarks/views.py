"""CPU seconds and peak private memory that a node needs to derive a task's view from a registered table.

OMP_NUM_THREADS=1 python -m benchmarks.views --rows 1000000 --columns 100

Each run is a new process with an empty cache. It checks and hashes the table, derives the view and writes it to disk.
Private memory is Linux's RssAnon, sampled every 5 ms; pages of mapped files are not private. Needs 4 GB of disk.
"""

import argparse
import multiprocessing
import threading
import time
from dataclasses import replace
from pathlib import Path
from tempfile import TemporaryDirectory

import numpy as np

from bflnode.consensus.chain.terms import BFLN_TERMS
from bflnode.fl.data.samples import LabelledData, Shard
from bflnode.fl.tables.schemas.columns import CategoryColumn, NumberColumn
from bflnode.fl.tables.schemas.schema import ROWS, Schema
from bflnode.fl.tables.views.roles import Roles, with_roles
from bflnode.node.config.home import Home, make_home
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.storage.blob_store import BlobStore

SAMPLING_S = 0.005


def dictionary_of(columns: int) -> Schema:
    """A binary outcome; of the other columns every fifth has four levels, and the rest are numeric."""
    inputs = (
        NumberColumn(name=f"x{at}") if at % 5 else CategoryColumn(name=f"x{at}", levels=tuple("abcd"))
        for at in range(1, columns)
    )
    return Schema(target="", classes=(), columns=(CategoryColumn(name="y", levels=("0", "1")), *inputs))


def register(root: Path, rows: int, columns: int, seed: int) -> None:
    """Register generated rows with identifiers, and 5 % missing values in each input."""
    draw, dictionary = np.random.default_rng(seed), dictionary_of(columns)
    exact = np.full((rows, columns + 2), np.nan)
    for at, column in enumerate(dictionary.columns):
        values = (
            draw.normal(size=rows) if isinstance(column, NumberColumn) else draw.integers(len(column.levels), size=rows)
        )
        exact[:, at] = np.where(draw.random(rows) < 0.05 * bool(at), np.nan, values)
    train, test = (
        LabelledData(
            np.zeros((len(part), 1, 1, 0), np.float32),
            np.zeros(len(part), np.int64),
            (ROWS,),
            units=draw.integers(2**63, size=len(part)).astype(np.uint64),
            exact=part,
            changes=np.zeros((len(part), columns + 3), np.uint8),
        )
        for part in np.array_split(exact, 2)
    )
    DatasetStore(make_home(root)).add("table", Shard(train, test, schema=dictionary.to_bytes(), unit="id"))


def derive(root: Path, schema: Schema) -> None:
    """Print the cost of one view."""
    peak_kib, is_done = [0], threading.Event()

    def watch() -> None:
        while not is_done.wait(SAMPLING_S):
            peak_kib[0] = max(peak_kib[0], int(Path("/proc/self/status").read_text().split("RssAnon:")[1].split()[0]))

    store = DatasetStore(Home(root))
    store.views.clear("table")
    terms = replace(BFLN_TERMS, schema=BlobStore(store.home.blobs).put(schema.to_bytes()))
    threading.Thread(target=watch).start()
    began = time.process_time()
    try:
        size_mib = store.view("table", terms).stat().st_size / 2**20
    finally:
        is_done.set()
    cost = f"{time.process_time() - began:5.1f} CPU s, {peak_kib[0] / 1024:4.0f} MiB private"
    print(f"{len(schema.columns):3} inputs: {cost}, {size_mib:.0f} MiB on disk", flush=True)


def main() -> None:
    """Derive the view with all columns, and one with ten."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", type=int, default=1_000_000)
    parser.add_argument("--columns", type=int, default=100)
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--seed", type=int, default=0)
    options = parser.parse_args()
    dictionary = dictionary_of(options.columns)
    names = tuple(column.name for column in dictionary.columns[1:])
    schemas = [with_roles(dictionary, Roles(outcome="y", columns=chosen)) for chosen in (names, names[:10])]
    with TemporaryDirectory() as folder, multiprocessing.get_context("spawn").Pool(1, maxtasksperchild=1) as pool:
        root = Path(folder) / "home"
        pool.apply(register, (root, options.rows, options.columns, options.seed))
        for schema in schemas:
            for _ in range(options.runs):
                pool.apply(derive, (root, schema))


if __name__ == "__main__":
    main()
