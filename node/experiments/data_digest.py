"""Identifies an experiment's data, so that a resumed experiment never mixes two versions of it."""

from collections.abc import Iterable
from hashlib import sha256

from bflnode.fl.data.samples import Shard


def data_digest(shards: Iterable[Shard]) -> str:
    """A hash of all samples and targets. Raw records stand for their embeddings, whose last bits vary by device."""
    digest = sha256()
    for data in (part for shard in shards for part in (shard.train, shard.test)):
        targets = data.labels if data.targets is None else data.targets
        digest.update(len(data).to_bytes(8) + data.record_digests().tobytes() + targets.tobytes())
    return digest.hexdigest()
