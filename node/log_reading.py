"""Reads a node's log: its last lines, and new lines as they are written, across rotations and restarts."""

import os
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, suppress
from itertools import count, takewhile
from pathlib import Path
from typing import BinaryIO

from bflnode.node.config.home import Home

LOG_TAIL_LINES = 15
"""Enough for the end of a traceback."""

LOG_TAIL_BYTES = 256 * 1024
"""The size of one read."""

POLL_S = 0.1
"""Between two looks at the followed logs."""


def log_tail(home: Home, lines: int = LOG_TAIL_LINES) -> list[str]:
    """The last lines of a node's log, an unfinished one included; none if it has no log yet."""
    with closing(_Log(home.log_file)) as log:
        found = [*log.tail(lines), *log.unfinished_line()]
    return found[-lines:] if lines > 0 else []


def follow_logs(
    homes: Sequence[Home], lines: int, pause: Callable[[float], object] = time.sleep
) -> Iterator[tuple[str, str]]:
    """The last lines of the logs, and then every new one, as (node, line). `pause` waits for some seconds."""
    with ExitStack() as stack:
        logs = [(home.root.name, stack.enter_context(closing(_Log(home.log_file)))) for home in homes]
        yield from [(name, line) for name, log in logs for line in log.tail(lines)]
        while True:
            yield from ((name, line) for name, log in logs for line in log.new_lines())
            pause(POLL_S)


class _Log:
    """A position in a log. Its file stays open, so that no line is lost when a rotation renames the file."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._file = _open(path)
        self._unfinished = b""

    def close(self) -> None:
        if self._file is not None:
            self._file.close()

    def tail(self, lines: int) -> list[str]:
        """Move to the end, and return the last whole lines, from the rotated files too."""
        if self._file is None:
            return []
        *found, self._unfinished = _last_bytes(self._file, lines).split(b"\n")
        files = self._files()
        for path in files[(_place(self._file, files) or 0) + 1 :]:
            if len(found) < lines and (older := _open(path)):
                with older:
                    found[:0] = _last_bytes(older, lines - len(found)).splitlines()
        return [_text(line) for line in found[-lines:]] if lines > 0 else []

    def unfinished_line(self) -> list[str]:
        """The text after the last line break, if there is any."""
        return [_text(self._unfinished)] if self._unfinished else []

    def new_lines(self) -> Iterator[str]:
        """The whole lines since the last call. A file that was truncated is read from its start."""
        while True:
            successor = self._successor()  # before the last read, since a file with a successor grows no more
            if self._file is not None:
                if os.fstat(self._file.fileno()).st_size < self._file.tell():
                    self._file.seek(0)
                    self._unfinished = b""
                while data := self._file.read(LOG_TAIL_BYTES):
                    *whole, self._unfinished = (self._unfinished + data).split(b"\n")
                    yield from map(_text, whole)
            if successor is None or successor != self._successor():  # a slow reader may have missed a rotation
                return
            self.close()
            self._file = _open(successor)
            yield from self.unfinished_line()
            self._unfinished = b""

    def _successor(self) -> Path | None:
        """The file that continues the open one; None while that is the newest."""
        if not (files := self._files()) or self._file is None:
            return files[0] if files else None
        if (place := _place(self._file, files)) is not None:
            return files[place - 1] if place else None
        written_ns = os.fstat(self._file.fileno()).st_mtime_ns  # it was deleted, by a rotation or by the owner
        with suppress(FileNotFoundError):
            return next((path for path in files[::-1] if path.stat().st_mtime_ns > written_ns), files[0])
        return None

    def _files(self) -> list[Path]:
        """The log and its rotated files, newest first; none in the middle of a rotation."""
        names = (Path(f"{self._path}.{number}") if number else self._path for number in count())
        return list(takewhile(Path.exists, names))


def _open(path: Path) -> BinaryIO | None:
    try:
        return path.open("rb", buffering=0)
    except FileNotFoundError:
        return None


def _place(file: BinaryIO, paths: Sequence[Path]) -> int | None:
    """The index of the path that an open file has now."""
    for index, path in enumerate(paths):
        with suppress(FileNotFoundError):
            if os.path.samestat(path.stat(), os.fstat(file.fileno())):
                return index
    return None


def _last_bytes(file: BinaryIO, lines: int) -> bytes:
    """An end of the file that has more than `lines` line breaks, or else all of it. Leaves the position at the end."""
    start = end = file.seek(0, os.SEEK_END)
    pieces: list[bytes] = []
    while start > 0 and lines >= 0:
        size = min(start, LOG_TAIL_BYTES)
        start = file.seek(start - size)
        pieces.append(file.read(size))
        lines -= pieces[-1].count(b"\n")
    file.seek(end)
    return b"".join(reversed(pieces))


def _text(line: bytes) -> str:
    return line.decode("utf-8", errors="replace")
