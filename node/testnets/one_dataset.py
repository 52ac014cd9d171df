"""A testnet of one dataset (`--data`): it is read as a founder's data, and each site gets a random part of it."""

import itertools
import logging
import os
import secrets
import shutil
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from tempfile import TemporaryDirectory, mkdtemp
from typing import Any

from bflnode.fl.data import partition
from bflnode.fl.data.samples import DatasetError, Shard, load_shard, naming, save_shard
from bflnode.fl.data.splitting import held_out, split_mark, unit_count
from bflnode.fl.loaders.datasets import load
from bflnode.fl.loaders.options import LoadOptions
from bflnode.fl.support.progress import Progress
from bflnode.fl.tables.checks.mapped_cells import orphaned_cells, rare_cells, stored_anonymous_filters, without_cells
from bflnode.fl.tables.checks.questions import open_questions
from bflnode.fl.tables.draft.outcomes import outcome_candidates
from bflnode.fl.tables.loading import TableOptions, draft_as_mapped, read_site
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tables.schemas.schema_text import schema_beside, schema_file_beside
from bflnode.fl.tables.values.table import name_key
from bflnode.fl.tables.views.roles import with_indicators
from bflnode.node.config.dataset_names import FIRST
from bflnode.node.config.home import Home, HomeError
from bflnode.node.config.testnet_homes import OWN_DATA
from bflnode.node.ingest.datasets import IMAGES, TABLE, kind_and_place
from bflnode.node.ingest.source import DataSource
from bflnode.node.ingest.source_files import record_source_files
from bflnode.node.membership.founding.network_file import TrialFile, read_agreement
from bflnode.node.membership.founding.sites import (
    NETWORK_FILE,
    Site,
    SiteNetworkOptions,
    agreed_by,
    draft_options,
    plain_name,
    stated_settings,
)
from bflnode.node.support.wait_notices import Notify
from bflnode.node.tasks.inputs import drafted_intensity
from bflnode.node.tasks.task_file import DEFAULTS, TaskSettings
from bflnode.storage.durable import is_present

from .folder import SampleCounts, Testnet, TestnetOptions, require_unused, save_testnet
from .holdout.persons import read_with_persons, with_declared_units
from .holdout.validation import hold_out, is_private, needs_hold_out
from .models import refuse_code_on_one_table
from .reachable import awaiting_guest
from .sites import (
    checked_before_reading,
    found_testnet,
    founding_in,
    imports_images,
    named_validators,
    wish_of,
    with_recipe_start,
    write_network_file,
)

_log = logging.getLogger(__name__)

MAX_CANDIDATES = 12
"""Columns that the question for the outcome lists."""

MAX_STEM = 20
"""Characters of the data's name in that of a trial's folder, whose path must fit a socket's address."""


def data_place(source: str) -> tuple[str, Path]:
    """The kind and the path of `TestnetOptions.data`; raises `DatasetError`."""
    kind, path = kind_and_place(source)
    if path is None:
        raise DatasetError(f"data of kind {kind} needs a path: give the file or folder")
    return kind, path


def own_inputs(options: TestnetOptions) -> list[Path]:
    """The user's data and code in a trial, the data first; empty for built-in models on a public dataset."""
    data = [data_place(options.data)[1]] if options.data else []
    dataset = options.dataset_path if options.dataset in OWN_DATA else ""
    others = (options.sites, dataset, options.recipe, options.agreed.get("recipe"))
    return [*data, *(Path(one) for one in others if one)]


@contextmanager
def trial_folder(inputs: Sequence[Path]) -> Iterator[Path]:
    """A new folder that is named after the first input, if there is one. It stays, unless no testnet was made in it.

    It is in the working directory, but never inside an input, where it would become part of the data or the code. If
    that place is read-only or too deep for sockets, it is among the temporary files.
    """
    name = plain_name(inputs[0].resolve() if inputs[0].name in ("", "..") else inputs[0]) if inputs else "data"
    stem = f"{name[:MAX_STEM]}-trial"
    around = [path for path in map(Path.resolve, inputs) if Path.cwd().is_relative_to(path)]
    place = min(around).parent if around else Path()
    for number in itertools.count(1):
        folder = place / (f"{stem}-{number}" if number > 1 else stem)
        if os.path.lexists(folder):
            continue
        try:
            require_unused(folder.absolute())
            folder.mkdir(mode=0o700)
        except FileExistsError:  # another trial was faster
            continue
        except HomeError, OSError:
            folder = Path(mkdtemp(prefix=f"{stem}-"))
        break
    try:
        yield folder
    finally:
        if not is_present(folder / "testnet.json"):
            shutil.rmtree(folder, ignore_errors=True)


