"""Sites whose data are all in one place, for trials and experiments: which there are, and what they would agree on.

    SITES/cleveland.csv, SITES/budapest.csv …    a file or folder for each site, which gives it its name
    SITES/cleveland.toml …                       answers about a table (see `fl.tables.schemas.mapping`)
    SITES/network.toml, SITES/schema.toml        what they agree on, where somebody has written it

Or one table with a column that names the site.
"""

import logging
import re
import shutil
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from itertools import filterfalse, islice
from pathlib import Path
from shlex import join as join_words
from typing import Any
from unicodedata import normalize

import tomli_w

from bflnode.fl.data.class_names import number_of
from bflnode.fl.data.samples import DatasetError, Shard, printable
from bflnode.fl.formulas.analysis_registry import analyses_with
from bflnode.fl.images.labels import NO_LABELS, LabelOptions
from bflnode.fl.loaders.datasets import load
from bflnode.fl.loaders.options import LoadOptions, split_off_tests
from bflnode.fl.models.forest import DEFAULT_DEPTH
from bflnode.fl.support.progress import Progress
from bflnode.fl.tables.checks.checking import checked
from bflnode.fl.tables.checks.questions import log_questions
from bflnode.fl.tables.draft.draft_options import DraftOptions
from bflnode.fl.tables.draft.mapped_values import with_mapped_names, with_mapped_values
from bflnode.fl.tables.encoding import encoded
from bflnode.fl.tables.loading import SiteTable, TableOptions, read_site
from bflnode.fl.tables.readers.formats import is_documentation, is_table, table_name
from bflnode.fl.tables.schemas.columns import text_of
from bflnode.fl.tables.schemas.findings import CodeFinding, Finding, UnitFinding
from bflnode.fl.tables.schemas.mapping import mapping_beside
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tables.schemas.schema_text import PLACES, schema_beside, schema_file_beside
from bflnode.fl.tables.sites import common_schema, other_values, parted, with_pooled_scales
from bflnode.fl.tables.values.table import Table, name_key
from bflnode.fl.tables.views.derivation import listed
from bflnode.fl.tables.views.roles import with_indicators
from bflnode.node.config.toml_file import parse_table, parse_toml, read_bytes
from bflnode.node.ingest.datasets import FOLDER, IMAGES, TABLE, kind_of, shown
from bflnode.node.ingest.source import DataSource
from bflnode.node.models.next_step import tree_depth
from bflnode.node.tasks.builder import Spelling, toml_spelling
from bflnode.node.tasks.conflicts import check_model_settings
from bflnode.node.tasks.evaluation import with_model_description
from bflnode.node.tasks.image_size import log_drafted_size
from bflnode.node.tasks.initial_model import default_model, initial_image_inputs, initial_network
from bflnode.node.tasks.inputs import drafted_intensity, load_options, log_drafted_classes, open_dataset
from bflnode.node.tasks.publish import complete_architecture, fixed_input_shape, with_absolute_paths
from bflnode.node.tasks.schema_file import with_inline_schema
from bflnode.node.tasks.task_file import (
    DEFAULTS,
    TaskSettings,
    flatten,
    merge_settings,
    parse_settings,
    require_valid_values,
)

from .introducing import founders_data, learnt_first
from .network_file import MAX_NAME, NetworkFile, fitting_model, provisional_task

_log = logging.getLogger(__name__)

NETWORK_FILE = "network.toml"

NO_SITES = (".toml", ".md", ".safetensors")
"""Ends of files that say something about sites, or are a model to start from."""

