"""Reading data sets from where users have them.

Here belong the kinds of data a user can name in a configuration, and the reading of arrays in files. Images in folders
and archives are in `images.folder`, the types everything comes in are in `samples`, spreading over clients is in
`partition`. Nothing is ever downloaded unless it is asked for, and no file is unpickled but those that torchvision
checks against the checksum of the published original.
"""

import gzip
import logging
import socket
import zlib
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import cache
from http.client import HTTPException
from importlib.metadata import distribution
from pathlib import Path
from typing import IO, TYPE_CHECKING, Any

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data.class_names import deciding_label, number_of
from bflnode.fl.data.manifest import NO_PREPROCESSING
from bflnode.fl.data.samples import (
    EXPLICIT_SPLIT,
    PREPROCESSING_KEY,
    DatasetError,
    Inputs,
    LabelledData,
    Labels,
    Shard,
    floats_of,
    is_saved_shard,
    load_shard,
    naming,
    numbered_classes,
    printable,
    read_npz,
    save_shard,
    scaled_together,
    stored_form,
)
from bflnode.fl.images.file_tree import is_image_file
from bflnode.fl.images.folder import load_image_folder, load_images
from bflnode.fl.images.formats import refuse_unsupported
from bflnode.fl.images.intensity import FEW_LEVELS, Intensity, to_uint8
from bflnode.fl.tables.loading import load_table

from .array_labels import read_array_labels
from .options import DEFAULT_OPTIONS, TEST_SHARE, LoadOptions, split_images, split_off_tests

if TYPE_CHECKING:
    from torchvision.datasets import CIFAR10, SVHN

    from .encoded import Records

__all__ = [
    "DatasetError",
    "LabelledData",
    "LoadOptions",
    "Shard",
    "load",
    "load_cifar",
    "load_digits",
    "load_idx",
    "load_npz",
    "load_shard",
    "load_svhn",
    "save_shard",
]

_log = logging.getLogger(__name__)


FASHION_MNIST_FOLDER = Path("/usr/share/datasets/fashion-mnist")
"""Where Debian's package dataset-fashion-mnist puts its files."""

FASHION_MNIST_CLASSES = (
    "T-shirt/top",
    "Trouser",
    "Pullover",
    "Dress",
    "Coat",
    "Sandal",
    "Shirt",
    "Sneaker",
    "Bag",
    "Ankle boot",
)

MAX_IDX_SIZE = 2**30
"""Bytes of an IDX file once unpacked; MNIST's largest has 45 MiB."""

IDX_PIECE_SIZE = 2**20
"""Bytes read at once."""

MAX_CLASSES = 2**20
"""Of labels without names: ImageNet has 21,841."""

DOWNLOAD_TIMEOUT_S = 60.0
"""A server that is silent for this long has stalled. A slow download may take any time."""

PREDICTION_INPUTS = "inputs"
"""The array of an .npz whose samples are to be classified."""

IDX_UNSIGNED_BYTE = 0x08
"""The element type of all MNIST-like files (LeCun's IDX format, third byte)."""


def load_encoded(kind: str, path: Path | None, options: LoadOptions) -> Shard:
    """Read a dataset as `load` does, and encode it with the encoder of `options.preprocessing`.

    Raises:
        DatasetError: the data cannot be read or does not suit the encoder, or the encoder is not installed.
    """
    return read_records(kind, path, options).encode()


def read_records(kind: str, path: Path | None, options: LoadOptions) -> "Records":
    """The first step of `load_encoded`."""
    from .encoded import prepare_records  # loads torch

    return prepare_records(kind, path, options, load)


def load(kind: str, path: Path | None = None, options: LoadOptions = DEFAULT_OPTIONS) -> Shard:
    """Read training and test data.

    Args:
        kind: one of `KINDS`.
        path: file or folder; `digits` needs none and `fashion-mnist` has a default.
        options: how to read it.

    Raises:
        DatasetError: names the path, what is wrong and what to do.
    """
    loader = _LOADERS.get(kind)
    if kind == "folder":
        raise DatasetError(f"only a recipe can read folder:{path}: for images or a table, give the path alone")
    if loader is None:
        raise DatasetError(f"unknown dataset kind {kind!r}: use one of {', '.join(KINDS)}")
    if path is None:
        path = _DEFAULT_PATHS.get(kind)
        if path is None:
            raise DatasetError(f"data of kind {kind} needs a path: give the file or folder")
    elif kind != "digits" and not path.exists() and not options.download:
        raise DatasetError(f"{path} does not exist: check the path of the {kind} data")
    encoder = options.preprocessing.encoder
    if options.text and (encoder is None or encoder.modality != "text") and kind == "table":
        raise DatasetError("--text needs a text encoder: choose a task that has one, or give --encoder")
    if kind == "npz" and read_npz(path, (PREPROCESSING_KEY,)):
        shard = _load_preprocessed(path, options)
    elif encoder is not None:
        shard = load_encoded(kind, path, options)
    else:
        shard = loader(path, options)
        shard = replace(shard, preprocessing=options.preprocessing.with_version(shard.preprocessing.version))
    if options.class_names is not None and shard.train.class_names != options.class_names:
        raise DatasetError(
            f"{kind} data has the classes {', '.join(shard.train.class_names[:20])}, expected "
            f"{', '.join(options.class_names[:20])}: use the task's dataset"
        )
    return shard


