"""Keeps text from other members and from files from controlling the terminal.

All output of a command passes one filter, so a command cannot forget it. The filter cannot tell a line break inside a
name from the end of a line: `output.emit` and `output.printable` replace those. Progress bars and tables draw with
their own escape sequences, on the `unfiltered` stream.
"""

import re
import sys
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, redirect_stderr, redirect_stdout
from typing import Any, TextIO, cast

_CONTROLS = re.compile(r"[\x00-\x08\x0b\x0c\x0e-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069]|\r(?!\n)")
"""Control characters other than tabs and line ends, and the characters that reorder a line."""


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


@contextmanager
def filtered_output() -> Iterator[None]:
    """Filter standard output and standard error within the block. Binary output is unchanged."""
    with redirect_stdout(_filtered(sys.stdout)), redirect_stderr(_filtered(sys.stderr)):
        yield


def _filtered(stream: TextIO | None) -> TextIO:
    """The stream behind the filter; a closed standard stream is None, and stays so."""
    return cast("TextIO", stream and _Filtered(unfiltered(stream)))


def unfiltered(stream: TextIO) -> TextIO:
    """The same stream without the filter. The caller makes foreign text `printable` itself."""
    wrapped: object = stream
    return wrapped.stream if isinstance(wrapped, _Filtered) else stream
