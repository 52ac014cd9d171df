"""Data of dishonest clients, whose nodes are honest: they train on what is in their homes."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path

import numpy as np

from bflnode.consensus.codec.types import Hash
from bflnode.fl.aggregate.paa_prototypes import SampleLimits, parse_samples
from bflnode.fl.data.partition import subset
from bflnode.fl.data.samples import LabelledData, Shard, concatenated, load_shard, save_shard
from bflnode.fl.models.architectures import architecture
from bflnode.node.config.home import Home, read_seed
from bflnode.node.keys.sealing import open_sealed
from bflnode.storage.blob_store import BlobStore

LEFT = 10
"""Part of its data that a client keeps which trains on little."""

REPEATS = 9


def flip_labels(files: Sequence[Path]) -> None:
    """Give each class the label of its opposite."""

    def flipped(data: LabelledData) -> LabelledData:
        return replace(data, labels=data.classes - 1 - data.labels)

    for file in files:
        shard = load_shard(file)
        save_shard(file, Shard(flipped(shard.train), flipped(shard.test)))


def keep_little(files: Sequence[Path]) -> None:
    """Leave a tenth."""
    for file in files:
        shard = load_shard(file)
        save_shard(file, replace(shard, train=subset(shard.train, max(1, len(shard.train) // LEFT), seed=1)))


def repeat(files: Sequence[Path]) -> None:
    """Store each training sample nine times."""
    for file in files:
        shard = load_shard(file)
        save_shard(file, replace(shard, train=concatenated([shard.train] * REPEATS)))


def enlarge_last(files: Sequence[Path]) -> None:
    """Move half of every client's training data to the last one."""
    *others, last = files
    large = load_shard(last)
    for file in others:
        shard = load_shard(file)
        kept, given = np.array_split(np.random.default_rng(1).permutation(len(shard.train)), 2)
        save_shard(file, replace(shard, train=shard.train.take(kept)))
        large = replace(large, train=concatenated([large.train, shard.train.take(given)]))
    save_shard(last, large)


def use_twice(files: Sequence[Path]) -> None:
    """Give all clients the first one's data."""
    first, *others = files
    for file in others:
        save_shard(file, load_shard(first))


def split(files: Sequence[Path]) -> None:
    """Spread the first client's training data over all of them."""
    shard = load_shard(files[0])
    order = np.random.default_rng(1).permutation(len(shard.train))
    for file, part in zip(files, np.array_split(order, len(files)), strict=True):
        save_shard(file, replace(shard, train=shard.train.take(np.sort(part))))


def take_validation_set(files: Sequence[Path]) -> None:
    """Give clients the samples by which models are valued, as a requester could."""
    for file in files:
        home = Home(file.parents[1])
        (key,) = home.root.parent.glob("*/data/seals/*.key")
        task = home.load_genesis().tasks[0].specification
        model = architecture(task.architecture)
        opened = open_sealed(BlobStore(home.blobs).get(task.validation_set), Hash(read_seed(key)))
        samples = parse_samples(opened, SampleLimits(model.input_shape, model.classes))
        save_shard(file, Shard(samples, samples))


CHANGES: Mapping[str, Callable[[Sequence[Path]], None]] = {
    "flipped-labels": flip_labels,
    "little-data": keep_little,
    "repeated-data": repeat,
    "same-data": use_twice,
    "split-data": split,
    "validation-set": take_validation_set,
}
"""What becomes of the data of all clients of one owner."""

OF_ONE = ("same-data", "split-data")
"""Changes after which several clients have no more than the first one had."""
