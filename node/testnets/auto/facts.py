"""Inspects a trial's data for `choose_model`, before the task exists."""

import logging
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from dataclasses import replace
from itertools import islice
from statistics import median_high
from typing import Any

from bflnode.fl.data.samples import DatasetError
from bflnode.fl.images.listing import list_images
from bflnode.fl.images.reader import ImageReader
from bflnode.fl.models.forest import TREES
from bflnode.fl.support.progress import Progress
from bflnode.fl.tables.draft.categories import MAX_LEVELS
from bflnode.fl.tables.draft.draft_options import DraftOptions
from bflnode.fl.tables.draft.drafting import MAX_CLASSES, drafted
from bflnode.fl.tables.draft.mapped_values import with_mapped_names, with_mapped_values
from bflnode.fl.tables.draft.semantics import is_free_text
from bflnode.fl.tables.loading import TableOptions, draft_as_mapped, read_site
from bflnode.fl.tables.schemas.persons import is_personal
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tables.schemas.translation import NOTHING, distinct
from bflnode.fl.tables.sites import common_schema
from bflnode.fl.tables.values.table import Column, Table
from bflnode.fl.tables.views.roles import with_indicators
from bflnode.node.ingest.datasets import IMAGES, TABLE
from bflnode.node.membership.founding.sites import Site, SiteNetworkOptions, draft_options, model_settings
from bflnode.node.tasks.roles import with_task_schema
from bflnode.node.testnets.task import flag_spelling

from .choice import DataFacts

SAMPLED_IMAGES = 9
"""Images of each dataset that are decoded to find the typical size."""

MIN_TEXT_SHARE = 0.1
"""A text column needs a value in this proportion of the rows with an outcome, since an encoder skips the others."""


def read_facts(datasets: Sequence[Site], sites: int, wish: SiteNetworkOptions, progress: Progress) -> DataFacts:
    """The facts about one dataset for all sites, or one for each.

    `wish.settings` must include the sites' network file and any schema file.

    Raises:
        HomeError, DatasetError: the data cannot be read, or no model can learn from it.
    """
    kinds = {dataset.kind for dataset in datasets}
    with _without_warnings():
        if kinds == {TABLE}:
            return _table_facts(datasets, sites, wish, progress)
        if kinds == {IMAGES}:
            sides = [side for dataset in datasets for side in _image_sides(dataset, wish)]
            return DataFacts(sites=sites, image_side=median_high(sides or [0]))
    return DataFacts(sites=sites)


@contextmanager
def _without_warnings() -> Iterator[None]:
    """The trial reads the data again, and then gives the warnings that apply to the chosen model."""
    logger = logging.getLogger("bflnode.fl")
    level = logger.level
    logger.setLevel(logging.ERROR)
    try:
        yield
    finally:
        logger.setLevel(level)


