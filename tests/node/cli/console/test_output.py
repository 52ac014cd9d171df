"""How answers look: tables in wide and narrow terminals, and output that can't be written."""

import errno
import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from bflnode.node.cli.console import output
from bflnode.node.cli.console.advice import HomeAdvice
from bflnode.node.cli.console.options import FAILURE, Root, _outcome
from bflnode.node.cli.console.output import facts, table
from tests.screens import assert_fits

HEADINGS = ("account id", "balance", "as seen")
ROWS = [("ab" * 20, "5.000000", "two words"), ("cd" * 20, "7.000000", "more")]


@pytest.fixture
def shown(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> "Shown":
    return Shown(monkeypatch, capsys)


class Shown:
    """What a terminal of some width shows of the table."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
        self._monkeypatch, self._capsys = monkeypatch, capsys

    def __call__(self, width: int | None) -> list[str]:
        self._monkeypatch.setattr(output, "terminal_width", lambda _: width)
        table(HEADINGS, ROWS)
        return [line.rstrip() for line in self._capsys.readouterr().out.splitlines()]


@pytest.mark.parametrize("width", [None, 80])
def test_a_table_that_fits_is_a_grid(shown: Shown, width: int | None) -> None:
    assert shown(width)[3] == f" {'ab' * 20}   5.000000   two words"


def test_a_grid_is_made_narrower_between_words(shown: Shown) -> None:
    lines = shown(58)

    assert [line for line in lines if "two" in line or "words" in line] == [
        f" {'ab' * 20}  5.000000  two",
        f"{' ' * 53}words",
    ]


def test_where_a_grid_would_cut_words_off_each_row_is_a_list(shown: Shown) -> None:
    assert shown(52) == [
        *("", f"account id  {'ab' * 20}", "balance     5.000000", "as seen     two words"),
        *("", f"account id  {'cd' * 20}", "balance     7.000000", "as seen     more"),
    ]


@pytest.mark.parametrize("width", range(24, 81, 4))
def test_no_width_cuts_a_word_or_parts_a_number_from_its_unit(
    width: int, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(output, "terminal_width", lambda _: width)
    table(
        ["site", "local-only baseline", "time", "reason"], [["東京病院", "87.5 %", "1.5 s", "an oversized update " * 3]]
    )

    text = capsys.readouterr().out
    assert_fits(text, columns=width)
    assert all(part in text for part in ("東京病院", "local-only", "baseline", "87.5 %", "1.5 s"))
    assert text.count("oversized") == 3


def test_a_pipe_gets_each_row_on_one_line(capsys: pytest.CaptureFixture[str]) -> None:
    table(["id", "reason"], [["ab" * 100, "some words " * 30]])

    assert f"{'ab' * 100}   {'some words ' * 30}" in capsys.readouterr().out


@pytest.mark.parametrize("text", ["x" * 81, "東" * 41, "line\n" * 25, "heig… phase"])
def test_the_screen_check_rejects_long_lines_many_lines_and_cut_words(text: str) -> None:
    assert_fits(("x" * 80 + "\n") * 24)
    with pytest.raises(AssertionError):
        assert_fits(text)


def test_output_that_a_full_disk_refuses_is_no_unexpected_error(capsys: pytest.CaptureFixture[str]) -> None:
    def write() -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    assert _outcome(write, HomeAdvice(Root())) == FAILURE
    assert capsys.readouterr().err == (
        "bflnode: cannot write the output: No space left on device: free some space, or send it elsewhere\n"
    )


def test_a_file_that_cant_be_written_keeps_its_own_message(capsys: pytest.CaptureFixture[str], tmp_path: Path) -> None:
    def write() -> None:
        raise OSError(errno.ENOSPC, "No space left on device", str(tmp_path))

    assert _outcome(write, HomeAdvice(Root())) == FAILURE
    assert "unexpected OSError" in capsys.readouterr().err


def test_reading_shows_a_bar_only_for_what_takes_a_while_and_tells_its_progress(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    seen: list[object] = []

    @contextmanager
    def bar(what: str) -> Iterator[Callable[[int, int], None]]:
        seen.append(what)
        yield lambda done, whole: seen.append((done, whole))
        seen.append("closed")

    monkeypatch.setattr(output, "progress_bar", bar)
    monkeypatch.setattr("sys.stderr.isatty", lambda: True)
    with output.reading_bar():
        pass
    with output.reading_bar() as progress:
        progress(0, 1)
        progress(1, 1)
    assert not seen
    monkeypatch.setattr(output, "PATIENCE_S", 0)
    with output.reading_bar() as progress:
        for done in range(3):
            progress(done, 2)
        seen.append("said next")
    assert seen == ["reading data", (0, 2), (1, 2), (2, 2), "closed", "said next"]


@pytest.mark.parametrize("text", ["A:100:7", "[bold]x[/]", "1\u00a0000", "a\u200cb"])
def test_cells_and_headings_are_printed_unchanged(text: str, capsys: pytest.CaptureFixture[str]) -> None:
    table([text], [[text]])

    assert capsys.readouterr().out.count(text) == 2


def test_facts_wrap_in_a_terminal_but_keep_commands_and_ids_whole(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(output, "terminal_width", lambda _: 30)
    facts([("next", "now run `bflnode task list` again"), ("id", "a" * 28)])

    lines = capsys.readouterr().out.splitlines()
    assert lines == ["next  now run", "      `bflnode task list`", "      again", "id", f"  {'a' * 28}"]


def test_a_progress_bar_follows_a_second_pass(monkeypatch, capsys):
    monkeypatch.setattr("sys.stderr.isatty", lambda: True)
    with output.progress_bar("reading") as show:
        for done in (2, 0, 1, 2, 3):
            show(done, 4)

    assert [one[-1] for one in capsys.readouterr().err.split("/4")[:-1]] == ["2", "0", "1", "2", "3"]


@pytest.mark.parametrize("closed", ["stdout", "stderr"])
def test_buffered_output_without_a_reader_ends_without_a_message(closed):
    program = (
        "import click; from bflnode.node.cli.console.options import Root; root = Root(); "
        f"root.command('say')(lambda: click.echo('text', err={closed == 'stderr'})); root(['say'])"
    )
    reader, writer = os.pipe()
    os.close(reader)
    streams = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, closed: writer}

    ended = subprocess.run([sys.executable, "-I", "-c", program], check=False, **streams)

    os.close(writer)
    assert (ended.returncode, ended.stdout or b"", ended.stderr or b"") == (1, b"", b"")