TAKEN_FOLDERS = ("run", "spare", "blobs")
"""What a testnet's folder has beside its homes."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SiteNetworkOptions:
    """The user's options for founding a network from sites whose data is all on this machine.

    Attributes:
        target: the column to predict, for tables without a schema.
        cuts: the thresholds that divide the target into classes.
        settings: settings for the network file.
        unit: the column that identifies the person.
        drafting: fields of `DraftOptions`, for a schema that is drafted from the tables.
        labels: the labels table of images and its column of file names, if the reader cannot find them.
    """

    target: str = ""
    cuts: Sequence[float] = ()
    settings: Mapping[str, Any] = field(default_factory=dict)
    unit: str = ""
    drafting: Mapping[str, Any] = field(default_factory=dict)
    labels: LabelOptions = NO_LABELS


@dataclass(frozen=True, slots=True)
class Site:
    """A site's data.

    Attributes:
        name: of its node.
        kind: of data.
        path: where they are.
        read: what was read of them to find out what fits all sites.
        unread: the documentation files in a folder that stands for its only table.
        label_mismatch: how the site's classes differ from the other sites', and how to map them; or empty.
    """

    name: str
    kind: str
    path: Path
    read: Shard | None = None
    unread: tuple[str, ...] = ()
    label_mismatch: str = ""

    @property
    def source(self) -> DataSource:
        """For the site's founder."""
        return DataSource(data=(self.kind, self.path), read=self.read)

    def source_with(self, wish: SiteNetworkOptions) -> DataSource:
        """The source with the named columns, which for images are those of their labels table."""
        if self.kind == IMAGES:
            return replace(self.source, labels=replace(wish.labels, target=wish.target, unit=wish.unit))
        return replace(self.source, table=TableOptions(unit=wish.unit))


def sites_in(folder: Path) -> tuple[Site, ...]:
    """The sites in a folder, by name.

    Raises:
        DatasetError: there are fewer than two, or two of one name.
    """
    return tuple(map(_with_lone_table, _listed_sites(folder)))


def _with_lone_table(site: Site) -> Site:
    """A folder with one table and no other data stands for that table."""
    if site.kind == IMAGES:
        with suppress(OSError):  # an archive, or a folder whose reader reports the error
            entries = [path for path in site.path.iterdir() if not _is_remark(path)]
            files = list(islice(filterfalse(is_documentation, entries), 2))
            if len(files) == 1 and files[0].is_file() and is_table(files[0]):
                return Site(
                    site.name, TABLE, files[0], unread=tuple(sorted(one.name for one in entries if one not in files))
                )
    return site


def _listed_sites(folder: Path) -> tuple[Site, ...]:
    try:
        entries = sorted(path for path in folder.iterdir() if not (_is_remark(path) or _is_readme(path)))
    except OSError as error:
        raise DatasetError(f"{folder}: {error.strerror}: give a folder with a file or folder for each site") from error
    sites = tuple(Site(plain_name(path), kind_of(path), path) for path in entries)
    if len(sites) < 2:
        raise DatasetError(f"{folder} has {len(sites)} sites: put a file or folder for each into it, two at least")
    name, count = Counter(site.name.lower() for site in sites).most_common(1)[0]
    if count > 1:
        raise DatasetError(f"{folder} has {count} sites that are called {name}: rename their files")
    return sites


def recipe_sites(folder: Path, scratch: Path) -> tuple[Site, ...]:
    """The sites in a folder as a recipe gets them: each a classification .npz, or a folder that bflnode does not read.

    Any other file is copied to `scratch/SITE/data.SUFFIX`. The .npz files of all sites are treated alike.
    """
    sites = _listed_sites(folder)
    if all(site.kind == "npz" for site in sites):
        with suppress(DatasetError):
            return tuple(replace(site, read=load(site.kind, site.path)) for site in sites)
    return tuple(Site(site.name, FOLDER, _as_folder(site.path, scratch / site.name)) for site in sites)


def _as_folder(path: Path, place: Path) -> Path:
    if path.is_dir():
        return path
    name = "data" + path.name.removeprefix(table_name(path))
    place.mkdir(mode=0o700, parents=True, exist_ok=True)
    shutil.copyfile(path, place / name)
    _log.warning("%s: the recipe gets a folder with a copy of this file, named %s", path, name)
    return place


def stated_settings(folder: Path, wish: SiteNetworkOptions) -> dict[str, Any]:
    """The settings in the sites' network file and in the wish, before any data is read; raises `HomeError`."""
    file = folder / NETWORK_FILE
    stated = parse_table(read_bytes(file, "network"), file) if file.is_file() or file.is_symlink() else {}
    stated = with_inline_schema(stated, folder)
    require_valid_values(NetworkFile, stated, file, overridden=flatten(wish.settings))
    stated = with_model_description(merge_settings(with_absolute_paths(stated, folder), wish.settings))
    return stated | ({"target": wish.target} if wish.target and stated.get("text") else {})


