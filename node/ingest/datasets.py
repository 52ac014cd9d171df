"""Finds and summarises a node's datasets, matches them and their classes to a task, and computes data commitments.

training.shard, or data/shard.npz    the first dataset
data/sets/NAME.npz                   further datasets, in order of name
"""

import mmap
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from functools import lru_cache
from pathlib import Path
from typing import cast

from bflnode.consensus.chain.specification import TaskSpecification
from bflnode.consensus.chain.terms import NO_BLOB, Terms, input_version
from bflnode.consensus.codec.blob import manifest_of
from bflnode.consensus.codec.hashing import tagged_hash
from bflnode.consensus.codec.keys import AccountKey
from bflnode.consensus.codec.types import BlobId, ChainId, Hash
from bflnode.fl.data.class_matching import is_matched_by_position
from bflnode.fl.data.class_names import unknown
from bflnode.fl.data.folder_dataset import stored_folder
from bflnode.fl.data.manifest import ANY_VERSION, NO_PREPROCESSING, ManifestError, Preprocessing, TaskManifest
from bflnode.fl.data.samples import EXPLICIT_SPLIT, DatasetError, Shard, load_shard, numbered_classes
from bflnode.fl.data.splitting import unit_count
from bflnode.fl.images.file_tree import is_image_file
from bflnode.fl.images.formats import refuse_unsupported
from bflnode.fl.loaders.datasets import KINDS, load
from bflnode.fl.loaders.options import LoadOptions
from bflnode.fl.models.architectures import Architecture, architecture
from bflnode.fl.tables.readers.formats import is_table
from bflnode.node.config.home import expanded
from bflnode.node.task_model import plain_manifest_id
from bflnode.node.task_profile import task_profile
from bflnode.storage.durable import is_regular_file, matching_paths

from .examples import EXAMPLES, PREFIX, explicit_source

SUFFIX = ".npz"

TABLE = "table"
"""The kind of data that takes a schema."""

IMAGES = "imagefolder"
"""The kind of data that is a folder or archive of images."""

FOLDER = "folder"
"""The kind of data that only a recipe reads."""

ARCHIVES = frozenset({".zip", ".tar", ".tgz", ".tbz2", ".txz"})
"""Ends of files that hold a folder of images."""

MAX_REMEMBERED = 256
"""Files whose summary or hash is remembered: to read one again takes as long as to load its data."""

MAX_SAMPLE_FILES_BYTES = 64 * 1024 * 1024
"""Probe set and validation set of a published task together: every validator keeps them until it is over."""

OTHER_SCHEMA = (
    "wasn't encoded by the schema of the task: register the table for all tasks with `bflnode data add NAME FILE "
    "--schema DICTIONARY --force`, or import it under a new name with `bflnode data add NEW table:FILE --task TASK`"
)
"""After the name of a data set."""

NEEDS_SCHEMA = "is a registered table, which serves only tasks that have a table schema"
"""After the name of a dataset."""

NEEDS_OWN_MODEL = (
    "needs your own model: built-in models take one array of floats or uint8, with one class for each sample"
)
"""After the name of a dataset."""

SHOWN_CLASSES = 10
"""Names of classes that a message repeats."""


