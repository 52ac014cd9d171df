"""How answers look in a terminal: JSON, tables, lists of facts and shortened ids."""

import errno
import json
import os
import re
import select
import shutil
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any, TextIO, TypeVar

import click

from bflnode.fl.support.progress import RecordsToEncode
from bflnode.node.support.formatting import fact_lines, percent
from bflnode.node.support.formatting import printable as printable
from bflnode.node.support.formatting import size_text as size_text
from bflnode.node.support.wait_notices import NOTICE_S, Notify, WaitLines

from .terminal import text_width, unfiltered, wrap_words

Answer = TypeVar("Answer")

PATIENCE_S = 0.5
"""What is read sooner gets no bar: it would only be left on the screen."""

_LINE_BREAK = re.compile(r"[\n\u2028\u2029]")

_CELL_WORD = re.compile(r"[^ ]+(?: %[^ ]*| s\b[^ ]*)?")
"""A part of a table cell that stays on one line: a word, or a number with its unit."""


def emit(answer: Answer, as_json: bool, render: Callable[[Answer], None]) -> None:
    """Print an answer as JSON, or as people like it."""
    if as_json:
        click.echo(json.dumps(answer, indent=2))
    else:
        render(_in_single_lines(answer))


def _in_single_lines(value: Any) -> Any:
    """A JSON value without line breaks in its texts: another member's name must not forge a line of the output."""
    if isinstance(value, str):
        return _LINE_BREAK.sub("?", value)
    if isinstance(value, dict):
        return {_in_single_lines(key): _in_single_lines(entry) for key, entry in value.items()}
    return type(value)(map(_in_single_lines, value)) if type(value) in (list, tuple) else value


def table(
    headings: Sequence[str], rows: Iterable[Sequence[object]], empty: str = "nothing to show", *, has_gap: bool = True
) -> None:
    """Print a table; where a terminal is too narrow for its words, each row as a list of facts.

    `has_gap` puts a blank line above it.
    """
    headings = [printable(heading) for heading in headings]
    cells = [[printable(cell) for cell in row] for row in rows]
    if not cells:
        paragraph(empty)
    elif grid := grid_lines(headings, cells, terminal_width(sys.stdout)):
        click.echo("\n".join([*[""] * has_gap, *grid, ""]))
    else:
        for row in cells:
            click.echo()
            facts(zip(headings, row, strict=True))


def grid_lines(headings: Sequence[str], rows: Sequence[Sequence[str]], available: int | None) -> list[str]:
    """A table of printable cells as a grid of at most `available` columns; empty if that would cut words off."""
    columns = list(zip(headings, *rows, strict=True))
    widths = [max(map(text_width, column)) for column in columns]
    gap, right_margin = "   ", " "
    if available is not None and sum(widths) + 3 * len(columns) - 1 > available:
        narrowed = _narrowed(columns, available - 2 * len(columns) + 1)
        if narrowed is None:
            return []
        widths, gap, right_margin = narrowed, "  ", ""

    def lines(row: Sequence[str], *, is_heading: bool = False) -> Iterator[str]:
        cells = [_cell_lines(text, width) for text, width in zip(row, widths, strict=True)]
        height = max(map(len, cells))
        for cell in cells:
            blank = [""] * (height - len(cell))
            cell[:] = blank + cell if is_heading else cell + blank
        for parts in zip(*cells, strict=True):
            padded = (part + " " * (width - text_width(part)) for part, width in zip(parts, widths, strict=True))
            yield f" {gap.join(padded)}{right_margin}"

    heading = list(lines(headings, is_heading=True))
    dash = "─" if (getattr(sys.stdout, "encoding", None) or "utf").lower().startswith("utf") else "-"
    rule = right_margin + dash * (text_width(heading[0]) - 2 * len(right_margin))
    body = [line for row in rows for line in lines(row)]
    return [*heading, rule, *body]


def _cell_lines(text: str, width: int) -> list[str]:
    """A cell's text, wrapped between words."""
    if text_width(text) <= width:
        return [text]
    lines: list[str] = []
    for word in _CELL_WORD.findall(text):
        if lines and text_width(f"{lines[-1]} {word}") <= width:
            lines[-1] += f" {word}"
        else:
            lines.append(word)
    return lines or [""]


