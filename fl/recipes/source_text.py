"""A recipe's file as a reviewer must see it: decoded and divided into lines as by Python. Nothing here runs it.

Python reads a file in the encoding that a comment in its first two lines declares (PEP 263). Under an encoding such as
`raw_unicode_escape` or `utf-7`, what an editor shows as one comment can contain a line of code.
"""

import codecs
import re
import unicodedata
import warnings
from collections.abc import Iterator
from pathlib import Path

from .folder import recipe_files

_LINE = re.compile(r"[^\r\n]*(?:\r\n?|\n)|[^\r\n]+")
"""Python ends a line at CR, LF or both, and unlike `str.splitlines` at nothing else."""

_RESET_INDENTATION = re.compile(r"[ \t\f]*[ \t]\f")

_DECLARATION = re.compile(rb"(?:[ \t\f]*(?:#.*)?\n)??[ \t\f]*#.*?coding[:=][ \t]*([-\w.]+)")
"""PEP 263. `tokenize` is no substitute: it refuses declarations that an import follows, and differs between Pythons."""

_SUFFIXED_NAME = re.compile(r"(utf-8|latin-1|iso-8859-1|iso-latin-1)(?:-.*)?")
"""Python ignores a suffix of these names, as in Emacs's `utf-8-unix`."""


def source_text(name: str, content: bytes, errors: str = "strict") -> str:
    """A file's text: in its declared encoding if Python can import it so, and otherwise in UTF-8.

    Raises:
        UnicodeDecodeError: it is neither, and `errors` is strict.
    """
    if name.endswith(".py") and (encoding := _other_encoding(content)) and (text := _decoded(content, encoding)):
        return text.replace("\r", "<U+000D>")  # Python translates line ends before it decodes, and not again
    return content.decode(errors=errors)


def source_lines(text: str) -> list[str]:
    """The lines of a `source_text`, with their ends."""
    return _LINE.findall(text)


def review_warnings(name: str, content: bytes) -> list[str]:
    """The ways in which a file can mislead its reviewer, although its invisible characters are escaped."""
    found, is_python = [], name.endswith(".py")
    if encoding := _other_encoding(content):
        shown = "in that encoding" if is_python and _decoded(content, encoding) else "as UTF-8"
        found.append(
            f"declares the encoding {encoding}, so Python may run code that an editor hides: it is shown {shown}"
        )
    lines = source_lines(source_text(name, content, "replace")) if is_python else []
    if number := next((number for number, line in enumerate(lines, 1) if _RESET_INDENTATION.match(line)), 0):
        found.append(f"has a form feed in line {number}, and Python ignores the indentation before it")
    if number := next((number for number, line in enumerate(lines, 1) if _has_right_to_left_letters(line)), 0):
        found.append(f"has right-to-left letters in line {number}, which a screen may show in another order")
    return found


def encoding_warnings(folder: Path, expected: str = "") -> Iterator[str]:
    """For a reviewer who has read a recipe in an editor: its Python files that declare another encoding than UTF-8.

    Raises:
        RecipeError: the folder is not a recipe.
    """
    for name in recipe_files(folder, expected):
        if name.endswith(".py") and (encoding := _other_encoding((folder / name).read_bytes())):
            yield (
                f"{name!r} declares the encoding {encoding}, so Python may run code that an editor hides: ask its "
                "author for a file in UTF-8"
            )


def _other_encoding(content: bytes) -> str:
    """The declared encoding; empty if it gives the same text as UTF-8, or if Python refuses the declaration."""
    declaration = _DECLARATION.match(_with_line_feeds(content))  # none after a byte order mark, which means UTF-8
    if declaration is None:
        return ""
    encoding = declaration[1].decode()
    if known := _SUFFIXED_NAME.fullmatch(encoding.lower().replace("_", "-")):
        if known[1] == "utf-8":
            return ""
        encoding = "iso-8859-1"
    try:
        codecs.lookup(encoding)
    except LookupError:
        return ""
    plain = _decoded(content, "utf-8")
    return "" if plain is not None and plain == _decoded(content, encoding) else encoding


def _decoded(content: bytes, encoding: str) -> str | None:
    try:
        with warnings.catch_warnings(action="ignore"):  # about invalid escapes
            return _with_line_feeds(content).decode(encoding)
    except (LookupError, ValueError):
        return None


def _with_line_feeds(content: bytes) -> bytes:
    return content.replace(b"\r\n", b"\n").replace(b"\r", b"\n")


def _has_right_to_left_letters(line: str) -> bool:
    return not line.isascii() and any(one.isalpha() and unicodedata.bidirectional(one) in ("R", "AL") for one in line)