def model_settings(stated: Mapping[str, Any], spell: Spelling = toml_spelling) -> TaskSettings:
    """The task settings among those, checked before the slow reading of data; raises `HomeError`."""
    network_keys = NetworkFile.model_fields.keys() - TaskSettings.model_fields.keys()
    task = {key: value for key, value in stated.items() if key not in network_keys}
    undecided = {} if "schema" in task else {"architecture": ""}
    settings = parse_settings({"name": DEFAULTS.name, "reward": DEFAULTS.reward, **undecided, **task})
    has_dictionary = settings.columns is not None and settings.columns.is_dictionary
    check_model_settings(settings.model_copy(update={"target": ""}) if has_dictionary else settings, spell)
    return settings


def agreed_by(
    folder: Path, sites: Sequence[Site], wish: SiteNetworkOptions, progress: Progress, *, keeps_hints: bool = False
) -> tuple[Mapping[str, Any], tuple[Site, ...]]:
    """What the network's file says: what somebody has written, or else what fits the data of all sites.

    With `keeps_hints`, a drafted schema has the largest site's hints, which stop a site as in a real network.

    Returns:
        That, and the sites with what was read of them.

    Raises:
        HomeError, DatasetError: they can't learn together; it says why.
    """
    file, agreed = folder / NETWORK_FILE, stated_settings(folder, wish)
    settings = model_settings(agreed)
    tables = [site for site in sites if site.kind == TABLE]
    for site in tables if settings.defines_inputs else ():  # a recipe gets the whole folder
        if site.unread:
            _log.warning("%s is the table of %s; not read: %s", site.path, site.name, printable(listed(site.unread)))
    is_open = settings.defines_inputs and "schema" not in agreed
    has_shape = "/" in settings.architecture or settings.encoder
    needs_schema = is_open and bool(tables) and not settings.encoder
    schema = schema_beside(file) if needs_schema else None
    stated = schema or settings.columns
    if stated is not None and stated.is_dictionary:
        if wish.cuts:
            raise DatasetError("--cut needs a drafted schema: leave it out, or write a schema with classes")
        roles = {key: value for key, value in wish.drafting.items() if key in ("event", "time")}
        agreed |= roles | ({"outcome": wish.target} if wish.target else {})
        wish = replace(
            wish, target="", drafting={key: wish.drafting[key] for key in wish.drafting.keys() - roles.keys()}
        )
    if wish.drafting and (schema or not needs_schema):
        raise DatasetError(
            f"{_drafting_flags(wish)} is for tables without a schema: leave it out, and edit the schema if there is one"
        )
    if (schema or "schema" in agreed) and tables:
        _warn_of_unused_target(wish, schema.target if schema else Schema.from_document(agreed["schema"]).target)
    if needs_schema:
        if schema is None:
            read = {site.name: read_site(site.path, site.source_with(wish).table, progress) for site in tables}
            schema = _common_schema(file, read, wish, draft_options(wish, settings), keeps_hints=keeps_hints)
            notes = _label_mismatches(read, schema)
            sites = [replace(site, label_mismatch=notes.get(site.name, "")) for site in sites]
            schema = with_indicators(schema) if settings.grows_trees else schema
            agreed.pop("columns", None)  # the schema has no others
        agreed["schema"] = schema.to_document()
    elif is_open and not (has_shape and "classes" in agreed):
        start = initial_image_inputs(settings, folder) if all(site.kind == IMAGES for site in sites) else None
        name, shape = settings.architecture, fixed_input_shape(settings.architecture)
        if start is not None:
            name, shape = name or start.network.name, shape or (None if settings.encoder else start.network.input_shape)
            if start.intensity and not settings.intensity:
                agreed["intensity"] = start.intensity
                settings = settings.model_copy(update={"intensity": start.intensity})
        options = replace(load_options(settings, folder), class_names=None, input_shape=shape, progress=progress)
        shards = _read_sites(sites, wish, options)
        if start is not None:  # a model that was trained without a range goes on without one
            shards = [replace(shard, suggested_intensity=None) for shard in shards]
        sites = [replace(site, read=shard) for site, shard in zip(sites, shards, strict=True)]
        model, classes = fitting_model(shards)
        initial = initial_network(settings.initial, folder)
        model = default_model(model, initial=initial, is_private=bool(settings.epsilon))
        _tell_of_lone_classes(sites, shards, classes)
        if "classes" not in agreed:
            log_drafted_classes(shards, classes)
        agreed = {"classes": classes, **agreed, "architecture": complete_architecture(name, model)}
        if shape is None and not settings.encoder and all(site.kind == IMAGES for site in sites):
            log_drafted_size(shards, agreed["architecture"])
    founders = [site.name for site in sites]
    return {"name": plain_name(folder.absolute()), "founders": founders, **agreed}, tuple(sites)


