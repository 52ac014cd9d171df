"""A log is read whole and once, whatever happens to its files."""

from itertools import islice
from pathlib import Path

import pytest

from bflnode.node import log_reading
from bflnode.node.config.home import Home
from bflnode.node.log_reading import follow_logs, log_tail


def test_the_tail_of_a_log_is_its_last_lines(tmp_path: Path) -> None:
    home = Home(tmp_path)
    assert log_tail(home) == []
    home.run.mkdir()
    home.log_file.write_text("".join(f"line {number}\n" for number in range(100)))

    assert log_tail(home, 3) == ["line 97", "line 98", "line 99"]
    assert log_tail(home, 0) == []


def test_followed_logs_give_whole_lines_also_after_they_were_replaced(tmp_path: Path) -> None:
    homes = [Home(tmp_path / name) for name in ("one", "two")]
    for home in homes:
        home.run.mkdir(parents=True)
    homes[0].log_file.write_text("old\nlast\n")
    lines = follow_logs(homes, 1)

    assert next(lines) == ("one", "last")
    homes[1].log_file.write_text("first of two\nhalf")
    assert next(lines) == ("two", "first of two")
    with homes[1].log_file.open("a") as log:
        log.write(" and half\n")
    assert next(lines) == ("two", "half and half")
    homes[0].log_file.write_text("new\n")
    assert next(lines) == ("one", "new")


@pytest.fixture
def home(tmp_path, monkeypatch):
    monkeypatch.setattr(log_reading, "LOG_TAIL_BYTES", 4)
    (tmp_path / "run").mkdir()
    return Home(tmp_path)


def append(home, text):
    with home.log_file.open("a") as log:
        log.write(text)


def rotate(home, text):
    for old, new in ((".2", ".3"), (".1", ".2"), ("", ".1")):
        if (path := Path(f"{home.log_file}{old}")).exists():
            path.replace(f"{home.log_file}{new}")
    append(home, text)


def test_the_tail_is_longer_than_one_read_and_reaches_into_rotated_files(home):
    for text in ("first\nsecond\n", "third\n", "fourth\nlast words"):
        rotate(home, text)
    whole = ["first", "second", "third", "fourth", "last words"]
    assert [log_tail(home, lines) for lines in range(1, 7)] == [whole[-lines:] for lines in range(1, 7)]


def test_following_loses_and_repeats_no_line_in_rotations(home):
    rotate(home, "older\n")
    rotate(home, "a\n")
    steps = [
        lambda: (append(home, "b\n"), rotate(home, "a longer line than before\n"), rotate(home, "c\nhalf")),
        lambda: rotate(home, "d\n"),
        lambda: (home.log_file.unlink(), append(home, "e\n")),
        lambda: append(home, "end\n"),
    ]
    lines = [line for _, line in islice(follow_logs([home], 1, lambda _: steps.pop(0)()), 8)]
    assert lines == ["a", "b", "a longer line than before", "c", "half", "d", "e", "end"]