def load_digits(seed: int = 0, test_share: float = TEST_SHARE) -> Shard:
    """scikit-learn's 1,797 handwritten digits, 1x8x8 float32 from 0 to 1, with a share of each class as test data."""
    return split_off_tests(_digits(), seed, test_share)


@cache
def _digits() -> LabelledData:
    """All digits. Their file is read without scikit-learn, whose import takes half as long as torch's."""
    file = distribution("scikit-learn").locate_file("sklearn/datasets/data/digits.csv.gz")
    rows = np.loadtxt(str(file), delimiter=",")
    inputs = (rows[:, :-1].reshape(-1, 1, 8, 8) / 16.0).astype(np.float32)
    return LabelledData(inputs, rows[:, -1].astype(np.int64), numbered_classes(10))


def load_idx(folder: Path, class_names: tuple[str, ...]) -> Shard:
    """MNIST and what has its format: four IDX files with their usual names, gzipped or not.

    Raises:
        DatasetError: a file is missing or broken.
    """
    arrays = [
        (
            _read_idx(folder, f"{prefix}-images-idx3-ubyte", dimensions=3),
            _read_idx(folder, f"{prefix}-labels-idx1-ubyte", dimensions=1),
        )
        for prefix in ("train", "t10k")
    ]
    with naming(folder):
        return Shard(
            *(LabelledData(images[:, np.newaxis], labels.astype(np.int64), class_names) for images, labels in arrays),
            split=EXPLICIT_SPLIT,
        )


def load_npz(path: Path, options: LoadOptions = DEFAULT_OPTIONS) -> Shard:
    """Arrays under x_train, y_train, x_test, y_test, or x and y, which are then split; optionally class_names.

    Inputs are (samples, channels, height, width), or with channels last, or (samples, height, width); uint8, or floats.
    Labels are whole numbers from 0, or class names; samples with a missing value are left out. Where the options name
    classes and the file does so too, labels are translated.

    Raises:
        DatasetError: the file isn't that.
    """
    arrays = read_npz(path, ("x_train", "y_train", "x_test", "y_test", "x", "y", "class_names"))
    pairs = [("x_train", "y_train"), ("x_test", "y_test")] if "x_train" in arrays else [("x", "y")]
    missing = [key for pair in pairs for key in pair if key not in arrays]
    if missing:
        raise DatasetError(
            f"{path} has no {', '.join(missing)}: save arrays named x_train, y_train, x_test and y_test, or x and y"
        )
    form = stored_form(path)
    if form is not None and not arrays[pairs[0][0]].size:
        raise DatasetError(f"{path} holds samples for a notebook's own model: give the original data to start_testnet")
    if form is not None and not options.preprocessing:  # a program's arrays keep their scale and their axes
        return _load_preprocessed(path, options)
    with naming(path):
        class_names = tuple(str(name) for name in arrays.get("class_names", np.array([])).ravel())
        task = options.class_names or options.task_classes
        labels, masks, class_names = read_array_labels({key: arrays[key] for _, key in pairs}, class_names, task)
        for (key, label_key), mask in zip(pairs, masks, strict=True):
            if arrays[key].ndim and len(arrays[key]) != len(mask):
                raise DatasetError(f"{label_key} has {len(mask)} labels for {len(arrays[key])} samples: give one each")
            if arrays[key].ndim and not mask.all():
                arrays[key] = arrays[key][mask]
        if options.class_names:
            labels, class_names = translated_labels(labels, class_names, options.class_names), options.class_names
        elif not class_names:
            highest = max((int(values.max()) for values in labels if len(values)), default=0)
            if highest >= MAX_CLASSES:
                raise DatasetError(f"labels go up to {highest}: number the classes from 0 without gaps")
            class_names = numbered_classes(1 + highest)
        inputs = {key: _as_inputs(key, _scaled(key, arrays[key], options.preprocessing.intensity)) for key, _ in pairs}
        inputs |= scaled_together({key: array for key, array in inputs.items() if array.dtype != np.uint8})
        parts = [LabelledData(inputs[key], values, class_names) for (key, _), values in zip(pairs, labels, strict=True)]
        if len(parts) == 1:
            return split_off_tests(parts[0], options.seed, options.test_share)
        return _with_split_and_units(Shard(*parts), path)


