"""Identifies an experiment's data, so that a resumed experiment never mixes two versions of it."""

from collections.abc import Iterable
from hashlib import sha256

from bflnode.fl.data.samples import Shard, input_digests


def data_digest(shards: Iterable[Shard]) -> str:
    """A hash of all samples and labels. Raw records stand for their embeddings, whose last bits vary by device."""
    digest = sha256()
    for data in (part for shard in shards for part in (shard.train, shard.test)):
        records = input_digests(data.inputs) if data.digests is None else data.digests
        digest.update(len(data).to_bytes(8) + records.tobytes() + data.labels.tobytes())
    return digest.hexdigest()