def _narrowed(columns: Sequence[Sequence[str]], total: int) -> list[int] | None:
    """Column widths within a total: headings wrap first, then cells. None if a word would be cut."""
    widths = [max(map(text_width, column)) for column in columns]
    words = [
        max((text_width(word) for text in column for word in _CELL_WORD.findall(text)), default=0) for column in columns
    ]
    cells = [max(word, *map(text_width, column[1:])) for word, column in zip(words, columns, strict=True)]
    for minimum in (cells, words):
        while sum(widths) > total and widths != minimum:
            slack = [width - least for width, least in zip(widths, minimum, strict=True)]
            widths[slack.index(max(slack))] -= 1
    return widths if sum(widths) <= total else None


@contextmanager
def progress_bar(what: str) -> Iterator[Callable[[int, int], None]]:
    """A bar on standard error, where that is a terminal; called with how much is done, and how much there is."""
    if not sys.stderr.isatty():
        yield lambda _done, _all: None
        return
    with click.progressbar(length=1, label=what, file=unfiltered(sys.stderr), show_eta=False, show_pos=True) as bar:

        def show(done: int, whole: int) -> None:
            bar.length = whole
            bar.make_step(done - bar.pos)  # `update` piles up a step back, as when a second pass begins
            bar.render_progress()

        yield show


def reading_text(done: int, whole: int) -> str:
    """How far the data is read or encoded."""
    if isinstance(whole, RecordsToEncode):
        return f"{done:,} of {whole:,} samples encoded"
    return f"{percent(done / whole)} of the data read"


def reading_lines(say: Notify) -> Callable[[int, int], None]:
    """Progress for a pipe or a log: a line once reading or encoding has lasted `NOTICE_S`, then at intervals."""
    lines = WaitLines(say, time.monotonic, first_s=NOTICE_S)
    return lambda done, whole: lines.update("reading", lambda: reading_text(done, whole)) if done < whole else None


@contextmanager
def reading_bar() -> Iterator[Callable[[int, int], None]]:
    """Shows the progress of reading or encoding data, if that takes a while: a bar in a terminal, otherwise lines."""
    if not sys.stderr.isatty():
        yield reading_lines(notify)
        return
    with ExitStack() as stack:
        bars: list[Callable[[int, int], None]] = []
        begun = time.monotonic()

        def show(done: int, whole: int) -> None:
            if not bars:
                if done >= whole or time.monotonic() - begun < PATIENCE_S:
                    return
                label = "encoding data" if isinstance(whole, RecordsToEncode) else "reading data"
                bars.append(stack.enter_context(progress_bar(label)))
            bars[0](done, whole)
            if done == whole:  # what is said next gets a line of its own
                bars.clear()
                stack.close()

        yield show


def terminal_width(stream: TextIO) -> int | None:
    """Columns of the terminal that a stream is; None where it is none."""
    return shutil.get_terminal_size().columns if stream.isatty() else None


Facts = list[tuple[str, object]]
"""Names and values, as `facts` prints them."""


def facts(pairs: Iterable[tuple[str, object]]) -> None:
    """Print names and values below each other. Values wrap in a terminal; a pipe gets one line for each."""
    known = [(name, printable(value)) for name, value in pairs]
    for line, (_, value) in zip(fact_lines(known), known, strict=True):
        click.echo(_wrapped(line.removesuffix(value), value))


def paragraph(text: str) -> None:
    """Print a line of prose, wrapped in a terminal."""
    click.echo(_wrapped("", printable(text)))


def _wrapped(label: str, text: str) -> str:
    width = terminal_width(sys.stdout)
    return label + text if width is None else wrap_words(label, text, width)


def notify(line: str) -> None:
    """Print an operation's progress on standard error."""
    click.echo(line, err=True)


def pause_output(seconds: float) -> None:
    """Sleep between two polls. Raises `BrokenPipeError` once the output has no reader, without waiting for a write."""
    output = select.poll()
    with suppress(TypeError, ValueError):  # standard output is closed, or is not a file
        output.register(sys.stdout, select.POLLERR | select.POLLHUP)
    if output.poll(1000 * seconds):
        raise BrokenPipeError(errno.EPIPE, os.strerror(errno.EPIPE))


@contextmanager
def until_closed() -> Iterator[None]:
    """End a stream of lines successfully when its reader has had enough, as with `| head`."""
    try:
        yield
    except BrokenPipeError:
        with Path(os.devnull).open("wb") as nowhere:  # for the flush at exit
            os.dup2(nowhere.fileno(), sys.stdout.fileno())
