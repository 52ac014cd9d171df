"""The samples that a recipe with its own `train` gets if it has no `load_data`. Importing this imports torch."""

import io
import json
from pathlib import Path
from typing import Any

import numpy as np
import torch
from numpy.typing import NDArray
from torch.utils.data import TensorDataset

from bflnode.fl.data.class_matching import with_classes
from bflnode.fl.data.samples import (
    DatasetError,
    LabelledData,
    as_float,
    load_shard,
    numbered_classes,
    read_npz,
    stored_form,
)
from bflnode.fl.data.stored_samples import SampleSplit
from bflnode.fl.data.user_loaders import Collate, as_given

AS_GIVEN = "as_given_test"
"""An array of this name marks a validation set from a program, whose uint8 inputs are not scaled."""

_NAME_TYPES = ("string", "large_string", "string_view", "bool")


def stored_split(path: Path, split: str, class_names: tuple[str, ...], collate: Collate | None = None) -> Any:
    """A `Dataset` of the "train" or "test" samples, whose labels index any `class_names`; raises `DatasetError`.

    A program's samples keep their shapes and values, and any `DataLoader`, which batches them with `collate`.
    A Hugging Face `Dataset` stays one. Imported images have pixels from 0 to 1.
    """
    if path.is_dir():
        raise DatasetError(
            "the recipe has no load_data, so it cannot read a folder: import the data with "
            "`bflnode data add NAME PATH`, or define load_data(path, split)"
        )
    data = _with_class_names(getattr(load_shard(path, exact=False), split), class_names)
    return as_given(_as_dataset(data), data, split, collate)


def copy_note(path: Path, samples: Any) -> str:
    """Advice for code that has failed on a split of `stored_split`; empty unless it replaces a program's object."""
    if path.is_dir() or (form := stored_form(path)) is None:
        return ""
    if form.hugging_face is not None:
        return numbering_note(path)
    kind = type(samples).__name__ + (f" over a {type(samples.dataset).__name__}" if hasattr(samples, "dataset") else "")
    return (
        f"`data` is a {kind} with copies of your samples, not the object that you gave. If your code needs that "
        'object\'s class or attributes, build it in load_data(path, split), and give each site "folder:PATH"'
    )


def numbering_note(path: Path) -> str:
    """Names the column of a Hugging Face `Dataset` whose values `stored_split` replaces by class numbers, if any."""
    if path.is_dir() or (form := stored_form(path)) is None or form.hugging_face is None or not form.has_classes:
        return ""
    target = form.hugging_face.target
    if json.loads(form.hugging_face.features)[target].get("dtype") not in _NAME_TYPES:
        return ""
    return (
        f"your code gets the column {target!r} as class numbers, with the names in its ClassLabel: if it needs the "
        "values as they are, rename that column"
    )


def _as_dataset(data: LabelledData) -> Any:
    if data.form is not None and data.form.hugging_face is not None:
        from bflnode.fl.data.hugging_face import restored_dataset  # imports pyarrow

        return restored_dataset(data)
    if data.trees is not None:
        return SampleSplit(data)
    if (form := data.form) is None:
        targets = data.labels if data.targets is None else data.targets.astype(np.float32)
        return TensorDataset(torch.tensor(as_float(data.inputs)), torch.tensor(targets))
    inputs = torch.tensor(data.inputs).reshape(len(data), *(form.sample_shape or data.input_shape))
    labels = torch.tensor(data.labels, dtype=torch.float32 if form.has_float_labels else torch.int64)
    return TensorDataset(inputs, labels[:, None] if form.has_label_axis else labels)


def named_classes(path: Path) -> tuple[str, ...]:
    """The class names of a stored dataset; empty for a folder, or if the classes are only numbered."""
    if path.is_dir():
        return ()
    train = load_shard(path, exact=False).train
    return (
        () if train.targets is not None or train.class_names == numbered_classes(train.classes) else train.class_names
    )


def validation_file(inputs: NDArray[Any], targets: NDArray[Any]) -> bytes:
    """The .npz of a program's validation set; raises `DatasetError`."""
    if inputs.shape[:1] != targets.shape[:1] or not all(one.dtype.kind in "biuf" for one in (inputs, targets)):
        raise DatasetError("a validation set needs two arrays of numbers: give one target for each input")
    arrays: dict[str, Any] = {"x_test": inputs, "y_test": targets, AS_GIVEN: np.ones(len(inputs), np.bool_)}
    np.savez(content := io.BytesIO(), **arrays)
    return content.getvalue()


def validation_split(path: Path) -> TensorDataset:
    """The pairs in a requester's validation set; raises `DatasetError`."""
    arrays = read_npz(path, ("x_test", "y_test", "targets_test", AS_GIVEN))
    if not {"x_test", "y_test"} <= arrays.keys():
        raise DatasetError("the validation set lacks x_test or y_test: save the inputs and targets so")
    inputs, targets = arrays["x_test"], arrays.get("targets_test", arrays["y_test"])
    if inputs.dtype == np.uint8 and AS_GIVEN not in arrays:
        inputs = as_float(inputs)
    tensors = (torch.tensor(one) for one in (inputs, targets))
    return TensorDataset(*(one.float() if one.dtype == torch.float64 else one for one in tensors))


def _with_class_names(data: LabelledData, names: tuple[str, ...]) -> LabelledData:
    """A site numbers only the classes that it has, so its labels are renumbered by name."""
    if not names or data.targets is not None or data.class_names in (names, numbered_classes(data.classes)):
        return data
    return with_classes(data, data.class_names, names)
