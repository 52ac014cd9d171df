"""Reads the owner's data into a dataset with a task's classes and input size, and rejects data that fits no task."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from bflnode.consensus.chain.edition import rules_of
from bflnode.consensus.chain.genesis import Genesis
from bflnode.consensus.chain.specification import TaskSpecification
from bflnode.consensus.chain.terms import NO_BLOB, Terms, input_version, manifest_id, terms_in_force
from bflnode.consensus.codec.blob import manifest_of
from bflnode.consensus.codec.types import BlobId
from bflnode.fl.data.folder_dataset import FolderDataset, folder_dataset
from bflnode.fl.data.manifest import ANY_VERSION, NO_PREPROCESSING, ModuleSpec, Preprocessing
from bflnode.fl.data.samples import EXPLICIT_SPLIT, DatasetError, Shard, is_saved_shard, numbered_classes
from bflnode.fl.images.labels import NO_LABELS, LabelOptions
from bflnode.fl.loaders import datasets
from bflnode.fl.models.architectures import Architecture, UnknownArchitecture, architecture
from bflnode.fl.models.task_model import task_model
from bflnode.fl.support.progress import Progress
from bflnode.fl.tables.loading import UNKNOWN, TableOptions
from bflnode.node.config.home import HomeError
from bflnode.node.task_model import plain_manifest_id
from bflnode.node.task_profile import task_profile

from .datasets import FOLDER, IMAGES, NEEDS_SCHEMA, OTHER_SCHEMA, TABLE, summary_of
from .label_mapping import in_network_classes, own_names

FOR_LATER_TASKS = "; for a task that was published later, add the data to the new home with `bflnode data add`"
"""What else to do with data that fits no task of the genesis, on a chain that has contracts."""


@dataclass(frozen=True, slots=True)
class DataRequirements:
    """The requirements that a task places on a site's data.

    Attributes:
        task: the task's name.
        model: the architecture that the data must fit; None for a recipe that takes any data.
        class_names: in the order of their labels; empty if the task names none.
        schema: the id of the schema that encodes tables; `NO_BLOB` if the samples are not table rows.
        manifest: the id of the task's manifest, or `NO_BLOB`.
        preprocessing: the encoder, intensity range and input version; None if the manifest with them is unavailable.
        needs_import: the task has a recipe without `load_data`, which cannot read a folder.
    """

    task: str
    model: Architecture | None
    class_names: tuple[str, ...]
    schema: BlobId = NO_BLOB
    manifest: BlobId = NO_BLOB
    preprocessing: Preprocessing | None = NO_PREPROCESSING
    needs_import: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class DataSource:
    """The location of the owner's data, and the options for reading it. At most one of `shard` and `data` is set.

    Attributes:
        shard: an .npz file with training and test parts.
        data: the kind and path of data in another format, such as ("imagefolder", path).
        class_names: all classes of the task in its order, if the data has only some of them.
        table: the options for reading a table.
        read: the result of an earlier reading of `data`, which is reused if it fits.
        text: the column that a text encoder reads from a table.
        labels: the labels table of images, and its columns.
        columns: the columns of a data dictionary that tasks may use; empty for all.
        exclude: the columns of a data dictionary that are neither stored nor offered.
        _input_shape: the channels, height and width to which images are converted, if no task gives them.
    """

    shard: Path | None = None
    data: tuple[str, Path | None] | None = None
    class_names: tuple[str, ...] | None = None
    table: TableOptions = UNKNOWN
    read: Shard | None = None
    text: str = ""
    labels: LabelOptions = NO_LABELS
    columns: tuple[str, ...] = ()
    exclude: tuple[str, ...] = ()
    _input_shape: tuple[int, int, int] | None = None


def tasks_of(genesis: Genesis, manifests: Iterable[bytes] = ()) -> tuple[DataRequirements, ...]:
    """The data requirements of the genesis tasks, given the manifests that are available.

    Raises:
        HomeError: this version doesn't know a task's model.
    """
    known = {manifest_of([content]).id: content for content in manifests if content}
    rules = rules_of(genesis.edition)
    return tuple(
        data_requirements(
            entry.specification, terms_in_force(entry.terms, rules), known.get(manifest_id(entry.terms), b"")
        )
        for entry in genesis.founding_tasks
    )


def data_requirements(specification: TaskSpecification, terms: Terms | None, manifest: bytes = b"") -> DataRequirements:
    """The data requirements of a task whose terms are in force; `manifest` has its manifest, if available.

    Raises:
        HomeError: this version doesn't know its model.
    """
    profile = task_profile(specification, terms)
    if not (profile.takes_imported_data or (manifest and terms is not None and terms.has_loop_module)):
        return DataRequirements(specification.name, None, ())
    if profile.trains_module and terms is not None and not manifest:
        return DataRequirements(specification.name, None, terms.class_names, needs_import=True)
    try:
        model = task_model(specification.architecture, manifest)
    except UnknownArchitecture as error:
        raise HomeError(f"task {specification.name}: {error}; a newer version of bflnode may support it") from error
    if model.manifest.module is not None:
        return module_requirements(specification.name, model.manifest.module)
    if model.manifest.loop is not None:
        return loop_requirements(specification.name, model.manifest.loop)
    stated = model.manifest.preprocessing.with_version(input_version(terms))
    if terms is None:
        return DataRequirements(specification.name, model.network, (), preprocessing=stated)
    blob = plain_manifest_id(terms)
    names = terms.class_names if blob == NO_BLOB else model.manifest.class_names or terms.class_names
    preprocessing = stated if manifest or blob == NO_BLOB else None
    return DataRequirements(specification.name, model.network, names, terms.schema, blob, preprocessing)


def module_requirements(task: str, module: ModuleSpec) -> DataRequirements:
    """The data requirements of a recipe without `load_data`: those of a built-in network with its shape and classes."""
    return DataRequirements(
        task, _network_like(module.input_shape, module.classes), module.class_names, needs_import=True
    )


def loop_requirements(task: str, loop: ModuleSpec) -> DataRequirements:
    """The data requirements of a recipe with its own `train`: none, unless it lacks `load_data`."""
    if loop.loads_data:
        return DataRequirements(task, None, ())
    return DataRequirements(task, _network_like(loop.input_shape, loop.scores), loop.labels, needs_import=True)


def _network_like(input_shape: Sequence[int], classes: int) -> Architecture | None:
    try:
        return architecture(f"linear/{'x'.join(map(str, input_shape))}/{classes}")
    except UnknownArchitecture:  # the shape is not stated, or there are no classes
        return None


def own_folder(source: DataSource, tasks: Sequence[DataRequirements]) -> FolderDataset | None:
    """The source as a folder dataset, if it is `folder:PATH`, or a folder and all tasks are recipes.

    Raises:
        HomeError: there is no such folder, or there are tasks and none is a recipe.
    """
    kind, path = source.data or ("", None)
    recipes = [task for task in tasks if task.model is None and not task.needs_import]
    is_for_recipes = bool(tasks) and len(recipes) == len(tasks)
    if path is None or not (kind == FOLDER or (is_for_recipes and kind in (IMAGES, TABLE) and path.is_dir())):
        return None
    if tasks and not recipes and tasks[0].needs_import:
        raise HomeError(f"the recipe of task {tasks[0].task} has no load_data for folder:{path}: give the path alone")
    if tasks and not recipes:
        raise HomeError(f"only a recipe can read folder:{path}, and task {tasks[0].task} has none: give the path alone")
    if source.class_names or source.text or source.labels != NO_LABELS or source.table.target or source.table.unit:
        raise HomeError(f"the recipe reads {path} by itself: leave out the options for classes, columns and labels")
    try:
        return folder_dataset(path)
    except DatasetError as error:
        raise HomeError(str(error)) from error


def load_options(source: DataSource, task: DataRequirements | None) -> datasets.LoadOptions:
    """How to read a source, for a task if there is one.

    Raises:
        HomeError: the task's manifest is missing, or its recipe would get a table that bflnode cannot encode.
    """
    options = datasets.LoadOptions(
        class_names=source.class_names, table=source.table, text=source.text, labels=source.labels
    )
    if task is None:
        return replace(options, input_shape=source._input_shape)
    if task.model is None and task.needs_import:
        return replace(options, class_names=source.class_names or task.class_names or None)
    if task.model is None:
        if source.data is not None and source.data[0] == TABLE and not (source.table.schema or source.table.target):
            raise HomeError(f"task {task.task} has a recipe: put {source.data[1]} in a folder, and give folder:PATH")
        return options
    if task.preprocessing is None:
        raise HomeError(
            f"the manifest of task {task.task}, which says how to prepare data, is not here: give --blobs, or leave "
            "out --data, start the node, and run `bflnode data add shard SOURCE --task TASK`"
        )
    return replace(
        options,
        class_names=source.class_names or (None if task.manifest == NO_BLOB else task.class_names),
        input_shape=None if task.preprocessing.encoder else task.model.input_shape,
        preprocessing=task.preprocessing,
        task_classes=task.class_names,
    )


def read_site_data(
    source: DataSource, tasks: Sequence[DataRequirements], tests: Sequence[Path], hint: str, progress: Progress
) -> tuple[Shard | None, str | None, tuple[str, ...]]:
    """Read the own data, if any is given, find the task that it fits, and what it calls the task's classes.

    A folder for a recipe is not read, so there is no shard: see `own_folder`.

    Args:
        source: where it is.
        tasks: of the network.
        tests: test sets of the network, as far as they are there: they may have the classes' names.
        hint: what else can be done with data that fits no task.
        progress: of reading.

    Raises:
        HomeError: it can't be read, or fits no task.
    """
    if own_folder(source, tasks) is not None:
        return None, next((task.task for task in tasks if task.model is None), None), ()
    if source.shard is not None:
        shard, place = read_shard(source.shard), str(source.shard)
    elif source.data is not None:
        kind, path = source.data
        options = replace(
            load_options(source, _task_for(tasks, source.class_names)),
            progress=progress,
            is_for_new_model=True,  # where no task has as many classes, that is what is wrong, and not the sizes
        )
        place = f"{kind}:{path or ''}"
        try:
            if source.read is not None and _is_prepared(source.read, options):
                shard = source.read
            else:
                shard = datasets.load(kind, path, options)
        except DatasetError as error:
            raise HomeError(str(error)) from error
    else:
        return None, None, ()
    if not tasks:
        return shard, None, () if shard.is_table else own_names(shard, shard)
    if shard.is_table:
        return shard, fitting_task(shard, tasks, place, hint), ()
    classes = [(task.model, task.class_names) for task in tasks if task.model is not None]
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


def fitting_task(shard: Shard, tasks: Sequence[DataRequirements], place: str, hint: str = "") -> str:
    """Name of the first task whose model takes this data.

    Raises:
        HomeError: there is none.
    """
    if shard.is_table:  # its dictionary is compared with a task's schema when the view is derived
        if served := next((task.task for task in tasks if task.schema != NO_BLOB), ""):
            return served
        raise HomeError(f"{place} {NEEDS_SCHEMA}: give a schema with a target{hint}")
    found, taken, reasons = summary_of(shard), [], []
    for task in tasks:
        if task.model is None:
            return task.task
        taken.append(f"{task.task} takes {_described(task.model.input_shape, task.model.classes)}")
        version = ANY_VERSION if task.preprocessing is None else task.preprocessing.version
        if misfit := found.manifest_misfit(task.manifest) or found.version_misfit(version):
            reasons.append(misfit)
        elif not found.shape_misfit(task.model) and shard.classes == task.model.classes:
            if task.schema not in (NO_BLOB, found.schema):
                raise HomeError(f"{place} {OTHER_SCHEMA}")
            return task.task
    if reasons:
        raise HomeError(f"{place} {reasons[0]}")
    remedy = "where your data has only some of the task's classes, name all of them with --classes"
    if found.class_names == numbered_classes(shard.classes) and not found.histogram[0]:
        remedy = f"no sample has the label 0, and labels must start at 0; {remedy}"
    raise HomeError(
        f"{place} has {_described(shard.input_shape, shard.classes)}, which fits no task of this chain: "
        f"{', '.join(taken) or 'it has none'}; {remedy}{hint}"
    )


def _task_for(tasks: Sequence[DataRequirements], class_names: tuple[str, ...] | None) -> DataRequirements | None:
    """The task for which data is read: the first with as many classes as are named.

    Raises:
        HomeError: there is none, and a task's manifest names the classes.
    """
    for task in tasks:
        if class_names is None or task.model is None or task.model.classes == len(class_names):
            return task
    if any(task.manifest != NO_BLOB for task in tasks):
        raise HomeError("--classes must name all of the task's classes: leave it out to match your classes by name")
    return None


def _is_prepared(shard: Shard, options: datasets.LoadOptions) -> bool:
    has_shape = options.preprocessing.encoder is not None or shard.input_shape == options.input_shape
    has_version = shard.preprocessing.version in (ANY_VERSION, options.preprocessing.version)
    return has_shape and has_version and shard.preprocessing == options.preprocessing


def _described(shape: tuple[int, int, int], classes: int) -> str:
    return f"{'x'.join(map(str, shape))} and {classes} classes"
