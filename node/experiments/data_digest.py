"""Identifies an experiment's data, so that a resumed experiment never mixes two versions of it."""

from collections.abc import Iterable
from hashlib import file_digest, sha256
from pathlib import Path

from bflnode.fl.data.samples import Shard


def data_digest(shards: Iterable[Shard]) -> str:
    """A hash of all samples and targets. Raw records stand for their embeddings, whose last bits vary by device."""
    digest = sha256()
    for data in (part for shard in shards for part in (shard.train, shard.test)):
        targets = data.labels if data.targets is None else data.targets
        digest.update(len(data).to_bytes(8) + data.record_digests().tobytes() + targets.tobytes())
    return digest.hexdigest()


def files_digest(path: Path) -> str:
    """A hash of a file, or of all files in a folder with their names. Raises `OSError`."""
    digest = sha256()
    for found in filter(Path.is_file, sorted(path.rglob("*")) if path.is_dir() else [path]):
        with found.open("rb") as file:
            digest.update(bytes(found.relative_to(path)) + b"\0" + file_digest(file, sha256).digest())
    return digest.hexdigest()