def imported_forms(array: NDArray[Any]) -> list[Inputs]:
    """The inputs that `load_npz` can make of an array. The scale of floats depends on the other samples of a file."""
    try:
        inputs = _as_inputs("x", array)
    except DatasetError:
        return []
    if inputs.dtype == np.uint8:
        return [inputs]
    floats = np.ascontiguousarray(inputs, dtype=np.float32)
    return [floats, floats / np.float32(255.0)]


def _load_preprocessed(path: Path, options: LoadOptions) -> Shard:
    """A saved shard whose inputs are already encoded or scaled: only its labels can be translated."""
    shard = load_shard(path)
    if options.preprocessing not in (NO_PREPROCESSING, shard.preprocessing):
        raise DatasetError(f"{path} was prepared with another encoder or intensity range: give the raw data instead")
    names, parts = options.class_names or shard.train.class_names, (shard.train, shard.test)
    with naming(path):
        labels = translated_labels([part.labels for part in parts], shard.train.class_names, names)
        train, test = (replace(part, labels=own, class_names=names) for part, own in zip(parts, labels, strict=True))
    return replace(shard, train=train, test=test)


def _with_split_and_units(shard: Shard, path: Path) -> Shard:
    """Mark the split of a user's own .npz as explicit; a file that `save_shard` wrote keeps its mark and its units."""
    if is_saved_shard(path):
        with suppress(DatasetError):  # the same names with other shapes or types: a user wrote it
            saved = load_shard(path, exact=False)
            train = replace(
                shard.train, units=saved.train.units, digests=saved.train.digests, targets=saved.train.targets
            )
            test = replace(shard.test, units=saved.test.units, digests=saved.test.digests, targets=saved.test.targets)
            return Shard(train, test, unit=saved.unit, split=saved.split)
    return replace(shard, split=EXPLICIT_SPLIT)


def read_inputs(path: Path, input_shape: tuple[int, int, int], *, intensity: Intensity | None = None) -> Inputs:
    """Samples without labels: the array `inputs` of an .npz, or one image, which is converted to the shape.

    Feature vectors with two axes are read as a notebook's arrays are: they keep their scale.

    Raises:
        DatasetError: the file isn't that.
    """
    if is_image_file(path):
        return load_images(path, input_shape, intensity=intensity)[1]
    refuse_unsupported(path)
    shape = ", ".join(map(str, input_shape))
    arrays = read_npz(path, (PREDICTION_INPUTS,))
    if PREDICTION_INPUTS not in arrays:
        raise DatasetError(f"{path} has no array {PREDICTION_INPUTS!r}: numpy.savez(path, {PREDICTION_INPUTS}=samples)")
    inputs = _scaled(f"{path}: {PREDICTION_INPUTS}", arrays[PREDICTION_INPUTS], intensity)
    if keeps_scale := (1, 1, *inputs.shape[1:]) == input_shape:
        inputs = inputs.reshape(len(inputs), *input_shape)
    if inputs.ndim != 4 or inputs.dtype.kind not in "fiu":
        raise DatasetError(
            f"{path}: inputs are {inputs.dtype} of shape {inputs.shape}, give numbers of shape (samples, {shape})"
        )
    if inputs.dtype == np.uint8:
        return inputs
    name = f"{path}: {PREDICTION_INPUTS}"
    floats = inputs.astype(np.float32) if keeps_scale else floats_of(name, inputs, is_strict=True)
    if input_shape[:2] == (1, 1) and floats.max(initial=0) < inputs.max(initial=0) / 2:
        _log.warning("%s were divided by 255: to keep their scale, save them as (samples, %d)", name, input_shape[2])
    if not np.isfinite(floats).all():
        raise DatasetError(f"{path}: inputs have a NaN or an infinity, clean the data first")
    return floats


