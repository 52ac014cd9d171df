"""Changing values in a TOML file that a person edits, with its comments and layout kept."""

import logging
from collections.abc import Mapping, MutableMapping
from contextlib import suppress
from pathlib import Path
from typing import Any

import tomli_w

from bflnode.fl.support.text_file import NO_BREAK_SPACE, decode, parse_toml_text

from .toml_file import TomlFileError, parse_table

_log = logging.getLogger(__name__)


def edited_toml(content: bytes, changes: Mapping[str, Any], path: Path) -> bytes:
    """A file's content with nested changes applied; None removes a key.

    The result is checked with the parser that reads the file later. If the layout cannot be kept, the values are.

    Raises:
        TomlFileError: it isn't TOML, or has a value where the changes have a table.
    """
    import tomlkit
    from tomlkit.exceptions import TOMLKitError

    expected, text = parse_table(content, path), decode(content)
    _apply(expected, changes, path)
    for source in (text, text.replace(NO_BREAK_SPACE, " ")):
        with suppress(TOMLKitError, ValueError):
            document = tomlkit.parse(source)
            _apply(document, changes, path)
            if parse_toml_text(result := document.as_string()) == expected:
                return result.encode()
    _log.warning("the comments and the layout of %s could not be kept", path)
    return tomli_w.dumps(expected).encode()


def _apply(table: MutableMapping[str, Any], changes: Mapping[str, Any], path: Path) -> None:
    for key, value in changes.items():
        if value is None:
            table.pop(key, None)
        elif not isinstance(value, Mapping):
            table[key] = list(value) if isinstance(value, tuple) else value
        elif key not in table:
            new: dict[str, Any] = {}
            _apply(new, value, path)
            if new:
                table[key] = new
        elif isinstance(table[key], MutableMapping):
            _apply(table[key], value, path)
        else:
            raise TomlFileError(f"{path}: {key} must be a section, written as [{key}]")
