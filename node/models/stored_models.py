"""Names, finds and checks the files that `personal_models` writes, without importing datasets or tensors."""

import re
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from bflnode.consensus.codec.blob import manifest_of
from bflnode.node.api.site_model_types import LOCAL_ONLY, PERSONALISED
from bflnode.node.config.home import Home
from bflnode.storage.durable import matching_paths
from bflnode.storage.errors import disk_errors

_SUFFIXES: dict[str, str] = {PERSONALISED: "personal", LOCAL_ONLY: "local"}

_NAME = re.compile(r"(?P<task>[0-9a-f]{64})(\.(?P<round>[0-9]+)\.(?P<id>[0-9a-f]{64}))?\.(personal|local)")

_PIECE_BYTES = 2**20
"""Hashed at once, so that the node never holds a large model in memory."""

_READ_ATTEMPTS = 3
"""A running task may replace a file between the listing and the read."""

RESTORE_ADVICE = "restore the file from a backup, or delete it"


class DamagedModelError(ValueError):
    """A stored model does not have the content id in its name."""


@dataclass(frozen=True, slots=True)
class StoredModel:
    """A personalised or local-only model on this disk. A file of format 6 has no `id`."""

    kind: str
    task: str
    round: int | None
    id: str
    path: Path

    def check(self, content: bytes | None = None) -> None:
        """Raise `DamagedModelError` unless the file, or its given content, has the id. Also raises `OSError`."""
        found = _file_id(self.path) if content is None else manifest_of([content]).id.hex()
        if self.id not in ("", found):
            raise DamagedModelError(f"the {self.kind} model {self.path} is damaged")


def stored_models(home: Home, kind: str, task: str = "") -> list[StoredModel]:
    """The unchecked models of one kind, of a task or of all, by round."""
    with disk_errors(home.own_models, f"looking for {kind} models"):
        paths = matching_paths(home.own_models.absolute(), f"{task}*.{_SUFFIXES[kind]}")
    found = []
    for path in paths:
        if name := _NAME.fullmatch(path.name):
            number = int(name["round"]) if name["id"] else _unnamed_round(home, name["task"])
            found.append(StoredModel(kind, name["task"], number or None, name["id"] or "", path))
    return sorted(found, key=lambda one: one.round or 0)


def latest_model(home: Home, kind: str, task: str) -> StoredModel | None:
    """The unchecked model of a task's latest round."""
    return next(reversed(stored_models(home, kind, task)), None)


def read_latest_model(home: Home, kind: str, task: str) -> tuple[StoredModel, bytes] | None:
    """`latest_model` with its checked weights; raises as `StoredModel.check`."""
    for _ in range(_READ_ATTEMPTS):
        if (stored := latest_model(home, kind, task)) is None:
            break
        try:
            weights = stored.path.read_bytes()
        except FileNotFoundError:
            continue
        stored.check(weights)
        return stored, weights
    return None


def _unnamed_round(home: Home, task: str) -> int:
    """The round of a format 6 file. Averages are backed up with it, so they overrule the journal."""
    from bflnode.node.journal import Journal

    rounds = [path.name.split(".")[1] for path in home.own_models.glob(f"{task}.*.average")]
    if averaged := [int(number) for number in rounds if number.isdecimal()]:
        return max(averaged)
    folders = filter(Path.is_dir, (home.rounds, *home.chain.parent.glob("previous/*/data/rounds")))
    entries = (entry for folder in folders for entry in Journal(folder).entries(task=bytes.fromhex(task)))
    return max((entry.number for entry in entries if "post" in entry.metrics), default=0)


def _file_id(path: Path) -> str:
    with path.open("rb") as file:
        return manifest_of(iter(partial(file.read, _PIECE_BYTES), b"")).id.hex()


def model_path(home: Home, kind: str, task: str, number: int, source: Path, file_id: str = "") -> Path:
    """The path for storing the file `source` as a round's model. The file is hashed unless its id is given."""
    return home.own_models.absolute() / f"{task}.{number}.{file_id or _file_id(source)}.{_SUFFIXES[kind]}"