@dataclass(frozen=True, slots=True)
class Summary:
    """What a data set holds.

    Attributes:
        input_shape: channels, height, width.
        class_names: in the order of labels.
        histogram: training samples of each class.
        tests: test samples.
        schema: by which a table was encoded; `NO_BLOB` for other data.
        split: identifies the key of the train/test split; see `fl.data.splitting`.
        unit: column that identifies a person; empty if the privacy unit is the row.
        units: number of privacy units in the training data.
        preprocessing: the encoder and the intensity range that produced the inputs.
        folder: where a folder dataset is. The node knows nothing else about one: it has no classes and no samples.
        dictionary: the canonical bytes of a registered table's data dictionary; empty for other data.
        needs_own_model: whether the samples are trees of tensors, which have no `input_shape`.
        has_classes: False for such samples if their targets are not classes.
        label_names: the names of a Hugging Face `ClassLabel`, by which a recipe's process renumbers the labels.
        has_digests: whether each sample has the hash of its original record, as imported image files do.
        mapping: the stored column mapping, as in `Shard.answers`.
    """

    input_shape: tuple[int, int, int]
    class_names: tuple[str, ...]
    histogram: tuple[int, ...]
    tests: int
    schema: BlobId = NO_BLOB
    split: bytes = field(default=b"", compare=False)
    unit: str = ""
    units: int = field(default=0, compare=False)
    preprocessing: Preprocessing = NO_PREPROCESSING
    folder: Path | None = None
    dictionary: bytes = field(default=b"", repr=False)
    needs_own_model: bool = False
    has_classes: bool = True
    label_names: tuple[str, ...] = ()
    has_digests: bool = field(default=False, compare=False)
    mapping: bytes = field(default=b"", compare=False, repr=False)

    @property
    def is_table(self) -> bool:
        """Whether this is a registered table. `DatasetStore.misfit` decides which tasks it fits."""
        return bool(self.dictionary)

    @property
    def has_random_split(self) -> bool:
        """Whether test samples were drawn without regard to people. A table has its own warning about that."""
        return self.folder is None and self.schema == NO_BLOB and not self.unit and self.split != EXPLICIT_SPLIT

    def shape_misfit(self, model: Architecture) -> str:
        """Why a built-in network cannot take these inputs and labels; empty if it can."""
        if self.folder is not None:
            return "is a folder that only a recipe can read"
        if self.needs_own_model:
            return NEEDS_OWN_MODEL
        if self.input_shape != model.input_shape or len(self.class_names) > model.classes:
            return (
                f"has inputs of {self.input_shape} and {len(self.class_names)} classes, but the task's model expects "
                f"{model.input_shape} and {model.classes}"
            )
        return ""

    def manifest_misfit(self, manifest: BlobId) -> str:
        """Why the data was not prepared for a task with this manifest, or with `NO_BLOB`; empty if it was."""
        if self.folder is not None or (manifest == NO_BLOB and not self.preprocessing):
            return ""
        with suppress(ManifestError):  # class names that no manifest can have
            own = TaskManifest(class_names=self.class_names, preprocessing=self.preprocessing)
            if manifest_of([own.to_bytes()]).id == manifest:
                return ""
        wanted = "takes the data as it is" if manifest == NO_BLOB else "has another encoder, intensity or class list"
        return (
            f"was prepared with {preprocessing_text(self.preprocessing)}, but the task {wanted}: add the raw data "
            "with `bflnode data add NAME SOURCE --task TASK`"
        )

    def version_misfit(self, version: int) -> str:
        """Why the pixels may differ from those of a task with this input version; empty if they do not."""
        if self.preprocessing.version in (ANY_VERSION, version) or version == ANY_VERSION:
            return ""
        return (
            f"was read with input version {self.preprocessing.version}, but the task has version {version}, which "
            "gives other pixels for some DICOM files: add the images with `bflnode data add NAME SOURCE --task TASK`"
        )

    def misfit(self, specification: TaskSpecification, terms: Terms | None, *, is_named: bool = False) -> str:
        """Why a task can't be learnt with this data; empty where it can.

        Strangers order models, so for a contract the classes must be those that it names, or else as many as it has.
        This judges a file as it is: `DatasetStore.misfit` knows which datasets can be prepared for a task, and compares
        class names also for a recipe with `load_data`.

        Args:
            specification: the task's model.
            terms: the task's class names, schema and manifest.
            is_named: the owner chose this dataset, and answers for its class names and schema. The shape, the
                manifest, the input version and the order of equal class names must still fit.

        Raises:
            UnknownArchitecture: this version doesn't know the task's model.
        """
        if self.is_table:
            return NEEDS_SCHEMA
        if not (profile := task_profile(specification, terms)).defines_inputs:
            return self._module_misfit(specification, terms) if profile.takes_imported_data else ""
        model, classes = architecture(specification.architecture), len(self.class_names)
        misfit = self.manifest_misfit(plain_manifest_id(terms)) or self.shape_misfit(model)
        misfit = misfit or self.version_misfit(input_version(terms))
        if is_named and not misfit and terms is not None and is_reordered(self.class_names, terms.class_names):
            return (
                f"has the classes {shown(self.class_names)}, but the task has {shown(terms.class_names)}: add the data "
                "in that order with `bflnode data add NAME SOURCE --task TASK`"
            )
        if misfit or ((terms is None or is_named) and classes <= specification.classes):
            return misfit
        if terms is None or classes != specification.classes:
            return f"has {classes} classes but the task has {specification.classes}"
        if terms.class_names and self.class_names != terms.class_names:
            return f"has the classes {shown(self.class_names)}, but the task has {shown(terms.class_names)}"
        if terms.schema not in (NO_BLOB, self.schema):
            return OTHER_SCHEMA
        return ""

    def _module_misfit(self, specification: TaskSpecification, terms: Terms | None) -> str:
        """For a recipe on imported data. A site may lack the last classes, but its labels must mean the same."""
        if self.folder is not None:
            return "is a folder, and the task's recipe has no load_data"
        classes, names = len(self.class_names), () if terms is None else terms.class_names
        if specification.classes == 1 or not self.has_classes:
            return ""
        if self.label_names and names != numbered_classes(len(names)):
            present = [name for name, count in zip(self.label_names, self.histogram, strict=False) if count]
            if unknown(present, names) and not is_matched_by_position(self.label_names, names):
                return f"has the classes {shown(self.label_names)}, but the task has {shown(names)}"
            return ""
        if names and self.class_names != names[:classes]:
            return f"has the classes {shown(self.class_names)}, but the task has {shown(names)}"
        is_numbered = self.class_names == tuple(map(str, range(classes)))
        if classes > specification.classes or (classes < specification.classes and not (names or is_numbered)):
            return f"has {classes} classes but the task has {specification.classes}"
        return ""


