"""Reads the models and samples that jobs name, and writes their results. Errors name the file."""

import mmap
import os
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from bflnode.fl.interpolation import between
from bflnode.fl.momentum import looked_ahead
from bflnode.fl.samples import LabelledData, load_shard
from bflnode.fl.task_model import TaskModel
from bflnode.fl.weights import InvalidWeights, parse, serialize
from bflnode.storage.durable import atomic_file
from bflnode.storage.errors import disk_errors

from .worker_protocol import LookAhead, Memory

PARTIAL_SUFFIX = ".partial"
"""A fixed name, so that what a killed worker leaves is overwritten by the next attempt instead of piling up."""


def read_prior(path: str) -> LabelledData | None:
    """The data whose label prior predicts, where there is one."""
    return load_shard(Path(path), exact=False).train if path else None


def read_samples(path: Path, chosen: TaskModel, **bounds: int) -> LabelledData:
    """A sample file, which may be hostile."""
    from bflnode.fl.prototypes import SampleLimits, parse_samples

    with _naming(path):
        return parse_samples(_map(path), SampleLimits(chosen.network.input_shape, chosen.classes, **bounds))


@contextmanager
def mapped_models(paths: Sequence[str], chosen: TaskModel) -> Iterator[list[memoryview]]:
    """Model files mapped into memory, not read: 256 of ResNet-18 are 11 GB.

    When the block finds bytes that aren't a model, the error names the file.
    """
    models = [_map(Path(path)) for path in paths]
    try:
        yield models
    except InvalidWeights:
        for path, model in zip(paths, models, strict=True):
            with _naming(Path(path)):
                parse(model, chosen.table)
        raise


@contextmanager
def combined_model(path: str, other: LookAhead | Memory | None, chosen: TaskModel) -> Iterator[bytes | memoryview]:
    """A model's canonical weights, with what another says of them; where one is absurd, with what could be trained."""
    from bflnode.fl.training import trainable

    with mapped_models([path] if other is None else [path, other.path], chosen) as mapped:
        if other is None:
            yield mapped[0]
        else:
            received, second = (parse(trainable(chosen.network, bytes(model)), chosen.table) for model in mapped)
            combine = looked_ahead if isinstance(other, LookAhead) else between
            yield serialize(combine(received, second, other.share))


def _map(path: Path) -> memoryview:
    """A file's bytes; the mapping ends with the last reference to it, tensors that look into it included."""
    with path.open("rb") as file:
        if os.fstat(file.fileno()).st_size == 0:
            return memoryview(b"")
        return memoryview(mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ))


@contextmanager
def _naming(path: Path) -> Iterator[None]:
    """Say which file it is that isn't weights or samples."""
    try:
        yield
    except InvalidWeights as error:
        raise ValueError(f"{path}: {error}") from error


def write_result(path: Path, data: bytes) -> int:
    """Write a file that appears whole or not at all, even if the machine stops; returns its size."""
    with disk_errors(path, "writing the result of a job"), atomic_file(path, suffix=PARTIAL_SUFFIX) as file:
        file.write(data)
    return len(data)
