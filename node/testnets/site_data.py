"""Reads the datasets of a testnet that starts without a task: one dataset to partition, or one for each site."""

import logging
import os
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, TypeAlias

from bflnode.fl.data import partition
from bflnode.fl.data.class_names import number_of
from bflnode.fl.data.folder_dataset import FolderDataset, folder_dataset
from bflnode.fl.data.samples import EXPLICIT_SPLIT, DatasetError, Shard, relabelled
from bflnode.fl.images.labels import LabelOptions
from bflnode.fl.loaders.arrays import is_pandas
from bflnode.fl.loaders.datasets import load
from bflnode.fl.loaders.memory import MemoryData, in_common_form, load_memory, read_memory, with_common_class_labels
from bflnode.fl.loaders.memory_units import find_frame_unit
from bflnode.fl.loaders.options import FILE_SPLIT_ADVICE, RANDOM_SPLIT, LoadOptions
from bflnode.fl.loaders.own_split import own_split
from bflnode.fl.support.anonymous_file import anonymous_file
from bflnode.fl.tables.loading import TableOptions
from bflnode.fl.tables.schemas.mapping import NO_UNIT
from bflnode.node.ingest.datasets import FOLDER, TABLE, kind_and_place, shown
from bflnode.node.ingest.examples import explicit_source, split_source
from bflnode.node.membership.founding.network_file import MAX_NAME, MOST_FOUNDERS, common_classes
from bflnode.node.membership.founding.sites import TAKEN_FOLDERS

from .homes import MIN_SHARD_TRAIN

Data: TypeAlias = Any
"""A source as `bflnode data add` takes it, a loaded dataset, a DataFrame, or the objects of `read_memory`."""

SiteDatasets: TypeAlias = Mapping[str, Shard | FolderDataset]

_log = logging.getLogger(__name__)


def partition_dataset(
    data: Data, sites: int, alpha: float, seed: int, *, is_chosen: bool = True, unit: str = ""
) -> SiteDatasets:
    """Partition a dataset with Dirichlet label skew, or evenly if `alpha` is 0; raises `DatasetError`.

    Data without classes is partitioned evenly, unless the user has chosen `alpha`. `unit` identifies a person.
    """
    _check_count(sites)
    data = explicit_source(data) if isinstance(data, str) else data
    if isinstance(data, str | os.PathLike) and kind_and_place(os.fspath(data))[0] in (TABLE, FOLDER):
        raise DatasetError(f'{data} cannot be partitioned: give each site its own, as in sites={{"north": ..., ...}}')
    unit = unit or _found_unit([data])
    whole = _read(data, LoadOptions(seed=seed, is_for_new_model=True, labels=LabelOptions(unit=unit)))
    assert isinstance(whole, Shard), "folders were refused"
    _require_unit({"the dataset": whole}, unit)
    has_classes = whole.train.form is None or whole.train.form.has_classes
    if not has_classes and not is_chosen:
        alpha = 0
    elif alpha and not has_classes:
        _log.warning("these targets are not classes, so `alpha` only varies the sizes of the sites")
    spread = partition.Spread(clients=sites, seed=seed, min_train=MIN_SHARD_TRAIN)
    shards = partition.shards_of(whole, partition.by_unit(whole, alpha, spread))
    return {f"node{index}": replace(whole, train=one.train, test=one.test) for index, one in enumerate(shards)}


def read_sites(sources: Mapping[str, Data], table: TableOptions, seed: int) -> SiteDatasets:
    """Each site's dataset, with the classes of all sites and the image size of the first; raises `DatasetError`."""
    _check_count(len(sources))
    if table.schema is not None and any(_two_frames(one) or own_split(one) for one in sources.values()):
        raise DatasetError(
            "each site splits its table by a keyed hash, which differential privacy relies on: give one table per "
            "site, and name the person's column in `unit`"
        )
    # With a dictionary, the unit is a column of the tables only.
    unit = table.unit or _found_unit(sources.values()) if table.schema is None else ""
    options = LoadOptions(seed=seed, table=table, is_for_new_model=True, labels=LabelOptions(unit=unit))
    datasets, labelled = dict[str, Shard | FolderDataset](), dict[str, Shard]()
    for name, source in {**sources, **_read_memory_sites(sources, seed, unit)}.items():
        if not re.fullmatch(rf"[A-Za-z0-9][\w.-]{{0,{MAX_NAME - 1}}}", str(name), re.ASCII) or name in TAKEN_FOLDERS:
            taken = ", ".join(TAKEN_FOLDERS)
            raise DatasetError(f"{name!r} cannot name a site's folder: use letters and digits, and none of {taken}")
        with _naming_site(name):
            datasets[str(name)] = dataset = _read(source, options)
        if isinstance(dataset, Shard) and not dataset.schema:
            if options.input_shape not in (None, dataset.input_shape):
                shapes = f"{dataset.input_shape}, and earlier sites {options.input_shape}"
                raise DatasetError(f"site {name} has inputs of the shape {shapes}: give all sites the same")
            labelled[str(name)], options = dataset, replace(options, input_shape=dataset.input_shape)
    if not any(isinstance(one, Shard) and one.schema for one in datasets.values()):
        if table.schema is not None:
            raise DatasetError("no site has a table: leave out `dictionary`")
        _require_unit({f"site {name}": one for name, one in datasets.items()}, unit)
    if len({shard.train.class_names for shard in labelled.values()}) > 1:
        classes = common_classes(list(labelled.values()))
        datasets |= {name: _with_classes(shard, classes) for name, shard in labelled.items()}
    return datasets