def outcome_question(options: TestnetOptions, progress: Progress) -> str:
    """The candidates, if the data is a table whose outcome nothing names; otherwise empty.

    Raises:
        HomeError, DatasetError: the table cannot be read, or cannot serve this testnet.
    """
    kind, path = data_place(options.data)
    if kind != TABLE:
        return ""
    refuse_code_on_one_table(options)
    is_named = options.target or options.agreed.keys() & {"schema", "target", "analyses", "evaluate"}
    if is_named or (not options.encoder and usable_schema_beside(path, wish_of(options))):
        return ""
    table = read_site(path, TableOptions(unit=options.unit), progress).table
    candidates = [f"{name!r} ({values})" for name, values in outcome_candidates(table).items()]
    if len(candidates) > MAX_CANDIDATES:
        candidates[MAX_CANDIDATES:] = [f"and {len(candidates) - MAX_CANDIDATES} more"]
    if not candidates:
        return " ".join([f"No column of {path.name} has numbers or repeated values.", *open_questions(table)])
    return f"Candidates for the outcome in {path.name}: {', '.join(candidates)}"


def make_of_dataset(directory: Path, options: TestnetOptions, progress: Progress, notify: Notify) -> Testnet:
    """Make a testnet whose sites share all samples of `options.data`.

    Raises:
        HomeError, DatasetError: the data cannot be read, or is too small for so many sites.
    """
    kind, path = data_place(options.data)
    _check_options(options, kind)
    if question := outcome_question(options, progress):
        raise DatasetError(f"name the column to predict with --outcome. {question}")
    sites, wish = [Site(f"node{index}", kind, path) for index in range(options.nodes)], wish_of(options)
    names, stated = [site.name for site in sites], stated_settings(directory, wish)
    named = named_validators(options.clients, names, stated)
    settings = checked_before_reading(options, directory, stated, sites)
    with founding_in(directory), TemporaryDirectory(dir=directory) as scratch:
        with _recorded_warnings() as notes:
            unused = frozenset[str]()
            if kind == TABLE and not settings.encoder and "schema" not in stated:
                wish, unused = _with_schema(path, wish, settings, progress)
            drafted, (site,) = agreed_by(directory, sites[:1], wish, progress)
            agreed: dict[str, Any] = {
                **drafted,
                **named,
                "name": stated.get("name", plain_name(path)),
                "founders": names,
            }
            agreed = awaiting_guest(agreed, len(names)) if options.address else agreed
            agreed |= drafted_intensity([] if site.read is None else [site.read])
            if kind != TABLE and settings.defines_inputs and not settings.encoder:
                agreed.setdefault("rounds", DEFAULTS.rounds)  # a founding task has five times as many
            if settings.needs_code_approval:
                if not imports_images(settings, sites):
                    reading = LoadOptions(labels=site.source_with(wish).labels, is_for_new_model=True)
                    site = replace(site, read=load(kind, path, replace(reading, progress=progress)))
                notify("building the recipe's initial model")
                agreed = with_recipe_start(agreed, directory, settings, options, [site] * len(sites))
            write_network_file(directory, agreed, sites, options.rows)
            agreement = read_agreement(directory / NETWORK_FILE, TrialFile)
            whole = read_with_persons(agreement, site, wish, progress, unused=unused)
        key = b""
        if options.address and is_private(agreement):  # guests read each node's outputs
            key, whole, options = secrets.token_bytes(32), with_declared_units(whole), _without_skew(options)
        total = len(whole.train) + len(held_out(whole))
        if needs_hold_out(agreement):
            agreement, (whole,) = hold_out(agreement, [whole])
        held = total - len(whole.train) - len(held_out(whole))
        sources = {name: DataSource(shard=Path(scratch, f"{name}.npz")) for name in names}
        for name, part in zip(names, _parts(whole, path, options, key), strict=True):
            save_shard(Path(scratch, f"{name}.npz"), part)
        testnet = found_testnet(agreement, options, settings, sources, progress=progress, notify=notify)
        record_source_files(testnet.homes, FIRST, [site.source_with(wish)])
        testnet = replace(testnet, samples=_counts(testnet.homes, held, notes))
        save_testnet(testnet)
        return testnet


def _check_options(options: TestnetOptions, kind: str) -> None:
    if kind != IMAGES and (options.labels or options.image_column):
        raise HomeError("--labels and --image-column apply only to images: leave them out")
    if kind != TABLE and options.cuts:
        raise HomeError("--cut applies only to tables: leave it out")
    if kind not in (TABLE, IMAGES) and (options.target or options.unit):
        raise HomeError("arrays have no columns, and their labels are in y: leave out --outcome and --unit")


def _without_skew(options: TestnetOptions) -> TestnetOptions:
    if options.alpha:
        _log.warning(
            "alpha %g is not applied: with guests, a private task needs each person's node to be drawn independently",
            options.alpha,
        )
    return replace(options, alpha=0.0)