def _image_sides(dataset: Site, wish: SiteNetworkOptions) -> list[int]:
    listing = list_images(dataset.path, None, dataset.source_with(wish).labels)
    spread = listing.entries[:: max(1, len(listing.entries) // SAMPLED_IMAGES)]
    with closing(ImageReader(replace(listing, entries=spread), None).images()) as images:
        return [max(one.pixels.shape[1:]) for one in islice(images, SAMPLED_IMAGES) if one.pixels is not None]


def _table_facts(datasets: Sequence[Site], sites: int, wish: SiteNetworkOptions, progress: Progress) -> DataFacts:
    settings = model_settings({**wish.settings, "architecture": TREES, "encoder": "", "text": "", "target": ""})
    reading = TableOptions(unit=wish.unit, schema=settings.columns)
    if settings.columns is not None:
        stated = _task_schema(settings.columns, wish)
        rows = _rows_with_outcome(_mapped_tables(datasets, reading, progress), stated.target if stated else wish.target)
        return DataFacts(sites=sites, rows=rows, schema=stated)
    draft = draft_options(wish, settings)
    reading, tables = replace(reading, target=wish.target, draft=draft), list[Table]()
    try:
        if datasets[1:]:
            tables = list(_mapped_tables(datasets, reading, progress))
            schema = common_schema(tables, wish.target, wish.cuts, options=draft)
        else:
            table, found, draft = draft_as_mapped(datasets[0].path, reading, wish.cuts, progress=progress)
            tables, schema = [table], found.schema
            wish = replace(wish, target=schema.target)
    except DatasetError as error:
        tables = tables or [read_site(dataset.path, reading, progress).table for dataset in datasets]
        texts = _sole_texts(max(tables, key=lambda table: table.rows), wish, draft, error)
        return DataFacts(sites=sites, rows=_rows_with_outcome(tables, wish.target), text_columns=texts)
    texts = _text_columns(max(tables, key=lambda table: table.rows), wish.target, draft)
    used = {column.name for column in schema.columns}
    return DataFacts(
        sites=sites,
        rows=_rows_with_outcome(tables, wish.target),
        schema=with_indicators(schema),
        text_columns=tuple(name for name in texts if name not in used),
    )


def _mapped_tables(datasets: Sequence[Site], reading: TableOptions, progress: Progress) -> Iterator[Table]:
    for dataset in datasets:
        read = read_site(dataset.path, reading, progress)
        yield with_mapped_values(with_mapped_names(read.table, read.answers), read.answers.value)


def _rows_with_outcome(tables: Iterable[Table], target: str) -> int:
    """All rows count where the outcome is not a column of the file, as when a column mapping computes it."""
    return sum(_filled_rows(table.column(target)) if table.has(target) else table.rows for table in tables)


def _filled_rows(column: Column) -> int:
    return int((distinct(column)[1] != NOTHING).sum())


def _task_schema(stated: Schema, wish: SiteNetworkOptions) -> Schema | None:
    """A data dictionary gets its target from the options."""
    if not stated.is_dictionary:
        return stated
    roles: Mapping[str, Any] = {"outcome": wish.target, "event": wish.drafting.get("event")}
    settings = model_settings({**wish.settings, **{key: value for key, value in roles.items() if value}})
    return with_task_schema(settings, flag_spelling).columns


def _text_columns(table: Table, target: str, draft: DraftOptions) -> tuple[str, ...]:
    draft, lengths = draft.resolve(table, target), dict[str, int]()
    unused = {table.column(target).name, table.unit, *draft.exclude, *draft.categorical, *draft.numeric}
    fewest = MIN_TEXT_SHARE * _rows_with_outcome([table], target)
    for column in map(table.column, draft.columns) if draft.columns else table.columns:
        if (
            column.numbers is None
            and not column.is_date
            and column.name not in unused
            and _filled_rows(column) >= fewest
        ):
            texts = distinct(column)[0]
            if len(texts) > MAX_LEVELS and is_free_text(texts) and not is_personal(column):
                lengths[column.name] = sum(map(len, texts))
    return tuple(sorted(lengths, key=lambda name: -lengths[name]))


def _sole_texts(table: Table, wish: SiteNetworkOptions, draft: DraftOptions, failure: DatasetError) -> tuple[str, ...]:
    """The text columns of a table whose draft has failed. Raises `DatasetError` unless an encoder is the remedy."""
    if not (table.has(wish.target) and (texts := _text_columns(table, wish.target, draft))):
        raise failure
    outcome = table.column(wish.target)
    is_numeric = outcome.numbers is not None and len(distinct(outcome)[0]) > MAX_CLASSES
    if wish.cuts or draft.regression or (is_numeric and draft.regression is None):
        raise DatasetError(
            f"{failure}. A text encoder predicts only classes: if the values of {outcome.name!r} are classes, give "
            "--classification without --cut"
        )
    if not wish.settings.get("encoder") and _has_other_inputs(table, draft, (outcome.name, *texts)):
        raise DatasetError(f"{failure}. To learn from the free text alone, add --text {texts[0]!r}")
    return texts


def _has_other_inputs(table: Table, draft: DraftOptions, known: tuple[str, ...]) -> bool:
    if draft.columns:
        return any(table.column(name).name not in known for name in draft.columns)
    try:
        drafted(table, "", options=DraftOptions(exclude=(*draft.exclude, *known)))
    except DatasetError:
        return False
    return True
