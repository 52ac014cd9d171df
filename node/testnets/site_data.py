"""Reads the datasets of a testnet that starts without a task: one dataset to partition, or one for each site."""

import os
import re
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any, TypeAlias

from bflnode.fl.data import partition
from bflnode.fl.data.class_names import number_of
from bflnode.fl.data.folder_dataset import FolderDataset, folder_dataset
from bflnode.fl.data.samples import DatasetError, Shard, relabelled
from bflnode.fl.loaders.arrays import labelled_arrays
from bflnode.fl.loaders.datasets import load
from bflnode.fl.loaders.options import LoadOptions, split_off_tests
from bflnode.fl.tables.loading import TableOptions
from bflnode.node.data.datasets import FOLDER, TABLE, kind_and_place
from bflnode.node.founding.network_file import MAX_NAME, MOST_FOUNDERS, common_classes
from bflnode.node.founding.sites import TAKEN_FOLDERS

from .homes import MIN_SHARD_TRAIN

Data: TypeAlias = str | os.PathLike[str] | Shard | tuple[Any, Any]
"""A source as `bflnode data add` takes it, a loaded dataset, or inputs and labels."""

SiteDatasets: TypeAlias = Mapping[str, Shard | FolderDataset]


def partition_dataset(data: Data, sites: int, alpha: float, seed: int) -> SiteDatasets:
    """Partition a dataset with Dirichlet label skew, or evenly if `alpha` is 0; raises `DatasetError`."""
    _check_count(sites)
    if isinstance(data, str | os.PathLike) and kind_and_place(os.fspath(data))[0] in (TABLE, FOLDER):
        raise DatasetError(f'{data} cannot be partitioned: give each site its own, as in sites={{"north": ..., ...}}')
    whole = _read(data, LoadOptions(seed=seed, is_for_new_model=True))
    assert isinstance(whole, Shard), "folders were refused"
    spread = partition.Spread(clients=sites, seed=seed, min_train=MIN_SHARD_TRAIN)
    parts = partition.dirichlet_topped_up(whole, alpha, spread) if alpha else partition.iid(whole, spread)
    shards = partition.shards_of(whole, parts)
    return {f"node{index}": replace(whole, train=one.train, test=one.test) for index, one in enumerate(shards)}


def read_sites(sources: Mapping[str, Data], table: TableOptions, seed: int) -> SiteDatasets:
    """Each site's dataset, with the classes of all sites and the image size of the first; raises `DatasetError`."""
    _check_count(len(sources))
    options = LoadOptions(seed=seed, table=table, is_for_new_model=True)
    datasets, labelled = dict[str, Shard | FolderDataset](), dict[str, Shard]()
    for name, source in sources.items():
        if not re.fullmatch(rf"[A-Za-z0-9][\w.-]{{0,{MAX_NAME - 1}}}", str(name), re.ASCII) or name in TAKEN_FOLDERS:
            taken = ", ".join(TAKEN_FOLDERS)
            raise DatasetError(f"{name!r} cannot name a site's folder: use letters and digits, and none of {taken}")
        try:
            datasets[str(name)] = dataset = _read(source, options)
        except DatasetError as error:
            raise DatasetError(f"site {name}: {error}") from error
        if isinstance(dataset, Shard) and not dataset.schema:
            if options.input_shape not in (None, dataset.input_shape):
                shapes = f"{dataset.input_shape}, and earlier sites {options.input_shape}"
                raise DatasetError(f"site {name} has inputs of the shape {shapes}: give all sites the same")
            labelled[str(name)], options = dataset, replace(options, input_shape=dataset.input_shape)
    if (table.schema is not None or table.unit) and not any(
        isinstance(one, Shard) and one.schema for one in datasets.values()
    ):
        raise DatasetError("no site has a table: leave out `dictionary` and `unit`")
    if len({shard.train.class_names for shard in labelled.values()}) > 1:
        classes = common_classes(list(labelled.values()))
        datasets |= {name: _with_classes(shard, classes) for name, shard in labelled.items()}
    return datasets


def _check_count(sites: int) -> None:
    if not 2 <= sites <= MOST_FOUNDERS:
        raise DatasetError(f"a testnet has 2 to {MOST_FOUNDERS} sites, not {sites}: change `sites`")


def _read(data: Data, options: LoadOptions) -> Shard | FolderDataset:
    if isinstance(data, Shard):
        return data
    if isinstance(data, tuple | list) and len(data) == 2:
        return split_off_tests(labelled_arrays(*data), options.seed)
    if not isinstance(data, str | os.PathLike):
        raise DatasetError(f"a {type(data).__name__} is not a dataset: give a path, or a pair (inputs, labels)")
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
