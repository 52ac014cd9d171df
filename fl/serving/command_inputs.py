"""Reads the files of `model predict` and `model eval --data` by a model's input record."""

from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data._input_record import InputRecord
from bflnode.fl.data.manifest import Preprocessing
from bflnode.fl.data.samples import DatasetError, LabelledData, is_saved_shard, naming, read_npz
from bflnode.fl.encoders import load_encoder
from bflnode.fl.images.labels import LabelOptions
from bflnode.fl.images.listing import list_images
from bflnode.fl.loaders.array_labels import read_array_labels
from bflnode.fl.loaders.datasets import translated_labels

from .own_model import MAX_INPUT_VALUES
from .preparation import Consumer, as_given, is_recorded, prepare
from .raw_images import TransformedImages, with_added_axes
from .unlabelled import ARRAY_SUFFIX, Unlabelled, takes_text

Array = NDArray[Any]


@dataclass(frozen=True, slots=True, kw_only=True)
class CommandInputs:
    """A model as a command applies it. Methods raise `ValueError`.

    Transformed images are never all in memory. They come with their outputs instead, and with inputs of width 0.

    Attributes:
        record: the model's.
        consumer: the model, for `prepare`.
        preprocessing: its encoder and intensity range.
        function: gives its outputs for a block of samples, and checks their shape.
        is_table: whether it takes a table.
        prepared: the option `--prepared`.
    """

    record: InputRecord | None
    consumer: Consumer
    preprocessing: Preprocessing
    function: Callable[[Array], Array]
    is_table: bool = False
    prepared: bool = False

    def unlabelled(self, path: Path) -> tuple[Unlabelled, Array | None] | None:
        """The samples of a file with any outputs; None if they are to be read as imported data is."""
        found = self._prepare(path)
        if isinstance(found, TransformedImages):
            inputs, outputs = self._streamed(found)
            return Unlabelled("image", found.names, inputs), outputs
        if isinstance(found, np.ndarray):
            found = Unlabelled("sample", range(len(found)), found)
        return (replace(found, inputs=self._samples(found.inputs)), None) if isinstance(found, Unlabelled) else None

    def labelled(
        self,
        path: Path | None,
        names: tuple[str, ...],
        target: str,
        read: Callable[[], LabelledData],
        stored: bytes = b"",
    ) -> tuple[LabelledData, Array | None]:
        """Labelled samples with any outputs.

        Args:
            path: a folder or archive of images, or an .npz; None for other data.
            names: the model's classes.
            target: the label column of images.
            read: reads the data by the rules for importing it.
            stored: as in `LabelOptions`.
        """
        if path is not None and is_recorded(self.record) and path.suffix.lower() != ARRAY_SUFFIX:
            if isinstance(found := self._prepare(path), TransformedImages):
                return self._labelled_images(found, path, names, LabelOptions(target=target, stored=stored))
        elif path is not None and is_recorded(self.record) and (pair := _labelled_arrays(path, names)) is not None:
            found = self._prepare(pair[0])
            inputs, outputs = self._streamed(found) if isinstance(found, TransformedImages) else self._applied(found)
            return LabelledData(inputs, pair[1], names), outputs
        samples = read()
        found = self._prepare(samples.inputs)
        if not isinstance(found, TransformedImages):
            return samples, self.function(samples.inputs) if self.consumer.is_own else None
        inputs, outputs = self._streamed(found)
        return replace(samples, inputs=inputs), outputs

    def _labelled_images(
        self, images: TransformedImages, path: Path, names: tuple[str, ...], options: LabelOptions
    ) -> tuple[LabelledData, Array | None]:
        listing = list_images(path, names, options)
        for note in listing.notes:
            self.consumer.warn(f"{path}: {note}")
        images = images.of([listing])
        inputs, outputs = self._streamed(images)
        by_name = {str(entry.path): entry for entry in listing.entries}
        entries = [by_name[name] for name in images.names]
        units = np.array([entry.patient for entry in entries], np.uint64) if listing.unit else None
        return LabelledData(inputs, np.array([entry.label for entry in entries], np.int64), names, units=units), outputs

    def _prepare(self, inputs: Any) -> Any:
        preprocessing = self.preprocessing
        has_own_reader = self.is_table or takes_text(preprocessing) or preprocessing.intensity is not None
        if has_own_reader and not self.consumer.is_own:
            return inputs
        found = prepare(self.record, inputs, self.consumer, prepared=self.prepared)
        return inputs if has_own_reader and not self.prepared else found

    def _samples(self, inputs: Array) -> Array:
        """An array as the model's function takes it."""
        if self.preprocessing.encoder is not None and not (self.prepared and self.consumer.is_own):
            if inputs.ndim != 4:
                raise DatasetError(f"the images have the shape {inputs.shape}: give (samples, channels, height, width)")
            return load_encoder(self.preprocessing.encoder).encode_images(inputs)
        if inputs.dtype == np.int64 and not self.consumer.is_own:
            if self.consumer.shape[:2] != (1, 1):
                raise DatasetError("the inputs are integers: give pixels as uint8, and other values as floats")
            inputs = inputs.astype(np.float32)
        return with_added_axes(inputs, self.consumer.shape) if self.consumer.reads_images else inputs

    def _streamed(self, images: TransformedImages) -> tuple[Array, Array | None]:
        if self.preprocessing.encoder is not None:
            return images.apply(load_encoder(self.preprocessing.encoder).encode_images, MAX_INPUT_VALUES), None
        outputs = images.apply(self.function, MAX_INPUT_VALUES)
        return _no_inputs(len(outputs)), outputs

    def _applied(self, inputs: Array) -> tuple[Array, Array | None]:
        samples = self._samples(inputs)
        return (samples, None) if self.preprocessing.encoder else (_no_inputs(len(samples)), self.function(samples))


def _no_inputs(count: int) -> Array:
    return np.empty((count, 1, 1, 0), np.float32)


def _labelled_arrays(path: Path, names: tuple[str, ...]) -> tuple[Array, Array] | None:
    """The inputs of a user's .npz as they are, and their labels; None for any other file, such as a stored dataset."""
    arrays = read_npz(path, ("x_train", "y_train", "x_test", "y_test", "x", "y", "class_names"))
    pairs = [("x_train", "y_train"), ("x_test", "y_test")] if "x_train" in arrays else [("x", "y")]
    if is_saved_shard(path) or any(key not in arrays for pair in pairs for key in pair):
        return None
    with naming(path):
        own = tuple(map(str, arrays.get("class_names", np.array([])).ravel()))
        labels, masks, own = read_array_labels({key: arrays[key] for _, key in pairs}, own, names)
        parts = [as_given(arrays[key], key) for key, _ in pairs]
        are_paired = all(len(part) == len(mask) for part, mask in zip(parts, masks, strict=True))
        if not are_paired or len({(part.dtype, part.shape[1:]) for part in parts}) > 1:
            raise DatasetError("give one label for each sample, and samples of one type and shape")
        inputs = np.concatenate([part[mask] for part, mask in zip(parts, masks, strict=True)])
        return inputs, np.concatenate(translated_labels(labels, own, names))