def random_split_note(datasets: SiteDatasets, sources: Mapping[str, Data]) -> str:
    """Names the sites whose test samples were drawn without regard to people; empty if there are none.

    A table has its own warning. The origin of a loaded dataset's split is unknown, and the digits have no people.
    """
    names = [
        name
        for name, one in datasets.items()
        if isinstance(one, Shard) and not (one.split == EXPLICIT_SPLIT or one.unit or one.schema)
        if not isinstance(source := sources[name], Shard)
        if not (isinstance(source, str) and split_source(source, Path()) == ("digits", ""))
    ]
    if not names:
        return ""
    has_files = any(isinstance(sources[name], str | os.PathLike) for name in names)
    remedy = FILE_SPLIT_ADVICE if has_files else "give (train, test), or name the person's column in `unit`"
    return f"At {'each site' if len(names) == len(datasets) else ', '.join(names)}, {RANDOM_SPLIT}: {remedy}."


def _found_unit(sources: Iterable[Data]) -> str:
    """One column for all sites, since it leaves the inputs."""
    if unit := find_frame_unit(sources):
        text = '%r is taken as the privacy unit, and is no input. If it does not identify the person, give unit="%s"'
        _log.warning(text, unit, NO_UNIT)
    return unit


def _require_unit(datasets: SiteDatasets, unit: str) -> None:
    for name, one in datasets.items():
        if unit not in ("", NO_UNIT) and not (isinstance(one, Shard) and one.unit):
            raise DatasetError(f"{name} has no {unit!r}: leave out `unit`, and give data that is split by person")


def _check_count(sites: int) -> None:
    if not 2 <= sites <= MOST_FOUNDERS:
        raise DatasetError(f"a testnet has 2 to {MOST_FOUNDERS} sites, not {sites}: change `sites`")


@contextmanager
def _naming_site(name: str) -> Iterator[None]:
    try:
        yield
    except DatasetError as error:
        raise DatasetError(f"site {name}: {error}") from error


def is_site_mapping(data: Data) -> bool:
    """Whether this is a dict of whole datasets, and not a dict of arrays."""
    whole = (str, os.PathLike, Shard, tuple)
    if not isinstance(data, Mapping) or own_split(data):
        return False
    return all(isinstance(one, whole) for one in data.values())


def with_outcome(data: Data, outcome: str | Sequence[str] | None) -> Data:
    """A DataFrame as inputs and targets, if `outcome` names any columns; raises `DatasetError`."""
    if outcome is None:
        return data
    if halves := own_split(data) or _two_frames(data):
        return {"train": with_outcome(halves[0], outcome), "test": with_outcome(halves[1], outcome)}
    if not is_pandas(data, "DataFrame"):
        raise DatasetError("`outcome` names a column of a DataFrame: leave it out, or give it to train() for a table")
    is_several = isinstance(outcome, list | tuple)
    names = list(outcome) if is_several else [outcome]
    if absent := [name for name in names if name not in data.columns]:
        raise DatasetError(f"there is no column {absent[0]!r}: choose from {shown(tuple(map(str, data.columns)))}")
    return data.drop(columns=names), data[names if is_several else outcome]


def _two_frames(data: Data) -> Sequence[Any]:
    is_pair = isinstance(data, tuple | list) and len(data) == 2
    return data if is_pair and all(is_pandas(one, "DataFrame") for one in data) else ()


def _is_in_memory(data: Data) -> bool:
    return not isinstance(data, str | os.PathLike | Shard) and not is_pandas(data, "DataFrame")


def _read_memory_sites(sources: Mapping[str, Data], seed: int, unit: str) -> dict[str, MemoryData]:
    found, given = {}, {name: source for name, source in sources.items() if _is_in_memory(source)}
    for name, source in with_common_class_labels(given, seed).items():
        with _naming_site(name):
            found[name] = read_memory(source, seed, "" if unit == NO_UNIT else unit)
    return in_common_form(found)


def _read_frame(frame: Any, options: LoadOptions) -> Shard:
    """A DataFrame with a data dictionary is a table, which is read as its CSV file would be."""
    if options.table.schema is None:
        raise DatasetError(
            'name the target of the DataFrame with outcome="COLUMN", or give its `dictionary`; for data without a '
            "target, give frame.to_numpy()"
        )
    with TemporaryDirectory(prefix="bflnode-") as folder, anonymous_file(Path(folder, "DataFrame.csv")) as file:
        frame.to_csv(file, index=any(name is not None and name not in frame.columns for name in frame.index.names))
        return load(TABLE, file, options)


def _read(data: Data, options: LoadOptions) -> Shard | FolderDataset:
    if isinstance(data, Shard):
        return data
    if isinstance(data, MemoryData):
        return data.to_shard(options.seed)
    if _is_in_memory(data):
        return load_memory(data, options.seed, "" if options.labels.unit == NO_UNIT else options.labels.unit)
    if is_pandas(data, "DataFrame"):
        return _read_frame(data, options)
    kind, path = kind_and_place(os.fspath(data))
    if kind == FOLDER:
        return folder_dataset(path or Path())
    if kind == TABLE and options.table.schema is None:
        raise DatasetError(
            f'tables need dictionary="dictionary.toml": draft it with `bflnode data schema {path} -o dictionary.toml`'
        )
    return load(kind, path, options)


def _with_classes(shard: Shard, classes: tuple[str, ...]) -> Shard:
    numbers = {label: number_of(name, classes) for label, name in enumerate(shard.train.class_names)}
    return relabelled(shard, {label: number for label, number in numbers.items() if number is not None}, classes)
