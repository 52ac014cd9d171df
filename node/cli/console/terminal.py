"""Keeps text from other members and from files from controlling the terminal.

All output of a command passes one filter, so a command cannot forget it. The filter cannot tell a line break inside a
name from the end of a line: `output.emit` and `output.printable` replace those. Progress bars and tables draw with
their own escape sequences, on the `unfiltered` stream.
"""

import re
import shutil
import sys
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, redirect_stderr, redirect_stdout
from typing import Any, TextIO, cast

_CONTROLS = re.compile(r"[\x00-\x08\x0b\x0c\x0e-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069]|\r(?!\n)")
"""Control characters other than tabs and line ends, and the characters that reorder a line."""

_WORD = re.compile(r"( *)((?:^bflnode .*|`[^`]*`| %| s\b|[^ ])+)")
"""Spaces, and the text up to the next possible line break. Commands stay whole, so that they can be copied."""

_VERBATIM = re.compile(r"^\s|(?<!`)bflnode ")
"""Indented lines, as in a traceback, and lines with an unquoted command are not prose."""

_HINT = re.compile(r"(next|note|warning|signed)[:;] |[A-Za-z`][^=\t]*`bflnode |[A-Z]\S* [^=\t]*[.:]$")
"""Advice and whole sentences. Other standard output may be JSON, TOML, CSV or a table, whose lines must stay whole."""


def text_width(text: str) -> int:
    """The terminal columns that a text takes; an East Asian character takes two."""
    if text.isascii():
        return len(text)
    from rich.cells import cell_len

    return cell_len(text)


def wrap_words(label: str, text: str, width: int) -> str:
    """A text after a label, with a hanging indent. A long id or path loses indent instead of being split."""
    lines = [label]
    for spaces, word in _WORD.findall(text):
        if not lines[-1] or text_width(lines[-1] + spaces + word) <= width:
            lines[-1] += spaces + word
        else:
            lines.append(" " * min(len(label), width - text_width(word)) + word)
    return "\n".join(line.rstrip() for line in lines)


class _Filtered:
    """A text stream that writes a question mark for each control character."""

    def __init__(self, stream: TextIO) -> None:
        self.stream = stream

    def write(self, text: str) -> int:
        return self.stream.write(_CONTROLS.sub("?", text))

    def writelines(self, lines: Iterable[str]) -> None:
        for line in lines:
            self.write(line)

    def __getattr__(self, name: str) -> Any:
        return getattr(self.stream, name)


class _Wrapped(_Filtered):
    """Standard error on a terminal, which would break long messages in the middle of a word."""

    def write(self, text: str) -> int:
        *lines, unfinished = text.split("\n")
        width = shutil.get_terminal_size().columns
        wrapped = (wrap_words("", line, width) if self._is_prose(line) else line for line in lines)
        super().write("\n".join([*wrapped, unfinished]))
        return len(text)

    def _is_prose(self, line: str) -> bool:
        return not _VERBATIM.search(line)


class _WrappedHints(_Wrapped):
    """Standard output on a terminal."""

    def _is_prose(self, line: str) -> bool:
        return super()._is_prose(line) and _HINT.match(line) is not None


@contextmanager
def filtered_output() -> Iterator[None]:
    """Filter standard output and standard error within the block. Binary output is unchanged."""
    kind = _Wrapped if sys.stderr and sys.stderr.isatty() else _Filtered
    output_kind = _WrappedHints if sys.stdout and sys.stdout.isatty() else _Filtered
    with redirect_stdout(_filtered(sys.stdout, output_kind)), redirect_stderr(_filtered(sys.stderr, kind)):
        yield


def _filtered(stream: TextIO | None, kind: type[_Filtered] = _Filtered) -> TextIO:
    """The stream behind the filter; a closed standard stream is None, and stays so."""
    return cast("TextIO", stream and kind(unfiltered(stream)))


def unfiltered(stream: TextIO) -> TextIO:
    """The same stream without the filter. The caller makes foreign text `printable` itself."""
    wrapped: object = stream
    return wrapped.stream if isinstance(wrapped, _Filtered) else stream
