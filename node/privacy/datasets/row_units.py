"""Stored datasets whose privacy unit is the row. Versions up to 0.12.0 stored a table so unless `--unit` was given."""

from collections.abc import Iterator
from dataclasses import replace
from functools import lru_cache
from pathlib import Path

from bflnode.fl.data.samples import Shard, read_npz
from bflnode.fl.tables.checks.changes import REPEATED
from bflnode.fl.tables.schemas.mapping import NO_UNIT, declares_no_unit
from bflnode.fl.tables.schemas.stored_mapping import without_no_unit
from bflnode.node.ingest.datasets import MAX_REMEMBERED
from bflnode.node.privacy.ledger import LedgerEntry
from bflnode.node.privacy.policy import PolicyError
from bflnode.storage.durable import is_regular_file


def check_repeated_persons(path: Path, entry: LedgerEntry) -> None:
    """Refuse a new private task a table that would protect single rows of persons who have several.

    Raises:
        PolicyError: an identifier repeated in the table's file.
        DatasetError: the dataset at `path` is damaged.
    """
    if entry.version and not entry.unit and is_regular_file(path) and _has_repeated_persons(path, entry.version):
        raise PolicyError(
            f"an identifier repeats in dataset {entry.dataset}, whose privacy unit is the row, so the epsilon would "
            f"not hold for a person: import its file again with `bflnode data add {entry.dataset} FILE --force`, which "
            f"sets the unit. Add --unit {NO_UNIT} if each row is a different person"
        )


def is_declared_by_row(shard: Shard) -> bool:
    """Whether the owner has said that each record of a dataset is a different person."""
    return not shard.unit and declares_no_unit(shard.answers)


def forms_without_unit(shard: Shard) -> Iterator[Shard]:
    """An export as versions up to 0.12.0 read it without `--unit`, if that differs."""
    if shard.train.person_keys is None and (shard.unit or is_declared_by_row(shard)):
        train, test = (replace(part, units=None) for part in (shard.train, shard.test))
        yield replace(shard, train=train, test=test, unit="", answers=without_no_unit(shard.answers))


@lru_cache(maxsize=MAX_REMEMBERED)
def _has_repeated_persons(path: Path, _version: str) -> bool:
    arrays = read_npz(path, ("changes_train", "changes_test"), is_mapped=True)
    return any((changes[:, -1] == REPEATED).any() for changes in arrays.values())
