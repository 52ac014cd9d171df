"""The sites of the grid's tasks on sums, and the score of a global model on their held-out rows."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import cache
from pathlib import Path

import numpy as np
from scipy.special import softmax
from scipy.stats import rankdata

from benchmarks import tabular_data
from bflnode.fl.data.partition import Spread, dirichlet
from bflnode.fl.data.samples import LabelledData, Shard, concatenated, numbered_classes
from bflnode.fl.sums.linalg import Array
from bflnode.fl.tables.draft.draft_options import DraftOptions
from bflnode.fl.tables.draft.drafting import drafted
from bflnode.fl.tables.encoding import encoded
from bflnode.fl.tables.readers.reading import read_table
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tables.sites import parted
from bflnode.fl.tables.values.table import Reading


@dataclass(frozen=True, slots=True)
class TableSource:
    """A table's natural sites, or () for all, and the share of their persons that a task samples to save CPU time."""

    sites: tuple[str, ...]
    share: float
    is_numeric: bool = False
    has_persons: bool = False


TABLES = {
    "votes": TableSource(("California", "Florida", "Texas", "New York", "Pennsylvania"), 0.5),
    "spending": TableSource(tuple(f"site{number}" for number in range(1, 7)), 0.6, has_persons=True),
    "hotels": TableSource(("ta_to", "direct", "corporate"), 0.4),
    "salaries": TableSource(("United States", "United Kingdom", "Germany", "India", "Canada"), 1.0, is_numeric=True),
    "flights": TableSource(("UA", "AA", "WN", "VX", "FL", "F9"), 0.6),
}
"""They were named before the first run, and the bound on sums was designed without them."""

EXPORTS = dict.fromkeys(("chemistry", "poverty", "happiness", "searches", "earnings"), TableSource((), 1.0))
"""Whole tables with two classes, named before the first run. The comparison of sites was designed without them."""

EMBEDDINGS = {"banking77": "minilm", "fashion": "resnet18"}
"""The encoder of each file that `benchmarks.private_heads --save` writes."""

HEAD_SITES, HEAD_ALPHA = 5, 1.0


@dataclass(frozen=True, slots=True)
class Consortium:
    """The sites of a task, largest first, and the test rows of all. Embeddings have an encoder and no schema."""

    sites: tuple[Shard, ...]
    test: LabelledData
    schema: Schema | None = None
    encoder: str = ""


def source_path(folder: Path, data: str) -> Path:
    return folder / ("exports" if data in EXPORTS else "faults") / f"{data}.{'npz' if data in EMBEDDINGS else 'csv'}"


def draw(folder: Path, data: str, seed: int) -> Consortium:
    """The seed chooses each site's rows."""
    if data in EMBEDDINGS:
        whole = _embeddings(source_path(folder, data))
        parts = dirichlet(whole, HEAD_ALPHA, Spread(clients=HEAD_SITES, seed=seed))
        shards = [Shard(whole.train.take(part.train), whole.test.take(part.test)) for part in parts]
        return Consortium(_largest_first(shards), whole.test, encoder=EMBEDDINGS[data])
    source = (TABLES | EXPORTS)[data]
    schema, sites = _table(source_path(folder, data), source)
    generator = np.random.default_rng(seed)
    shards = tabular_data.split([sampled(site, source.share, generator) for site in sites], seed)
    shards = [replace(shard, schema=schema.to_bytes()) for shard in shards]
    return Consortium(_largest_first(shards), concatenated([shard.test for shard in shards]), schema)


def sampled(data: LabelledData, share: float, generator: np.random.Generator) -> LabelledData:
    """All rows of this share of the persons, and of at least one."""
    persons = np.arange(len(data)) if data.units is None else np.unique(data.units, return_inverse=True)[1]
    count = persons.max() + 1
    return data.take(np.flatnonzero(generator.permutation(count)[persons] < max(1, round(share * count))))


def reversed_outcome(data: LabelledData, schema: Schema | None) -> LabelledData:
    """The classes in the opposite order, or a numeric target mirrored at the schema's centre."""
    if data.targets is None:
        data = replace(data, labels=data.classes - 1 - data.labels)
    else:
        assert schema is not None, "only tables have numeric targets"
        data = replace(data, targets=(2 * schema.numeric_target.centre - data.targets).astype(np.float32))
    if data.exact is None:
        return data
    exact = data.exact.copy()
    exact[:, -2] = data.labels if data.targets is None else data.targets
    return replace(data, exact=exact)


def points(consortium: Consortium, outputs: Array) -> float:
    """Accuracy for embeddings, and else R² or the classes' mean AUC, times 100.

    R² counts as at least 0: it has no lower bound, so one ruined model would decide every mean.
    """
    test = consortium.test
    if consortium.encoder:
        return 100 * float(np.mean(outputs.argmax(axis=1) == test.labels))
    if test.targets is not None:
        return 100 * max(0.0, 1 - float(np.mean((outputs[:, 0] - test.targets) ** 2) / test.targets.var()))
    scores = outputs - outputs[:, ::-1] if test.classes == 2 else softmax(outputs, axis=1)
    return 100 * float(np.mean([_auc(scores[:, label], test.labels == label) for label in range(test.classes)]))


def _auc(scores: Array, is_event: np.ndarray) -> float:
    events = is_event.sum()
    return float((rankdata(scores)[is_event].mean() - (events + 1) / 2) / (len(scores) - events))


def _largest_first(shards: Sequence[Shard]) -> tuple[Shard, ...]:
    return tuple(sorted(shards, key=lambda shard: -len(shard.train)))


@cache
def _table(path: Path, source: TableSource) -> tuple[Schema, list[LabelledData]]:
    """The schema that the first site drafts, and each site's encoded rows."""
    table = read_table(path, Reading())
    if source.has_persons:
        persons = np.unique(table.column("person").numbers, return_inverse=True)[1]
        table = replace(table, units=persons.astype(np.uint64))
    parts = parted(table, "site")
    names = source.sites or sorted(parts)
    options = DraftOptions(regression=source.is_numeric, exclude=("person",) * source.has_persons)
    schema = drafted(parts[names[0]], "outcome", (), options=options).schema
    return schema, [encoded(parts[name], schema) for name in names]


@cache
def _embeddings(path: Path) -> Shard:
    with np.load(path) as arrays:
        classes = numbered_classes(int(arrays["y_train"].max()) + 1)
        return Shard(*(LabelledData(arrays[f"x_{part}"], arrays[f"y_{part}"], classes) for part in ("train", "test")))
