"""Gives a recipe the samples of a stored dataset in the form in which a program gave them."""

from collections.abc import Iterator
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Any

from .sample_trees import decode_sample
from .samples import DatasetError, LabelledData, load_shard, read_npz, stored_form
from .splitting import held_out


@dataclass(frozen=True)
class SampleSplit:
    """A map-style dataset. Each read returns a new copy, which the user's code may change."""

    data: LabelledData

    def __len__(self) -> int:
        return len(self.data)

    def __iter__(self) -> Iterator[Any]:
        return (self[index] for index in range(len(self)))

    def __getitem__(self, index: int) -> Any:
        if self.data.trees is None:
            return self._with_label_axis(index)
        if self.data.form is not None and self.data.form.hugging_face is not None:
            return self.hugging_face_rows[int(index)]
        try:
            return decode_sample(self.data.trees[index], int(self.data.labels[index]))
        except ValueError as error:
            raise DatasetError(f"sample {index} is damaged: add the dataset again") from error

    @cached_property
    def hugging_face_rows(self) -> Any:
        """The `datasets.Dataset`, if the samples were stored as one."""
        from .hugging_face import restored_dataset  # imports pyarrow

        return restored_dataset(self.data)

    def _with_label_axis(self, index: int) -> Any:
        import torch

        data, form = self.data, self.data.form
        assert form is not None, "only data from a program has a label axis"
        label = torch.tensor([data.labels[index]], dtype=torch.float32 if form.has_float_labels else torch.int64)
        return torch.tensor(data.inputs[index]).reshape(form.sample_shape or data.input_shape), label


@dataclass(frozen=True, slots=True)
class StoredSamples:
    """A dataset's splits.

    Attributes:
        train: the training samples.
        test: the test samples.
        class_names: empty unless each target is one class.
        has_stand_in: whether the only test sample is a copy of a training sample.
        sample_shape: as `Shard.sample_shape`.
    """

    train: SampleSplit
    test: SampleSplit
    class_names: tuple[str, ...]
    has_stand_in: bool
    sample_shape: tuple[int, ...]


def read_samples(path: Path) -> StoredSamples | None:
    """None for a folder, and for a dataset that is fully described by its inputs and labels; raises `DatasetError`."""
    if path.is_dir() or (form := stored_form(path)) is None:
        return None
    if not form.has_label_axis and not read_npz(path, ("trees_test",), is_mapped=True):
        return None
    shard = load_shard(path, exact=False)
    names = shard.train.class_names if form.has_classes else ()
    train, test = SampleSplit(shard.train), SampleSplit(shard.test)
    return StoredSamples(train, test, names, not len(held_out(shard)), form.sample_shape)