def draft_options(wish: SiteNetworkOptions, settings: TaskSettings) -> DraftOptions:
    """How to draft a schema for a task with these settings; raises `DatasetError`."""
    kind = settings.analysis_kind
    if kind is not None and kind.follow_up == "required" and "time" not in wish.drafting:
        raise DatasetError(
            f"{kind.label} needs the follow-up time: name its column in --time, and the event in --outcome"
        )
    if (kind is None or not kind.has_curves) and "time" in wish.drafting:
        analyses = " or ".join(sorted(analyses_with("report_times")))
        raise DatasetError(f"--time is for survival analysis: give --analysis {analyses}, or leave it out")
    is_numeric = {"numeric": True, "classes": False, "counts": "event" not in wish.drafting}
    depth = settings.depth or DEFAULT_DEPTH
    options = DraftOptions(
        regression=None if kind is None else is_numeric.get(kind.target),
        columns=settings.selected_columns,
        for_analysis=kind is not None,
        is_descriptive=kind is not None and kind.reports_levels,
        for_trees=settings.grows_trees,
        fits=(lambda schema: tree_depth(with_indicators(schema), depth) == depth) if settings.grows_trees else None,
    )
    return replace(options, **wish.drafting)


def _drafting_flags(wish: SiteNetworkOptions) -> str:
    return ", ".join("--classification" if value is False else f"--{key}" for key, value in wish.drafting.items())


def _warn_of_unused_target(wish: SiteNetworkOptions, target: str) -> None:
    if wish.cuts or name_key(wish.target or target) != name_key(target):
        _log.warning("--outcome and --cut have no effect: the schema defines the target %s", printable(target))


def _read_sites(sites: Sequence[Site], wish: SiteNetworkOptions, options: LoadOptions) -> list[Shard]:
    """Each site's data in its own classes. A mistake at the last site is reported before the first is encoded."""
    options = replace(options, table=replace(options.table, unit=wish.unit))
    opened = [
        open_dataset(site.kind, site.path, replace(options, labels=site.source_with(wish).labels)) for site in sites
    ]
    return [encode(records) for records, encode in opened]


def _tell_of_lone_classes(sites: Sequence[Site], shards: Sequence[Shard], classes: Sequence[str]) -> None:
    """Name the classes that one site alone has: Katze there may be cat elsewhere, and only people know."""
    own = [{number_of(name, classes): name for name in shard.train.class_names} for shard in shards]
    owners = Counter(label for labels in own for label in labels)
    lone = [
        f"{site.name}: {shown(tuple(printable(name) for label, name in labels.items() if owners[label] == 1))}"
        for site, labels in zip(sites, own, strict=True)
        if any(owners[label] == 1 for label in labels)
    ]
    if lone and len(sites) > 1:
        text = "%d classes, some of which occur at only one site (%s): if two mean the same, give them one name"
        _log.warning(text, len(classes), "; ".join(lone))