def load_cifar(dataset: "type[CIFAR10]", folder: Path, *, download: bool = False) -> Shard:
    """CIFAR-10 or CIFAR-100 (fine labels) in its published Python format, 3x32x32 uint8, by torchvision.

    Args:
        dataset: torchvision's class, which knows the files and their checksums.
        folder: holds cifar-10-batches-py or cifar-100-python.
        download: whether missing files may be downloaded there.

    Raises:
        DatasetError: files are missing, or don't have the published checksums.
    """
    parts = []
    for train in (True, False):
        data = _open_published(dataset, folder, download=download, train=train)
        inputs = np.ascontiguousarray(data.data.transpose(0, 3, 1, 2))
        parts.append(LabelledData(inputs, np.array(data.targets, dtype=np.int64), tuple(data.classes)))
    return Shard(*parts, split=EXPLICIT_SPLIT)


def load_svhn(dataset: "type[SVHN]", folder: Path, *, download: bool = False) -> Shard:
    """SVHN's cropped digits in their published MATLAB files, 3x32x32 uint8, by torchvision; see `load_cifar`."""
    parts = []
    for split in ("train", "test"):
        data = _open_published(dataset, folder, download=download, split=split)
        parts.append(LabelledData(data.data, data.labels.astype(np.int64), numbered_classes(10)))
    return Shard(*parts, split=EXPLICIT_SPLIT)


def _load_cifar10(path: Path, options: LoadOptions) -> Shard:
    from torchvision.datasets import CIFAR10

    return load_cifar(CIFAR10, path, download=options.download)


def _load_cifar100(path: Path, options: LoadOptions) -> Shard:
    from torchvision.datasets import CIFAR100

    return load_cifar(CIFAR100, path, download=options.download)


def _load_svhn(path: Path, options: LoadOptions) -> Shard:
    from torchvision.datasets import SVHN

    return load_svhn(SVHN, path, download=options.download)


def _load_images(path: Path, options: LoadOptions) -> Shard:
    images = load_image_folder(
        path,
        input_shape=options.input_shape,
        class_names=options.class_names,
        progress=options.progress,
        version=options.preprocessing.version,
        is_for_new_model=options.is_for_new_model,
        intensity=options.preprocessing.intensity,
        labels=options.image_labels,
        is_published=options.is_published,
    )
    return split_images(path, images, options)


def _load_table(path: Path, options: LoadOptions) -> Shard:
    site = load_table(path, options.table, options.progress)
    with naming(path):
        shard = split_off_tests(site.data, options.seed, options.test_share)
    shard = replace(shard, schema=site.schema.to_bytes(), answers=site.answers_text, unit=site.unit)
    return site.record.added_to(replace(shard, dropped=site.dropped))


_LOADERS: Mapping[str, Callable[[Path, LoadOptions], Shard]] = {
    "digits": lambda _, options: load_digits(options.seed, options.test_share),
    "fashion-mnist": lambda path, _: load_idx(path, FASHION_MNIST_CLASSES),
    "mnist": lambda path, _: load_idx(path, numbered_classes(10)),
    "cifar10": _load_cifar10,
    "cifar100": _load_cifar100,
    "svhn": _load_svhn,
    "imagefolder": _load_images,
    "npz": load_npz,
    "table": _load_table,
}

_DEFAULT_PATHS: Mapping[str, Path] = {"digits": Path(), "fashion-mnist": FASHION_MNIST_FOLDER}

KINDS = tuple(_LOADERS)
"""The kinds of data `load` reads."""


def _read_idx(folder: Path, name: str, dimensions: int) -> NDArray[np.uint8]:
    """An IDX file of unsigned bytes: magic 00 00 08 <dimensions>, big-endian u32 sizes, data."""
    plain, packed = folder / name, folder / f"{name}.gz"
    path = plain if plain.exists() else packed
    try:
        if path == plain:
            with plain.open("rb") as file:
                content = _read_bounded(file)
        else:
            with gzip.open(packed) as unpacked:
                content = _read_bounded(unpacked)
    except FileNotFoundError as error:
        raise DatasetError(f"{folder} has neither {name} nor {name}.gz: give the folder that has them") from error
    except (OSError, EOFError, zlib.error) as error:
        raise DatasetError(f"{path} cannot be read ({error}): get the file again") from error
    header_size = 4 + 4 * dimensions
    shape = tuple(int.from_bytes(content[start : start + 4], "big") for start in range(4, header_size, 4))
    expected_magic = bytes((0, 0, IDX_UNSIGNED_BYTE, dimensions))
    if content[:4] != expected_magic or len(content) != header_size + int(np.prod(shape, dtype=object)):
        raise DatasetError(
            f"{path} is not an IDX file of unsigned bytes in {dimensions} dimensions, or is truncated: get the file "
            "again"
        )
    return np.frombuffer(content, dtype=np.uint8, offset=header_size).reshape(shape)


