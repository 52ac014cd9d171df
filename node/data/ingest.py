"""Reading a person's own data for a new home: in the classes and the size of the network's tasks, or not at all.

What belongs here: from what `init` is given to a shard that fits. How classes are matched is `data.label_mapping`'s
business.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from bflnode.consensus.economy.terms import NO_BLOB, Terms
from bflnode.consensus.genesis import Genesis
from bflnode.consensus.specification import TaskSpecification
from bflnode.consensus.types import BlobId
from bflnode.fl import datasets
from bflnode.fl.architectures import Architecture, UnknownArchitecture, architecture
from bflnode.fl.file_tree import Progress
from bflnode.fl.samples import EXPLICIT_SPLIT, DatasetError, Shard, is_saved_shard
from bflnode.fl.tables.loading import UNKNOWN, TableOptions
from bflnode.node.config.home import HomeError

from .datasets import OTHER_SCHEMA, schema_blob
from .label_mapping import in_network_classes, own_names

FOR_LATER_TASKS = "; for a task that was published later, add the data to the new home with `bflnode data add`"
"""What else to do with data that fits no task of the genesis, on a chain that has contracts."""


@dataclass(frozen=True, slots=True)
class Learnt:
    """What a task learns, as far as data have to fit it.

    Attributes:
        task: its name.
        model: what it learns.
        class_names: in the order of labels; empty where the task names none.
        schema: by which tables have to be encoded; `NO_BLOB` where samples are none.
    """

    task: str
    model: Architecture
    class_names: tuple[str, ...]
    schema: BlobId = NO_BLOB


@dataclass(frozen=True, slots=True, kw_only=True)
class Source:
    """Where the own data is; at most one of the first two is given.

    Attributes:
        shard: an .npz with train and test parts.
        data: kind and place of data in another form, such as ("imagefolder", path).
        class_names: all classes of the task in its order, where the own data has only some of them.
        table: what is known about data that is a table.
        read: `data` as it was read before; if it fits, it isn't read again.
    """

    shard: Path | None = None
    data: tuple[str, Path | None] | None = None
    class_names: tuple[str, ...] | None = None
    table: TableOptions = UNKNOWN
    read: Shard | None = None


def tasks_of(genesis: Genesis) -> tuple[Learnt, ...]:
    """What the tasks of a genesis learn.

    Raises:
        HomeError: this version doesn't know a task's model.
    """
    return tuple(learnt_by(entry.specification, entry.terms) for entry in genesis.tasks)


def learnt_by(specification: TaskSpecification, terms: Terms | None) -> Learnt:
    """What a task learns.

    Raises:
        HomeError: this version doesn't know its model.
    """
    try:
        model = architecture(specification.architecture)
    except UnknownArchitecture as error:
        raise HomeError(f"task {specification.name}: {error}; a newer version of bflnode may support it") from error
    if terms is None:
        return Learnt(specification.name, model, ())
    return Learnt(specification.name, model, terms.class_names, terms.schema)


def read_own_data(
    source: Source, tasks: Sequence[Learnt], tests: Sequence[Path], hint: str, progress: Progress
) -> tuple[Shard | None, str | None, tuple[str, ...]]:
    """Read the own data, if any is given, find the task that it fits, and what it calls the task's classes.

    Args:
        source: where it is.
        tasks: of the network.
        tests: test sets of the network, as far as they are there: they may have the classes' names.
        hint: what else can be done with data that fits no task.
        progress: of reading.

    Raises:
        HomeError: it can't be read, or fits no task.
    """
    if source.shard is not None:
        shard, place = read_shard(source.shard), str(source.shard)
    elif source.data is not None:
        kind, path = source.data
        options = datasets.LoadOptions(
            class_names=source.class_names,
            input_shape=_shape_for(tasks, source.class_names),
            table=source.table,
            progress=progress,
            is_for_new_model=True,  # where no task has as many classes, that is what is wrong, and not the sizes
        )
        place = f"{kind}:{path or ''}"
        try:
            if source.read is not None and source.read.input_shape == options.input_shape:
                shard = source.read
            else:
                shard = datasets.load(kind, path, options)
        except DatasetError as error:
            raise HomeError(str(error)) from error
    else:
        return None, None, ()
    classes = [(task.model, task.class_names) for task in tasks]
    try:
        matched = in_network_classes(shard, classes, tests, is_ordered=source.class_names is not None)
    except DatasetError as error:
        raise HomeError(f"{place}: {error}") from error
    return matched, fitting_task(matched, tasks, place, hint), own_names(shard, matched)


def read_shard(path: Path) -> Shard:
    """Read a shard; raises `HomeError`."""
    try:
        shard = datasets.load_shard(path)
        return shard if is_saved_shard(path) else replace(shard, split=EXPLICIT_SPLIT)
    except DatasetError as error:
        raise HomeError(str(error)) from error


def fitting_task(shard: Shard, tasks: Sequence[Learnt], place: str, hint: str = "") -> str:
    """Name of the first task whose model takes this data.

    Raises:
        HomeError: there is none.
    """
    own_schema = schema_blob(shard.schema)
    for task in tasks:
        if (task.model.input_shape, task.model.classes) == (shard.input_shape, shard.classes):
            if task.schema not in (NO_BLOB, own_schema):
                raise HomeError(f"{place} {OTHER_SCHEMA}")
            return task.task
    taken = [f"{task.task} takes {_described(task.model.input_shape, task.model.classes)}" for task in tasks]
    found = _described(shard.input_shape, shard.classes)
    raise HomeError(
        f"{place} has {found}, which fits no task of this chain: {', '.join(taken) or 'it has none'}; where your data "
        f"has only some of the task's classes, name all of them with --classes{hint}"
    )


def _shape_for(tasks: Sequence[Learnt], class_names: tuple[str, ...] | None) -> tuple[int, int, int] | None:
    """What images are converted to: the input of the first task with as many classes as are named."""
    for task in tasks:
        if class_names is None or task.model.classes == len(class_names):
            return task.model.input_shape
    return None


def _described(shape: tuple[int, int, int], classes: int) -> str:
    return f"{'x'.join(map(str, shape))} and {classes} classes"
