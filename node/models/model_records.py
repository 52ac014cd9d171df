"""Lasting fingerprints of a site's models, which recognise a file after its model or data has been deleted.

data/privacy/models/KEY.json   the records of one export or stored model; written once, and never deleted or sent

A record has only hashes and shapes. It omits the hash of a site's bias where it can, because trying all class counts
would invert that hash.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Self

from pydantic import ConfigDict, TypeAdapter, ValidationError

from bflnode.fl.tensors.fingerprints import Fingerprint, differs_only_in_bias
from bflnode.node.config.home import KEY_MODE, Home, HomeError
from bflnode.node.privacy.held import ensure_folder
from bflnode.storage.durable import is_present, matching_paths, write_durably
from bflnode.storage.errors import disk_errors


@dataclass(frozen=True, slots=True)
class ModelRecord:
    """The fingerprint of one of a site's models.

    Attributes:
        kind: such as `local-only model`.
        task: the id of its task.
        tensors: the site's own tensors; with `is_bias_only`, those of the shared model.
        is_bias_only: whether the site's model is a shared model with another bias.
        fitted_ms: when it was fitted to the dataset; None if it may hold any data that its task has used.
    """

    kind: str
    task: str
    tensors: Fingerprint
    is_bias_only: bool = False
    fitted_ms: int | None = None

    @classmethod
    def of(
        cls, kind: str, task: str, model: Fingerprint, public: Sequence[Fingerprint], fitted_ms: int | None = None
    ) -> Self:
        """The record of a model, given the models of its task that all members have."""
        for shared in public:
            if differs_only_in_bias(model, shared):
                return cls(kind, task, shared, is_bias_only=True)
        own = model.difference(*public)
        matrices = frozenset(one for one in own if len(one.shape) > 1)
        return cls(kind, task, matrices or own, fitted_ms=fitted_ms)


_RECORDS = TypeAdapter(list[ModelRecord], config=ConfigDict(ser_json_bytes="hex", val_json_bytes="hex"))


def has_records(home: Home, key: str) -> bool:
    """Whether `save_records` has been called with this key."""
    return is_present(_path(home, key))


def save_records(home: Home, key: str, records: list[ModelRecord]) -> None:
    """Store records durably, unless the key has some already. Raises `StorageError`."""
    if not has_records(home, key):
        ensure_folder(home.model_records.parent)
        ensure_folder(home.model_records)
        with disk_errors(home.model_records, "writing the fingerprint of a model"):
            write_durably(_path(home, key), _RECORDS.dump_json(records), mode=KEY_MODE)


def load_records(home: Home) -> list[ModelRecord]:
    """All records, starting with those of the oldest data. Raises `HomeError`."""
    records = []
    for path in matching_paths(home.model_records, "*.json"):
        try:
            records += _RECORDS.validate_json(path.read_bytes())
        except (OSError, ValidationError) as error:
            raise HomeError(
                f"{path} cannot be read: restore it from a backup, or delete it and check yourself that the task's "
                "model is not one of this site's"
            ) from error
    return sorted(records, key=lambda one: one.fitted_ms or 0)


def _path(home: Home, key: str) -> Path:
    return home.model_records / f"{key}.json"