def data_of_all(place: Path, column: str, wish: SiteNetworkOptions, progress: Progress) -> Mapping[str, Shard]:
    """Everybody's data, by site, encoded as by their nodes, with the seeded split that makes experiments repeatable.

    Args:
        place: a folder of sites, or one table.
        column: the one that names the site in that table.
        wish: what is learnt.
        progress: of reading.

    Raises:
        HomeError, DatasetError: they can't learn together; it says why.
    """
    if place.is_dir():
        if column:
            _log.warning("%s is a folder, so each entry is one site: the site column does not split them", place)
        agreed, sites = agreed_by(place, sites_in(place), wish, progress, keeps_hints=True)
        agreed = {**agreed, **drafted_intensity(site.read for site in sites if site.read is not None)}
        network = parse_toml(NetworkFile, tomli_w.dumps(agreed).encode(), place / NETWORK_FILE)
        learnt = learnt_first(provisional_task(network, place))
        _refuse_dictionary(network.columns, place)
        read = {site.name: founders_data(network, learnt, site.source_with(wish), progress) for site in sites}
        return {name: shard for name, (shard, _) in read.items() if shard is not None}
    if not column:
        raise DatasetError(
            f"{place}: name the column with the site in data.site, or give a folder with a file for each"
        )
    given = given_schema(place, wish)
    whole = read_site(place, TableOptions(schema=given, finds_unit=False), progress)  # `client_id` may be the site
    # Parsed columns refer to the file's columns, so each part keeps all of them once there is a schema.
    parts = parted(whole.table, column, keep_column=given is not None)
    tables = {name: replace(whole, table=part) for name, part in parts.items()}
    schema = given or _common_schema(place, tables, wish, DraftOptions(**wish.drafting), column)
    log_questions(whole.table, whole.check(schema).findings)
    if given is not None:
        _check_sites(tables, given)
    return {name: _site_shard(name, read, schema, column) for name, read in tables.items()}


def _site_shard(name: str, read: SiteTable, schema: Schema, column: str) -> Shard:
    try:
        return replace(split_off_tests(encoded(read.table, schema, read.answers)), schema=schema.to_bytes())
    except DatasetError as error:
        raise DatasetError(
            f"{read.table.path}: the site {printable(name)!r} has {error}. If that name is mistyped, correct it in "
            f"the column {column}"
        ) from error


def given_schema(table: Path, wish: SiteNetworkOptions) -> Schema | None:
    """The schema for an experiment on one table: from the settings, or else from a file beside the table."""
    given = Schema.from_document(wish.settings["schema"]) if "schema" in wish.settings else schema_beside(table)
    _refuse_dictionary(given, table)
    if given is not None:
        _warn_of_unused_target(wish, given.target)
        if "schema" not in wish.settings:
            _log.warning("%s is read with the schema in %s", table, schema_file_beside(table))
    return given


def _refuse_dictionary(schema: Schema | None, place: Path) -> None:
    if schema is not None and schema.is_dictionary:
        raise DatasetError(
            f"{place}: experiments need a schema with a target, not a data dictionary: draft one with "
            "`bflnode data schema FILE --outcome COLUMN`, or use `bflnode testnet run`"
        )


def _check_sites(tables: Mapping[str, SiteTable], schema: Schema) -> None:
    """Check each site's rows apart, since the others hide its coding. Version 1 only warns: stored runs must repeat."""
    for name, read in tables.items():
        for finding in checked(read.table, schema, read.answers).findings:
            if finding.is_serious:
                text = f"{read.table.path}, site {printable(name)}: {finding.column} {finding.text}"
                if schema.version > 1:
                    raise DatasetError(f"{text} (for a column mapping per site, give a folder with a file for each)")
                _log.warning("%s", text)


