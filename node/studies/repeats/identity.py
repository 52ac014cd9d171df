"""The identity of a request for a task, and the log of the requests that each task has answered.

An identity is a hash of the user's arguments and of the contents of the files that they name. Nothing that bflnode
derives may enter it. Later versions must compute the same hash, or they would pay for an earlier request again.
"""

import hashlib
import json
import os
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

from bflnode.fl.loaders.arrays import as_array
from bflnode.fl.models.model_file import digest_without_status
from bflnode.fl.recipes.folder import recipe_digest
from bflnode.fl.recipes.installation import RecipeError
from bflnode.fl.support.text_file import parse_json
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.node.config.home import Home, expanded
from bflnode.node.ingest.examples import PREFIX, split_source
from bflnode.node.support.private_files import make_private_folder
from bflnode.node.tasks.task_file import flatten
from bflnode.storage.durable import is_present, sync_folder
from bflnode.storage.errors import disk_errors

_SAMPLE_KEYS = ("probe", "validation")

_FILE_KEYS = ("initial", "evaluate", "schema")


def with_contents(settings: Mapping[str, Any], folder: Path) -> dict[str, Any]:
    """The settings by dotted key, with a hash in place of each file, folder or array. Paths start at `folder`."""
    return {key: _content(key, value, folder) for key, value in flatten(settings).items()}


def request_identity(contents: Mapping[str, Any]) -> str:
    """The hash of settings from `with_contents`, together with any other arguments."""
    return hashlib.sha256(json.dumps(contents, sort_keys=True, default=str).encode()).hexdigest()


def _content(key: str, value: object, folder: Path) -> object:
    """A value that names no file, such as a task or a built-in encoder, stands for itself."""
    if isinstance(value, Schema):
        return hashlib.sha256(value.to_bytes()).hexdigest()
    if key in _SAMPLE_KEYS and isinstance(value, list | tuple):
        return [_array_digest(one) for one in value]
    if not value or not isinstance(value, str):
        return value
    kind, place = split_source(value, folder) if key in _SAMPLE_KEYS else ("", value)
    if not place:
        return value.removeprefix(PREFIX)
    if key not in (*_FILE_KEYS, *_FOLDER_DIGESTS):
        return value
    with suppress(OSError, RecipeError):  # drafting reports a file that the task needs and that cannot be read
        path = folder / expanded(place)
        if path.is_file():
            return [kind, _file_digest(path)]
        if path.is_dir() and key in _FOLDER_DIGESTS:
            return [kind, _FOLDER_DIGESTS[key](path)]
    return value


def _array_digest(values: Any) -> list[object]:
    array = as_array(values)
    content = repr(array.tolist()).encode() if array.dtype.hasobject else array.tobytes()
    return [str(array.dtype), array.shape, hashlib.sha256(content).hexdigest()]


def _file_digest(path: Path) -> str:
    with path.open("rb") as file:
        return digest_without_status(file)


def _folder_digest(top: Path) -> str:
    return request_identity(dict(_file_digests(top)))


_FOLDER_DIGESTS: Mapping[str, Callable[[Path], str]] = {
    **dict.fromkeys((*_SAMPLE_KEYS, "encoder"), _folder_digest),
    "recipe": recipe_digest,
}
"""The settings that may name a folder. A recipe's own hash leaves out the files that tools create."""


def _file_digests(top: Path) -> Iterator[tuple[str, str]]:
    """The hash of each file by its relative path, without hidden ones. A linked folder is read once."""
    visited = set()
    for place, folders, names in os.walk(top, followlinks=True):
        is_new = (real := os.path.realpath(place)) not in visited
        visited.add(real)
        folders[:] = sorted(name for name in folders if is_new and not name.startswith("."))
        for path in (Path(place, name) for name in names if is_new and not name.startswith(".")):
            if path.is_file() and os.access(path, os.R_OK):
                yield path.relative_to(top).as_posix(), _file_digest(path)


@dataclass(frozen=True, slots=True)
class LoggedRequest:
    """A request, and the task that answered it.

    Attributes:
        identity: from `request_identity`.
        dataset: see `Call.dataset`.
        version: of bflnode.
        weights: the id of the initial model that this version built for the request.
        task: the task's id. It is logged before the transaction is sent, and so may be in no block.
        is_new: whether the task was published for this request, and not reused.
    """

    identity: str
    dataset: str
    version: str
    weights: str
    task: str
    is_new: bool


class RequestLog:
    """A home's requests, as one line of JSON each."""

    def __init__(self, home: Home) -> None:
        self._path = home.drafts / "requests.jsonl"

    def entries(self) -> list[LoggedRequest]:
        """All requests, oldest first."""
        entries = []
        with disk_errors(self._path, "reading the earlier requests"):
            lines = self._path.read_bytes().splitlines() if is_present(self._path) else []
        for line in lines:
            with suppress(ValueError, TypeError):  # cut off by a crash, and so never sent
                entries.append(LoggedRequest(**parse_json(line)))
        return entries

    def add(self, entry: LoggedRequest) -> None:
        """Append a request durably."""
        with disk_errors(self._path, "recording the request"):
            make_private_folder(self._path.parent)
            with self._path.open("ab", buffering=0) as file:
                file.write(b"\n" + json.dumps(asdict(entry)).encode())
                os.fsync(file.fileno())
            sync_folder(self._path.parent)
