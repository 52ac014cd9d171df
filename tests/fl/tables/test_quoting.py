"""Quotes that enclose cells, and quotes that are part of a text."""

import csv
from pathlib import Path

import pytest

from bflnode.fl.data.samples import DatasetError
from bflnode.fl.tables.checks.parsing import close_votes
from bflnode.fl.tables.readers.reading import read_table
from bflnode.fl.tables.schemas.mapping import parse_mapping
from bflnode.fl.tables.values.table import Reading
from tests.fl.tables.saved import saved

TEXTS = [f"text number {number}" for number in range(20)]


def unquoted(folder: Path, separator: str, changes: dict[int, str]) -> tuple[Path, list[str]]:
    texts = [changes.get(row, text) for row, text in enumerate(TEXTS)]
    (folder / "a.txt").write_text(f"text{separator}label\n" + "".join(f"{text}{separator}a\n" for text in texts))
    return folder / "a.txt", texts


@pytest.mark.parametrize("separator", ["\t", "|", ",", ";"])
def test_two_stray_quotes_never_join_rows_silently(tmp_path: Path, separator: str) -> None:
    path, texts = unquoted(tmp_path, separator, {3: '"opens', 9: 'closes"'})
    said = "5 has a quoted cell that spans 7 lines which look like rows"

    if separator in "\t|":
        with pytest.raises(DatasetError, match=f'{said}.* quoting = "none"'):
            read_table(path)
    else:
        assert [said in doubt.question for doubt in read_table(path).doubts] == [True]
    assert read_table(path, parse_mapping(b'quoting = "none"', path).reading).column("text").verbatim() == texts
    joined = read_table(path, Reading(quoting="double"))
    assert (joined.rows, joined.doubts) == (14, ())


@pytest.mark.parametrize("separator", ["\t", "|"])
def test_file_that_is_a_table_only_without_quoting_is_read_as_written(tmp_path: Path, separator: str) -> None:
    path, texts = unquoted(tmp_path, separator, {1: '"opens', 3: 'closes"', 5: '"why" is it', 7: '"whole"', 9: '"a'})
    table = read_table(path)

    assert table.column("text").verbatim() == texts
    assert table.notes == ("Read quotes as ordinary characters: 3 lines have one that encloses no cell.",)
    assert not list(close_votes(table))


def test_one_row_cannot_decide_how_quotes_in_other_rows_are_read(tmp_path: Path) -> None:
    table = read_table(unquoted(tmp_path, "\t", {5: '"why" is it', 7: '"whole"'})[0])

    assert [(one.answers, one.is_serious) for one in close_votes(table)] == [(('quoting = "none"',), True)]


def test_stray_quote_among_commas_is_refused_with_the_setting(tmp_path: Path) -> None:
    path, texts = unquoted(tmp_path, ",", {5: '"why" is it'})

    with pytest.raises(DatasetError, match=r'row 7 has an unclosed quote.* quoting = "none"'):
        read_table(path)
    assert read_table(path, Reading(quoting="none")).column("text").verbatim() == texts


@pytest.mark.parametrize("separator", ["\t", "|", ",", ";"])
@pytest.mark.parametrize("quoting", [csv.QUOTE_MINIMAL, csv.QUOTE_ALL])
def test_properly_quoted_cells_are_read_without_a_question(tmp_path: Path, separator: str, quoting: int) -> None:
    texts = [*TEXTS, "two\nlines", '"why" is it', f"a{separator}b", 'three\n"more"\nlines']
    rows = [["text", "label"], *([text, "a"] for text in texts)]
    (tmp_path / "a.txt").write_text(saved(rows, separator, "\n", quoting))
    table = read_table(tmp_path / "a.txt")

    assert (table.column("text").verbatim(), table.doubts) == (texts, ())


@pytest.mark.parametrize("separator", ["\t", ","])
def test_a_text_that_looks_like_rows_is_trusted_among_other_multi_line_texts(tmp_path: Path, separator: str) -> None:
    texts = [f"one{separator} two\nthree", "first\nsecond\nthird", "fourth\nfifth", *TEXTS]
    (tmp_path / "a.txt").write_text(f"text{separator}label\n" + "".join(f'"{text}"{separator}a\n' for text in texts))

    table = read_table(tmp_path / "a.txt")

    assert (table.column("text").verbatim(), table.doubts) == (texts, ())