def _common_schema(
    place: Path,
    tables: Mapping[str, SiteTable],
    wish: SiteNetworkOptions,
    options: DraftOptions,
    site_column: str = "",
    *,
    keeps_hints: bool = False,
) -> Schema:
    """A schema that fits all tables; who should answer something first is told how."""
    written = place.with_name(PLACES[0])
    if not wish.target:
        raise DatasetError(
            f"name the target, which is the column to predict, or write {written} with `bflnode data schema`"
        )
    mapped = list(map(_mapped, tables.values()))
    schema = common_schema(mapped, wish.target, wish.cuts, options=options, keeps_hints=keeps_hints)
    found = {name: checked(one.table, schema, one.answers).findings for name, one in tables.items()}
    if site_column and (differing := {name: own for name in found if (own := _unit_columns(found[name]))}):
        _log.warning(
            "%s: some sites differ widely from the largest one (%s), so the inputs are standardised by all rows. If "
            "that is another unit, correct those rows",
            place,
            printable(listed([f"{name} in {listed(own)}" for name, own in differing.items()])),
        )
        schema = with_pooled_scales(schema, mapped)
        found = {name: tuple(one for one in own if not isinstance(one, UnitFinding)) for name, own in found.items()}
    for name, read in tables.items():
        findings = found[name]
        finding = next((one for one in findings if one.is_serious), None)
        if finding is not None:
            log_questions(read.table, [one for one in findings if one is not finding])
            if isinstance(finding, CodeFinding):
                advice = (
                    f"If so, write {' and '.join(finding.answers)} in {mapping_beside(read.table.path)}, and "
                    f"otherwise {' and '.join(finding.unchanged)}. Then repeat this command"
                )
            elif site_column:  # one file has one column mapping
                advice = (
                    f"Correct the site's rows, or split the table by {site_column} into a folder with a file for each"
                )
            else:
                largest = max((read.table for read in tables.values()), key=lambda table: table.rows).path
                if options.is_descriptive and len(schema.classes) == 2 and not (options.event or options.time):
                    options = replace(options, event=schema.classes[1].name)  # `data schema` cannot know the analysis
                advice = _mapping_advice(largest, read.table.path, written, wish, options)
            raise DatasetError(f"{name}: {finding.column} {finding.text} {advice}")
    return schema


def _mapped(read: SiteTable) -> Table:
    return with_mapped_values(with_mapped_names(read.table, read.answers), read.answers.value)


def _label_mismatches(tables: Mapping[str, SiteTable], schema: Schema) -> dict[str, str]:
    """A testnet stores these notes, and a withdrawal leaves them. So they quote only values that the schema lists."""
    values = [value for one in schema.classes for value in one.values]
    if len(tables) < 2 or not values:
        return {}
    names, notes = list(tables), other_values(list(map(_mapped, tables.values())), schema.target, values)
    return {names[index]: note for index, note in notes.items()}


def _unit_columns(findings: Sequence[Finding]) -> list[str]:
    """The columns for which a site is refused as having another unit."""
    return [one.column for one in findings if one.is_serious and isinstance(one, UnitFinding)]


def _mapping_advice(largest: Path, misfit: Path, written: Path, wish: SiteNetworkOptions, options: DraftOptions) -> str:
    """The commands that draft the schema with the user's options, and map the site that does not fit."""
    unit = ["--unit", wish.unit] if wish.unit else []
    choices = ["--outcome", wish.target, *(f"--cut={text_of(cut)}" for cut in wish.cuts), *options.arguments(), *unit]
    draft = join_words(["bflnode", "data", "schema", str(largest), *choices, "-o", str(written)])
    check = join_words(["bflnode", "data", "check", str(misfit), "--schema", str(written), *unit])
    again = f". Then repeat this command without {_drafting_flags(wish)}" if wish.drafting else ""
    return f"Write a schema for all sites (`{draft}`), and map its columns (`{check}`){again}"


def _is_remark(path: Path) -> bool:
    return path.name.startswith(".") or path.suffix.lower() in NO_SITES


def _is_readme(path: Path) -> bool:
    return path.stem.lower() == "readme" and is_documentation(path)


def plain_name(path: Path) -> str:
    """A dataset's file name as the name of a node, a task or a folder."""
    plain = normalize("NFKD", table_name(path)).encode("ascii", "ignore").decode()
    name = re.sub(r"[^A-Za-z0-9._-]+", "-", plain).strip("-._")[:MAX_NAME] or "site"
    return f"{name}-site" if name.lower() in TAKEN_FOLDERS else name
