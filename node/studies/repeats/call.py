"""The arguments of a request for a task before any default, and the records of calls that version 0.7.0 kept."""

import hashlib
import json
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from bflnode.node.config.home import Home
from bflnode.node.studies.own_code import OwnCode
from bflnode.node.tasks.task_file import flatten
from bflnode.storage.durable import write_durably
from bflnode.storage.errors import disk_errors


@dataclass(frozen=True, slots=True)
class Call:
    """The caller's own choices.

    Attributes:
        settings: spelled as in a task file. The schema, the encoder and the recipe are compared by content instead.
        data: the dataset's name, if the caller gave one.
        code: the caller's own model, if it was given as objects.
        identity: the `request_identity` of all arguments and files. Without one, the call is not logged.
        dataset: a hash of the input shape, classes and dictionary of the home's dataset, if the task follows them.
    """

    settings: Mapping[str, Any]
    data: str = ""
    code: OwnCode | None = None
    identity: str = ""
    dataset: str = ""

    @property
    def is_named(self) -> bool:
        """Whether the caller chose the task's name."""
        return bool(self.settings.get("name"))

    def gives(self, key: str) -> bool:
        """Whether the caller chose the setting with this dotted key, or any setting of this section."""
        return key in self.settings or key in flatten(self.settings)


class CallRecords:
    """A file for each training task, with the hash of each call that returned it. Versions up to 0.6.0 kept none.

    The hash leaves out the call's files, so it only decides for tasks that were published before the `RequestLog`.
    """

    def __init__(self, home: Home) -> None:
        self._drafts = home.drafts

    def digest(self, call: Call) -> str:
        """The call's hash, which stays the same when the home moves."""
        settings = {
            key: value.removeprefix(str(self._drafts)) if isinstance(value, str) else value
            for key, value in call.settings.items()
        }
        return hashlib.sha256(json.dumps([settings, call.data], sort_keys=True, default=str).encode()).hexdigest()

    def digests(self, task: str) -> list[str]:
        """The hashes of the calls that returned the task with this id; empty if it has no record."""
        file = self._file(task)
        with disk_errors(file, "reading the task's calls"):
            return file.read_text("ascii", errors="replace").split() if file.exists() else []

    def add(self, task: str, call: Call) -> None:
        """Record that a call has returned a task."""
        file, known, digest = self._file(task), self.digests(task), self.digest(call)
        if digest not in known:
            with disk_errors(file, "recording the call"):
                file.parent.mkdir(parents=True, exist_ok=True)
                write_durably(file, "\n".join([*known, digest, ""]).encode())

    def _file(self, task: str) -> Path:
        return self._drafts / "calls" / task