def _read_bounded(file: IO[bytes] | gzip.GzipFile) -> bytes:
    """The content, or a little more than may be; in pieces, since memory is taken for what is asked for."""
    content = bytearray()
    while len(content) <= MAX_IDX_SIZE and (piece := file.read(IDX_PIECE_SIZE)):
        content += piece
    return bytes(content)


def _scaled(name: str, array: NDArray[Any], intensity: Intensity | None) -> NDArray[Any]:
    """Apply the task's intensity range, if it has one, to numbers of more than 8 bits."""
    if intensity is None or array.dtype == np.uint8 or array.dtype.kind not in "fiu":
        return array
    if not np.isfinite(array).all():
        raise DatasetError(f"{name} has a NaN or an infinity: clean the data first")
    levels = to_uint8(array, intensity)
    if array.size and np.ptp(levels) < FEW_LEVELS and array.min() < array.max():
        text = "%s keeps at most %d grey levels in the task's intensity range %g to %g: give unscaled values, or uint8"
        _log.warning(text, name, FEW_LEVELS, *intensity)
    return levels


def _as_inputs(key: str, array: NDArray[Any]) -> NDArray[Any]:
    if array.ndim == 3:
        array = array[:, np.newaxis]
    if array.ndim != 4:
        raise DatasetError(f"{key} has the shape {array.shape}: save (samples, channels, height, width)")
    if array.shape[3] in (1, 3, 4) and array.shape[1] > 4:
        array = array.transpose(0, 3, 1, 2)
    if array.dtype == np.uint8:
        return np.ascontiguousarray(array, dtype=np.uint8)
    if array.dtype.kind != "f":
        raise DatasetError(f"{key} is {array.dtype}: save uint8 from 0 to 255, or floats")
    return array


def translated_labels(labels: list[Labels], own: tuple[str, ...], wanted: tuple[str, ...]) -> list[Labels]:
    """Labels by the classes that are wanted.

    Args:
        labels: of the parts of a file.
        own: the names that the file has for them; empty, or numbers, where it has none.
        wanted: all classes; labels without names are their places, or else their numbers counted from 1.
    """
    used, counts = np.unique(np.concatenate(labels), return_counts=True)
    if not len(used) or own == wanted:
        return labels
    has_names = own not in ((), numbered_classes(len(own)))
    if has_names and not 0 <= used[0] <= used[-1] < len(own):
        raise DatasetError(
            f"labels go from {used[0]} to {used[-1]}, and there are {len(own)} class_names: correct them"
        )
    found = {label: number_of(own[label] if has_names else str(label), wanted) for label in used.tolist()}
    by_name = {label: number for label, number in found.items() if number is not None}
    if has_names and len(by_name) < len(found):
        others = ", ".join(own[label] for label in found if label not in by_name)
        raise DatasetError(
            f"the class_names {printable(others)} are not among the classes {', '.join(wanted[:20])}: rename them"
        )

    def translate(present: list[int]) -> dict[int, int] | None:
        if all(label in by_name for label in present):
            return {label: by_name[label] for label in present}
        if (present[0], present[-1]) == (1, len(wanted)):
            return {label: label - 1 for label in present}
        return {label: label for label in present} if 0 <= present[0] <= present[-1] < len(wanted) else None

    deciding = deciding_label(dict(zip(found, counts.tolist(), strict=True)), translate)
    if deciding is not None:
        raise DatasetError(
            f"the only sample with label {deciding} decides which classes the other labels mean: "
            "number the labels from 0, and save the task's classes as class_names"
        )
    numbers = translate(list(found))
    if numbers is None:
        return labels  # LabelledData reports their range
    return [np.array(list(numbers.values()), dtype=np.int64)[np.searchsorted(used, values)] for values in labels]


def _open_published(dataset: "type[CIFAR10 | SVHN]", folder: Path, *, download: bool, **part: object) -> Any:
    """One part of a torchvision dataset. torchvision takes no timeout, so a download sets the sockets' default."""
    previous_timeout_s = socket.getdefaulttimeout()
    if download:
        socket.setdefaulttimeout(DOWNLOAD_TIMEOUT_S)
    try:
        return dataset(root=folder, download=download, **part)
    except (OSError, RuntimeError, HTTPException) as error:
        advice = "check the network and try again" if download else "allow the download on a machine with a network"
        raise DatasetError(
            f"{folder} doesn't hold the published files of {dataset.__name__} ({error}): put them there, or {advice}"
        ) from error
    finally:
        socket.setdefaulttimeout(previous_timeout_s)