class _Recorder(logging.Handler):
    def __init__(self) -> None:
        super().__init__(logging.WARNING)
        self.lines: list[str] = []

    def emit(self, record: logging.LogRecord) -> None:
        if (line := record.getMessage()) not in self.lines and not getattr(record, "is_progress", False):
            self.lines.append(line)
        if not logging.getLogger().handlers and logging.lastResort:  # Python uses it only without any handler
            logging.lastResort.handle(record)


@contextmanager
def _recorded_warnings() -> Iterator[list[str]]:
    """The readers log all that they leave out or doubt. The report repeats it, since progress lines come between."""
    recorder, logger = _Recorder(), logging.getLogger("bflnode")
    logger.addHandler(recorder)
    try:
        yield recorder.lines
    finally:
        logger.removeHandler(recorder)


def usable_schema_beside(path: Path, wish: SiteNetworkOptions) -> Schema | None:
    """The schema in the table's folder, unless the options ask for another."""
    schema = None if wish.cuts or wish.drafting or "columns" in wish.settings else schema_beside(path)
    if schema is None or schema.is_dictionary or name_key(wish.target or schema.target) != name_key(schema.target):
        return None
    return schema


def _with_schema(
    path: Path, wish: SiteNetworkOptions, settings: TaskSettings, progress: Progress
) -> tuple[SiteNetworkOptions, frozenset[str]]:
    """The wish with the schema beside the table, or else with a draft; and the columns that the draft leaves out."""
    unused = frozenset[str]()
    if (schema := usable_schema_beside(path, wish)) is not None:
        _log.warning("%s is read with the schema in %s", path, schema_file_beside(path))
    else:
        options = TableOptions(target=wish.target, unit=wish.unit, draft=draft_options(wish, settings))
        table, draft, _ = draft_as_mapped(path, options, wish.cuts, progress=progress)
        for line in draft.decisions():
            _log.warning("%s: %s", path, line)
        wish = replace(wish, target=draft.schema.target)
        schema = with_indicators(draft.schema) if settings.grows_trees else draft.schema
        used = {schema.target, *(column.name for column in (*schema.columns, *schema.outcome_columns))}
        unused = frozenset(column.name for column in table.columns) - used
    others = {key: value for key, value in wish.settings.items() if key != "columns"}  # the schema has no others
    return replace(wish, cuts=(), drafting={}, settings={**others, "schema": schema.to_document()}), unused


def _parts(whole: Shard, path: Path, options: TestnetOptions, key: bytes) -> Iterator[Shard]:
    """Each site's samples, drawn by `key` if there is one, and otherwise by the seed."""
    spread = partition.Spread(clients=options.nodes, seed=options.agreed.get("seed", options.seed))
    sizes = len(whole.train) // spread.min_train, len(whole.test) // spread.min_test
    most = min(*sizes, unit_count(whole.train), unit_count(whole.test))
    if most < options.nodes:
        advice = f"give -v {most}, or add samples" if most else "add samples"
        raise DatasetError(
            f"{path} has {len(whole.train)} training and {len(whole.test)} test samples, too few for {options.nodes} "
            f"nodes with {spread.min_train} and {spread.min_test} each, of different persons: {advice}"
        )
    with naming(path):
        assignments = (
            partition.by_key(whole, options.nodes, key) if key else partition.by_unit(whole, options.alpha, spread)
        )
    if not all(len(own.train) for own in assignments):
        raise DatasetError(
            f"{path} has too few persons for {options.nodes} nodes, and one node drew no training samples: give a "
            "lower -v, or add persons"
        )
    rare = set(rare_cells(whole, whole.answers))
    for own in assignments:
        test = whole.test.take(own.test) if len(own.test) else whole.train.take(own.train[:1])
        split = split_mark(whole.split, has_test_rows=bool(len(own.test)))
        part = with_declared_units(replace(whole, train=whole.train.take(own.train), test=test, split=split))
        # A withdrawal finds a person's mapped cells only at the site that has their rows.
        absent = rare.intersection(orphaned_cells(whole, part))
        answers = without_cells(whole.answers, absent, stored_anonymous_filters(whole))
        yield replace(part, answers=answers, kept_values=b"")


def _counts(homes: Sequence[Home], held: int, notes: Sequence[str]) -> SampleCounts:
    """Counted in the homes, since a node splits a table again by its own key."""
    shards = ((home.root.name, load_shard(home.shard, exact=False)) for home in homes)
    sites = {name: [len(shard.train), len(held_out(shard))] for name, shard in shards}
    return SampleCounts(sites=sites, spares=[], held_out=held, notes=list(notes))