class DatasetFiles:
    """The dataset files of one home. Finds the file that fits a task, or that a registration commits to."""

    def __init__(self, first: Path, folder: Path | None = None) -> None:
        self._first = first
        self._folder = folder

    def files(self) -> tuple[Path, ...]:
        """All data sets in order; the first may be missing."""
        further = () if self._folder is None else matching_paths(self._folder, f"*{SUFFIX}")
        return (self._first, *further)

    def state(self) -> tuple[tuple[Path, int], ...]:
        """Changes when a data set comes, goes or is written anew."""
        return tuple((path, path.stat().st_mtime_ns) for path in self.files() if path.is_file())

    def fitting(self, specification: TaskSpecification, terms: Terms | None = None) -> Path:
        """The first data set that fits a task.

        Raises:
            DatasetError: none does; it says why of each.
            UnknownArchitecture: this version doesn't know the task's model.
        """
        reasons = []
        for path in self._there():
            try:
                misfit = summary(path).misfit(specification, terms)
            except DatasetError as error:
                reasons.append(str(error))
                continue
            if not misfit:
                return path
            reasons.append(f"{path} {misfit}")
        raise DatasetError("; ".join(reasons))

    def registered(
        self, commitment: Hash | None, salt: Hash, specification: TaskSpecification, terms: Terms | None = None
    ) -> Path:
        """The data set that a registration commits to; without a commitment, the first that fits.

        Raises:
            DatasetError: there is none.
            UnknownArchitecture: this version doesn't know the task's model.
        """
        for path in self._there():
            if path.is_file() and commitment is not None and data_commitment(path, salt) == commitment:
                return path
        if commitment is not None:
            raise DatasetError("the registered dataset was changed or removed: register again")
        return self.fitting(specification, terms)

    def _there(self) -> Iterator[Path]:
        """The data sets, without the first where there are only others."""
        files = self.files()
        return (path for path in files if is_regular_file(path) or len(files) == 1)


def kind_of(path: Path) -> str:
    """The kind of data that a file or folder has, by its name."""
    if path.suffix.lower() == SUFFIX:
        return "npz"
    is_archive = not ARCHIVES.isdisjoint(suffix.lower() for suffix in path.suffixes)
    return IMAGES if (is_archive or path.is_dir()) and not is_table(path) else TABLE


def kind_and_place(source: str, folder: Path = Path()) -> tuple[str, Path | None]:
    """What a person names as data: a kind, a kind with its place such as `mnist:FOLDER`, or a file or folder.

    A file or folder that holds data wins over a kind of the same name; `example:digits` is always the example.

    Args:
        source: a relative place is one in `folder`.
        folder: where the person is, or the file in which this is named.

    Raises:
        DatasetError: it is none of these.
    """
    source = explicit_source(source, folder)
    kind, colon, place = source.partition(":")
    if source.startswith(PREFIX) and place in EXAMPLES:
        return place, None
    if kind in KINDS or (kind == FOLDER and colon):
        if colon and not place:
            raise DatasetError(f"{source!r} has no path: write KIND:PATH")
        return kind, folder / expanded(place) if place else None
    path = folder / expanded(source)
    if not path.exists():
        if source.startswith(PREFIX):
            raise DatasetError(f"there is no example {place!r}: use one of {', '.join(EXAMPLES)}")
        raise DatasetError(f"{path} does not exist, and {kind!r} is not a dataset kind: use one of {', '.join(KINDS)}")
    if path.is_file() and kind_of(path) == TABLE and not is_table(path):
        refuse_unsupported(path)
        if is_image_file(path):
            raise DatasetError(f"{path} is a single image: give a folder of images, with class folders or --labels")
    return kind_of(path), path


