"""The data reader's warnings in a trial's folder.

They can quote single cells, so they are kept in one private file that a withdrawal deletes. `testnet.json` and
`report.json` only refer to that file; version 0.8.0 wrote the warnings into both.
"""

import json
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from bflnode.fl.support.text_file import parse_json
from bflnode.storage.durable import sync_folder, write_durably
from bflnode.storage.errors import disk_errors

from .home import KEY_MODE

NOTES_FILE = "_warnings.json"
"""No site's name starts with an underscore."""

_REFERENCE = f"The warnings about the data can quote cells, so only {NOTES_FILE} has them, until a withdrawal."


def save_notes(folder: Path, notes: Sequence[str]) -> None:
    """Write the private file, if there are warnings."""
    if _has_warnings(notes):
        write_durably(folder / NOTES_FILE, json.dumps(notes, indent=2).encode(), mode=KEY_MODE)


def without_notes(document: dict[str, Any]) -> dict[str, Any]:
    """A testnet's description or report as it is stored."""
    return _with(document, [_REFERENCE]) if _notes_in(document) else document


def with_notes(document: dict[str, Any], folder: Path) -> dict[str, Any]:
    """Undo `without_notes`. The reference stays if the file was deleted, or this user cannot read it."""
    if _notes_in(document):
        with suppress(OSError, ValueError):
            return _with(document, parse_json((folder / NOTES_FILE).read_bytes()))
    return document


def files_with_notes(folder: Path) -> list[Path]:
    """The files of a testnet's folder that have warnings; raises `StorageError`."""
    found = [folder / NOTES_FILE] if (folder / NOTES_FILE).exists() else []
    for path in (folder / "testnet.json", folder / "report.json"):
        with disk_errors(path, "searching for quoted cells"), suppress(FileNotFoundError, ValueError):
            if _has_warnings(_notes_in(parse_json(path.read_bytes()))):
                found.append(path)
    return found


def delete_notes(folder: Path) -> None:
    """Delete the warnings from all of these files; raises `StorageError`."""
    for path in files_with_notes(folder):
        with disk_errors(path, "deleting quoted cells"):
            if path.name == NOTES_FILE:
                path.unlink()
                sync_folder(folder)
            else:
                text = json.dumps(without_notes(parse_json(path.read_bytes())), indent=2) + "\n"
                write_durably(path, text.encode())


def _has_warnings(notes: Sequence[str]) -> bool:
    return any(note != _REFERENCE for note in notes)


def _notes_in(document: object) -> list[str]:
    samples = document.get("samples") if isinstance(document, dict) else None
    return list(samples.get("notes", ())) if isinstance(samples, dict) else []


def _with(document: dict[str, Any], notes: list[str]) -> dict[str, Any]:
    return {**document, "samples": {**document["samples"], "notes": notes}}
