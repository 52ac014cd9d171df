"""A recipe's files as the JSON text that a model file carries. Nothing here runs them.

    {"recipe.py": "TEXT", "data/table.npy": {"base64": "..."}}

That text comes from anybody, so its names and sizes are checked before a file is written.
"""

import base64
import json
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from bflnode.fl.support.characters import is_printable

from .folder import MAX_DEPTH, MAX_FILES, possible_data, recipe_digest, recipe_files, stored_digest, stored_files
from .installation import RecipeError

MAX_CODE_BYTES = 2**20
"""All files together. A person can review that much, and a larger recipe contains data or weights."""

_MAX_TEXT = 8 * MAX_CODE_BYTES
"""JSON needs up to six characters for a byte, and the names need room too."""

_DAMAGED = "its code is damaged or was changed: get the file again, or use the recipe's own folder"


class CodeError(ValueError):
    """Carried code that is malformed, or is not the recipe that its model names."""


def packed_code(folder: Path, digest: str) -> str:
    """The files that a recipe's hash covers; empty if they exceed `MAX_CODE_BYTES`.

    Raises:
        RecipeError: the folder cannot be read, has another hash, or has files that may hold data.
    """
    if sum((folder / name).stat().st_size for name in recipe_files(folder, digest)) > MAX_CODE_BYTES:
        return ""
    with tempfile.TemporaryDirectory(prefix="bflnode-recipe-") as copy:
        if recipe_digest(folder, Path(copy), digest) != digest:
            raise RecipeError(f"{folder} is not the recipe {digest[:12]}")
        if others := possible_data(Path(copy)):
            raise RecipeError(f"it has files that may hold data ({others}), so the export is as with --no-code")
        files = read_files(Path(copy))
    if not all(map(_is_safe, files)):
        raise RecipeError(f"{folder} has a file name with a backslash, a colon or a control character")
    return json.dumps({name: _entry(content) for name, content in files.items()}, ensure_ascii=False)


def carried_files(text: str, digest: str) -> dict[str, bytes]:
    """The files of `packed_code` by their safe relative names; raises `CodeError` unless they have that hash."""
    try:
        entries = json.loads(text) if len(text) <= _MAX_TEXT else {}
        files = {name: _content(entry) for name, entry in entries.items()}
    except (ValueError, TypeError, KeyError, AttributeError, RecursionError) as error:
        raise CodeError(_DAMAGED) from error
    if len(files) > MAX_FILES or sum(map(len, files.values())) > MAX_CODE_BYTES or not all(map(_is_safe, files)):
        raise CodeError(_DAMAGED)
    try:
        with temporary_folder(files) as folder:
            # A file that the hash ignores, such as bytecode, must not reach a reviewer's folder.
            is_recipe = set(stored_files(folder)) == set(files) and stored_digest(folder) == digest
    except (RecipeError, FileExistsError, NotADirectoryError, IsADirectoryError) as error:
        raise CodeError(_DAMAGED) from error
    if not is_recipe:
        raise CodeError(_DAMAGED)
    return files


def read_files(folder: Path) -> dict[str, bytes]:
    """The contents of the files in a recipe's copy, by name."""
    return {name: (folder / name).read_bytes() for name in stored_files(folder)}


def write_files(files: Mapping[str, bytes], folder: Path) -> None:
    """Write files with safe names; raises `OSError` instead of overwriting one."""
    for name, content in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        with (folder / name).open("xb") as file:
            file.write(content)


@contextmanager
def temporary_folder(files: Mapping[str, bytes]) -> Iterator[Path]:
    """A folder with these files, which ends with the block."""
    with tempfile.TemporaryDirectory(prefix="bflnode-recipe-") as folder:
        write_files(files, Path(folder))
        yield Path(folder)


def _is_safe(name: str) -> bool:
    parts = name.split("/")
    is_plain = is_printable(name) and "\\" not in name and ":" not in name
    are_names = is_plain and all(part not in ("", ".", "..") and len(part.encode()) <= 255 for part in parts)
    return are_names and len(parts) <= MAX_DEPTH + 1 and len(name.encode()) <= 2048  # within the limits of a path


def _entry(content: bytes) -> str | dict[str, str]:
    try:
        return content.decode()
    except UnicodeDecodeError:
        return {"base64": base64.b64encode(content).decode()}


def _content(entry: str | dict[str, str]) -> bytes:
    return entry.encode() if isinstance(entry, str) else base64.b64decode(entry["base64"], validate=True)