def read_data(source: str, options: LoadOptions) -> Shard:
    """Read what a person names as data, as `kind_and_place` takes it.

    Raises:
        DatasetError: names the place, what is wrong and what to do.
    """
    kind, path = kind_and_place(source)
    return load(kind, path, options)


def summary(path: Path) -> Summary:
    """What a data set holds.

    Raises:
        DatasetError: the file is missing or isn't a data set.
    """
    try:
        status = path.stat()
    except OSError as error:
        raise DatasetError(f"{path}: {error.strerror}: add data with `bflnode data add`") from error
    return _summary(path, status.st_mtime_ns, status.st_size)


@lru_cache(maxsize=MAX_REMEMBERED)
def _summary(path: Path, _written_ns: int, _size_bytes: int) -> Summary:
    folder = stored_folder(path)
    return summary_of(load_shard(path, exact=False)) if folder is None else Summary((0, 0, 0), (), (), 0, folder=folder)


def summary_of(shard: Shard) -> Summary:
    """The summary of a dataset in memory."""
    schema = schema_blob(shard.schema)
    return Summary(
        shard.input_shape,
        shard.train.class_names,
        shard.train.histogram(),
        len(shard.test),
        schema,
        shard.split,
        shard.unit,
        unit_count(shard.train),
        shard.preprocessing,
        dictionary=shard.schema if shard.is_table else b"",
        needs_own_model=shard.train.trees is not None,
        has_classes=shard.train.form is None or shard.train.form.has_classes,
        label_names=shard.train.form.class_label_names if shard.train.form else (),
        has_digests=shard.train.digests is not None,
        mapping=shard.answers,
    )


def recipe_input(dataset_file: Path) -> Path:
    """The path that a recipe gets for a dataset: the .npz, or the registered folder. Raises `DatasetError`."""
    return stored_folder(dataset_file) or dataset_file


def preprocessing_text(preprocessing: Preprocessing) -> str:
    """An encoder and an intensity range in a message."""
    encoder, intensity = preprocessing.encoder, preprocessing.intensity
    text = "no encoder" if encoder is None else f"encoder {encoder.name} ({encoder.digest[:12]})"
    return text if intensity is None else f"{text} and intensity {intensity[0]:g} to {intensity[1]:g}"


def schema_blob(schema: bytes) -> BlobId:
    """What a task calls the schema by which a table was encoded."""
    return manifest_of([schema]).id if schema else NO_BLOB


def data_salt(key: AccountKey, chain_id: ChainId, task: Hash) -> Hash:
    """Salt of the commitment to an account's data, another one for each task: nobody can compare them."""
    return key.derive_salt("data", chain_id, task)


def data_commitment(path: Path, salt: Hash) -> Hash:
    """What a registration says of a data set's file.

    Raises:
        DatasetError: it can't be read.
    """
    try:
        status = path.stat()
        return _commitment(path, status.st_mtime_ns, status.st_size, salt)
    except OSError as error:
        raise DatasetError(f"{path}: {error.strerror}") from error


@lru_cache(maxsize=MAX_REMEMBERED)
def _commitment(path: Path, _written_ns: int, size_bytes: int, salt: Hash) -> Hash:
    """Remembered: each learning round asks which data were registered, and a gigabyte takes seconds to hash."""
    if not size_bytes:  # an empty file cannot be mapped
        return tagged_hash("data", salt)
    with path.open("rb") as file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as content:
        return tagged_hash("data", salt, cast(bytes, content))


def uniform_histogram(count: int, classes: int) -> tuple[int, ...]:
    """A count spread evenly over the classes, which a private task registers instead of the class counts."""
    return tuple((count + label) // classes for label in range(classes))


def shown(names: tuple[str, ...]) -> str:
    """Names of classes in a message."""
    return ", ".join(names[:SHOWN_CLASSES]) + (", …" if len(names) > SHOWN_CLASSES else "")


def is_reordered(own: tuple[str, ...], task: tuple[str, ...]) -> bool:
    """Whether a dataset has a task's class names under other numbers. Classes named only by number never count."""
    return own != numbered_classes(len(own)) and set(own) <= set(task) and task[: len(own)] != own
