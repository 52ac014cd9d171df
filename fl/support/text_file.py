"""Text files that people edit, read as whatever program saved them.

What belongs here: from a file's bytes to its text, and from text in TOML or JSON to its values. What those say is its
reader's business.
"""

import json
import os
import re
import tomllib
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, TextIO, TypeVar

NO_BREAK_SPACE = "\N{NO-BREAK SPACE}"
"""What web pages and word processors put in the place of blanks; TOML has no such thing but in quotes."""

MAX_KEY_PARTS = 32
"""Parts of a dotted key in TOML. The parser needs time and memory quadratic in them; real files have up to eight."""

_MAX_NESTING = 100
"""Levels of lists and tables. Parsers, and the code that walks their values, recurse: this is far below their limit."""

_Text = TypeVar("_Text")
_Parsed = TypeVar("_Parsed")

_KEY_PART = r"""(?:[\w-]++|"(?:[^"\\\n]|\\.)*+"|'[^'\n]*+')"""
_LONG_KEY = re.compile(rf"(?:^|[\[{{,])[ \t]*+(?:{_KEY_PART}[ \t]*+\.[ \t]*+){{{MAX_KEY_PARTS}}}", re.MULTILINE)


class TextFileError(ValueError):
    """A file that holds no text of ours. The message goes on after the file's name, and says what to do."""


def read_text(path: Path, most_bytes: int) -> str:
    """Read a text file.

    Args:
        path: of the file.
        most_bytes: that such a file can have; one that somebody else gave may be larger than the memory.

    Raises:
        OSError: it can't be read.
        TextFileError: it is larger, or no text.
    """
    with path.open("rb") as file:
        content = file.read(most_bytes + 1)
    if len(content) > most_bytes:
        raise TextFileError(f"has more than {most_bytes} bytes: is this the right file?")
    return decode(content)


def decode(content: bytes) -> str:
    """The text of a file, with line feeds and without a byte-order mark.

    Editors and shells of Windows write marks, UTF-16 and other line ends. Every text that is read here begins with an
    ASCII character, by which UTF-16 is known without a mark too.

    Raises:
        TextFileError: it is neither UTF-8 nor UTF-16, for instance of a Windows code page.
    """
    encoding = json.detect_encoding(content)
    try:
        text = content.decode(encoding)
    except UnicodeDecodeError as error:
        line = content.count(b"\n", 0, error.start) + 1
        raise TextFileError(f"is not text in UTF-8 (see line {line}): save it again with the encoding UTF-8") from error
    return text.replace("\r\n", "\n").replace("\r", "\n")


def parse_toml_text(text: str) -> dict[str, Any]:
    """The table of a text in TOML, which may have been pasted from a web page.

    Raises:
        tomllib.TOMLDecodeError: it isn't TOML.
        TextFileError: a dotted key or its brackets are nested too deep.
    """
    if found := _LONG_KEY.search(text.replace(NO_BREAK_SPACE, " ")):
        line = text.count("\n", 0, found.start()) + 1
        raise TextFileError(f"has a key of more than {MAX_KEY_PARTS} dotted parts (line {line}): shorten or remove it")
    try:
        return _parse_shallow(tomllib.loads, text)
    except tomllib.TOMLDecodeError:
        if NO_BREAK_SPACE not in text:
            raise
        return _parse_shallow(tomllib.loads, text.replace(NO_BREAK_SPACE, " "))


def parse_json(text: str | bytes) -> Any:
    """`json.loads` for a text from a file or from a peer, whose every fault is a `ValueError`."""
    return _parse_shallow(json.loads, text)


def _parse_shallow(parse: Callable[[_Text], _Parsed], text: _Text) -> _Parsed:
    """Parse a text; raises `TextFileError` if it has more than `_MAX_NESTING` levels."""
    with suppress(RecursionError):
        document = parse(text)
        level: list[Any] = [document]
        for _ in range(_MAX_NESTING + 1):
            if not (containers := [one for one in level if isinstance(one, dict | list)]):
                return document
            level = [item for one in containers for item in (one.values() if isinstance(one, dict) else one)]
    raise TextFileError("has brackets that are nested too deep: correct it")


@contextmanager
def atomic_text(path: Path, encoding: str = "utf-8") -> Iterator[TextIO]:
    """A text file that replaces `path` when the block ends; `storage.durable.atomic_file` for `fl`, which stands alone.

    Raises:
        OSError: it cannot be written; `path` is then unchanged.
    """
    partial = path.with_name(path.name + ".partial")
    try:
        with partial.open("w", encoding=encoding, newline="") as file:
            yield file
            file.flush()
            os.fsync(file.fileno())
        partial.replace(path)
    finally:
        partial.unlink(missing_ok=True)
