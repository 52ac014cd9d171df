"""The public tables of `tabular_defaults`, divided into sites and encoded with a schema that one site drafts."""

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path

import numpy as np

from bflnode.fl.data.samples import LabelledData, Shard, split_by_class
from bflnode.fl.tables.draft.draft_options import DraftOptions
from bflnode.fl.tables.draft.drafting import drafted
from bflnode.fl.tables.encoding import encoded
from bflnode.fl.tables.readers.reading import read_table
from bflnode.fl.tables.schemas.columns import TargetClass
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tables.sites import parted
from bflnode.fl.tables.values.table import Reading, Table

TEST_SHARE, RANDOM_SITES, FIRST_VISITS = 1 / 3, 4, 40_000


@dataclass(frozen=True, slots=True)
class Source:
    """A table. Sites are the files, or the values of `site`; otherwise units are dealt at random."""

    files: str
    target: str
    site: str = ""
    exclude: tuple[str, ...] = ()
    min_rows: int = 0
    cuts: tuple[float, ...] = ()
    is_numeric: bool = False
    classes: tuple[TargetClass, ...] = ()
    where: tuple[str, str] | None = None
    unit: str = ""
    first_visits: bool = False
    reading: Reading = field(default_factory=Reading)


_HEART_COLUMNS = "age sex pain pressure cholesterol sugar ecg pulse angina depression slope vessels thal diagnosis"
_HEART = Source(
    "heart/processed.*.data",
    "diagnosis",
    reading=Reading(names=tuple(_HEART_COLUMNS.split()), missing={"cholesterol": ("0", "?")}),
)
_DIABETES = Source(
    "tables/diabetes-130.csv.gz",
    "readmitted",
    exclude=("encounter_id", "patient_nbr"),
    classes=(TargetClass(name="no", values=("NO", ">30")), TargetClass(name="yes", values=("<30",))),
    unit="patient_nbr",
)

TUNED = {
    "heart": replace(_HEART, cuts=(1,)),
    "stroke-hospitals": Source(
        "stroke/ist.csv", "poor_outcome", "hospital", ("country", "days", "died"), 100, where=("country", "UK")
    ),
    "stroke-countries": Source("stroke/ist.csv", "poor_outcome", "country", ("hospital", "days", "died"), 200),
    "german-credit": Source("tables/german-credit.csv.gz", "creditability"),
    "adult": Source("tables/adult.csv.gz", "income"),
    "lending-club": Source("tables/lending-club.csv.gz", "Class"),
    "diabetes-130": replace(_DIABETES, first_visits=True),
}
"""The tables on which the defaults were chosen."""

UNTUNED = {
    "breast": Source("breast/brca.csv", "died", "region", ("days", "fold")),
    "lung": Source("lung/lung.csv", "died", "inst", ("days",), 12),
    "pancreatitis": Source("pancreatitis/ercp.csv", "outcome", "site", min_rows=20),
    "schools-pass": Source("schools/student-por.csv", "G3", "school", ("G1", "G2"), cuts=(10,)),
    "housing-2-classes": Source("housing/housing.csv", "value", "area", cuts=(200_000,)),
    "housing-4-classes": Source("housing/housing.csv", "value", "area", cuts=(120_000, 180_000, 260_000)),
    "heart-5-classes": _HEART,
    "penguins-3-classes": Source("penguins/penguins.csv", "species", exclude=("island", "year")),
    "housing-value": Source("housing/housing.csv", "value", "area", is_numeric=True),
    "schools-grade": Source("schools/student-por.csv", "G3", "school", ("G1", "G2"), is_numeric=True),
}

SOURCES = TUNED | UNTUNED | {"diabetes-130-persons": _DIABETES}


def load(folder: Path, source: Source, *, exact: bool = False) -> tuple[Schema, list[LabelledData]]:
    """The schema that the largest site drafts, and each site's encoded rows; with `exact`, also their values."""
    tables = [read_table(path, source.reading) for path in sorted(folder.glob(source.files))]
    if len(tables) == 1:
        tables = _sites(tables[0], source)
    options = DraftOptions(regression=source.is_numeric, exclude=source.exclude)
    schema = drafted(max(tables, key=lambda table: table.rows), source.target, source.cuts, options=options).schema
    schema = replace(schema, classes=source.classes or schema.classes)
    sites = (encoded(table, schema) for table in tables)
    return schema, [site if exact else replace(site, exact=None) for site in sites]


def _sites(table: Table, source: Source) -> list[Table]:
    if source.where:
        table = table.rows_where(table.column(source.where[0]).texts == source.where[1])
    if source.site:
        return [site for site in parted(table, source.site).values() if site.rows >= source.min_rows]
    units = np.arange(table.rows)
    if source.unit:
        _, first, persons = np.unique(table.column(source.unit).numbers, return_index=True, return_inverse=True)
        if source.first_visits:
            table = table.rows_where(np.isin(units, np.sort(first)[:FIRST_VISITS]))
            units = np.arange(table.rows)
        else:
            table, units = replace(table, units=persons.astype(np.uint64)), persons
    dealt = np.random.default_rng(0).permutation(units.max() + 1)[units] % RANDOM_SITES
    return [table.rows_where(dealt == site) for site in range(RANDOM_SITES)]


def split(sites: Sequence[LabelledData], seed: int) -> list[Shard]:
    """A third of each site for testing: of each class, or of the persons."""
    shards, generator = [], np.random.default_rng(seed)
    for data in sites:
        if data.units is None:
            parts = split_by_class(data.labels, TEST_SHARE, generator)
        else:
            is_test = generator.random(int(data.units.max()) + 1)[data.units] < TEST_SHARE
            parts = np.flatnonzero(~is_test), np.flatnonzero(is_test)
        shards.append(Shard(*map(data.take, parts)))
    return shards
