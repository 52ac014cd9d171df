"""A table gives the same values however it was saved; else the reader asks, or names the cell that is wrong."""

import datetime
import re
import tomllib
from collections.abc import Callable
from pathlib import Path

import numpy as np
import openpyxl
import pyarrow as pa
import pytest
from pyarrow import parquet

from bflnode.fl.data.samples import DatasetError
from bflnode.fl.tables.readers import gathering
from bflnode.fl.tables.readers.in_memory import MemoryTable
from bflnode.fl.tables.readers.reading import NOTHING_SAID, read_source, read_table
from bflnode.fl.tables.values.table import Kind, Reading, Table
from tests.fl.tables.saved import ARRANGEMENTS, DAY, ENCODINGS, NAMES, RECORDS, STYLES, expected, saved, values_of

Read = Callable[..., Table]


@pytest.fixture
def read(tmp_path: Path) -> Read:
    def read(content: str | bytes, reading: Reading = NOTHING_SAID) -> Table:
        path = tmp_path / "a.csv"
        path.write_bytes(content if isinstance(content, bytes) else content.encode())
        return read_table(path, reading)

    return read


@pytest.mark.parametrize(
    ("encoding", "style", "arrangement"),
    [
        *(("utf-8", style, arrangement) for style in STYLES for arrangement in ARRANGEMENTS),
        *((encoding, style, "as it is") for encoding in ENCODINGS for style in STYLES),
    ],
)
def test_table_is_the_same_however_it_was_saved(read: Read, encoding: str, style: str, arrangement: str) -> None:
    text = saved(ARRANGEMENTS[arrangement](STYLES[style].rows()), STYLES[style].separator)
    if encoding == "cp1252":
        text = text.replace("\u202f", "\u00a0")

    table = read(text.encode(encoding), Reading(encoding="cp1252" if encoding == "cp1252" else None))

    assert tuple(column.name for column in table.columns) == NAMES
    assert values_of(table) == expected()
    assert table.doubts == ()


@pytest.mark.parametrize("line_end", ["\n", "\r"])
@pytest.mark.parametrize("quoting", [0, 1])
def test_line_ends_and_quotes_change_nothing(read: Read, line_end: str, quoting: int) -> None:
    assert values_of(read(saved(STYLES["clean"].rows(), ",", line_end, quoting))) == expected()


@pytest.mark.parametrize("arrangement", ARRANGEMENTS)
def test_workbook_is_read_like_text(tmp_path: Path, arrangement: str) -> None:
    book = openpyxl.Workbook()
    book.create_sheet("Notes").append(["Ask", "Anna"])
    table = [[*record[:-1], DAY + datetime.timedelta(record[-1])] for record in RECORDS]
    for row in ARRANGEMENTS[arrangement]([list(NAMES), *table]):
        book.worksheets[0].append([None if cell == "" else cell for cell in row])
    book.save(tmp_path / "a.xlsx")

    assert values_of(read_table(tmp_path / "a.xlsx")) == expected()


def test_parquet_is_read_like_text(tmp_path: Path) -> None:
    columns = dict(zip(NAMES, map(list, zip(*RECORDS, strict=True)), strict=True))
    columns["day"] = [DAY + datetime.timedelta(days) for days in columns["day"]]
    parquet.write_table(pa.table(columns), tmp_path / "a.parquet")

    table = read_table(tmp_path / "a.parquet")

    assert values_of(table) == expected()
    assert table.column("day").is_date


# A column's cells, and what they are without any question.
CLEAR = {
    "missing in many spellings": (
        ["1.5", "NA", "n/a", "?", "", "#N/A", "null", "--", "k.A.", "2"],
        [1.5, *[None] * 8, 2],
    ),
    "a missing word among numbers": (["1", "2", "3", "unbekannt"], [1, 2, 3, None]),
    "thousands and decimals": (["1,234.50", "12.25", "3"], [1234.5, 12.25, 3]),
    "thousands in dots": (["1.234.567", "12", "3"], [1234567, 12, 3]),
    "decimal commas": (["1,5", "12,25", "3"], [1.5, 12.25, 3]),
    "both decimal marks": (["1,5", "12.25", "3"], [1.5, 12.25, 3]),
    "currency": (["€ 1.5", "€ 12", "€ 3"], [1.5, 12, 3]),
    "unit": (["70 kg", "81.5 kg", "90 kg"], [70, 81.5, 90]),
    "minus signs": (["\u22121.5", "(2)", "3-", "+4"], [-1.5, -2, -3, 4]),
    "apostrophe of a text cell": (["'1", "'2", "'30"], [1, 2, 30]),
    "wide digits": (["\uff11\uff12", "13", "14"], [12, 13, 14]),
    "powers": (["1e-05", "2.5E+3", "1"], [1e-05, 2500, 1]),
    "postcodes": (["01067", "80331", "10115"], ["01067", "80331", "10115"]),
    "months with and without zero": (["05", "5", "12"], [5, 5, 12]),
    "long identifiers": (
        ["12345678901234567", "12345678901234568", ""],
        ["12345678901234567", "12345678901234568", None],
    ),
    "wards like numbers": (["1E5", "2E3", "3E1"], ["1E5", "2E3", "3E1"]),
    "identifiers": (["3A", "4A", "5A"], ["3A", "4A", "5A"]),
    "versions": (["1.2.3", "1.10.3", "2.0.0"], ["1.2.3", "1.10.3", "2.0.0"]),
    "letter case": (["Yes", "yes", "yes ", "NO", "no", "no"], ["yes", "yes", "yes", "no", "no", "no"]),
    "missing categories": (["f", "NA", "m", "?"], ["f", None, "m", None]),
    "dates in words": (["31. Januar 2024", "1 Mar 2024", "May 5, 2024"], [19753, 19783, 19848]),
    "dates with a time": (["2024-01-31T12:00:00Z", "2024-02-01 00:00", ""], [19753.5, 19754, None]),
    "month first": (["01/31/2024", "02/01/2024"], [19753, 19754]),
}


@pytest.mark.parametrize("case", CLEAR)
def test_cells_are_read_as_meant(read: Read, case: str) -> None:
    cells, values = CLEAR[case]

    table = read(saved([["id", "x"], *(["a", cell] for cell in cells)]))

    assert values_of(table)[1] == values
    assert table.doubts == ()


# Cells of a column, the guess, the question, an answer, and what the column is then.
OPEN = {
    "codes for missing": (
        ["34", "56", "999", "71", "999"],
        [34, 56, 999, 71, 999],
        "x: 999 occurs 2 times, unlike the other values. Is that a missing value code?",
        Reading(missing={"x": ("999",)}),
        [34, 56, None, 71, None],
    ),
    "a long code": (
        ["34", "99999999", "71", "99999999"],
        [34, 99999999, 71, 99999999],
        "x: 99999999 occurs 2 times, unlike the other values. Is that a missing value code?",
        Reading(missing={"x": ("99999999",)}),
        [34, None, 71, None],
    ),
    "a negative code": (
        ["34", "-9", "-9", "71"],
        [34, -9, -9, 71],
        "x: -9 occurs 2 times, unlike the other values. Is that a missing value code?",
        Reading(missing={"X": ()}),
        [34, -9, -9, 71],
    ),
    "thousands or decimals": (
        ["1,234", "2,500"],
        [1234, 2500],
        "x: Is '1,234' in row 2 the number 1234?",
        Reading(decimal=","),
        [1.234, 2.5],
    ),
    "day or month": (
        ["03/04/2024", "05/06/2024"],
        [19816, 19879],
        "x: Is '03/04/2024' in row 2 day 3 of month 4?",
        Reading(day_first=False),
        [19786, 19849],
    ),
    "short years": (
        ["03.04.50", "05.06.51"],
        [-7213, -6785],
        "x: Is '03.04.50' in row 2 in the year 1950?",
        Reading(missing={"x": ()}),
        [-7213, -6785],
    ),
    "below a limit": (
        ["7.5", "<5", "<5", "8"],
        [7.5, None, None, 8],
        "x: 2 cells aren't numbers, such as '<5' in row 3. Is that a missing value code?",
        Reading(missing={"x": ("<5",)}),
        [7.5, None, None, 8],
    ),
    "a remark among numbers": (
        [*["1"] * 10, "about 39"],
        [*[1] * 10, None],
        "x: 1 cells aren't numbers, such as 'about 39' in row 12. Is that a missing value code?",
        Reading(missing={"x": ()}),
        [*["1"] * 10, "about 39"],
    ),
    "texts among numbers": (
        ["12", "13", "positive"],
        ["12", "13", "positive"],
        "x: 'positive' in row 4 occurs among numbers. Is the column categorical?",
        Reading(missing={"x": ("positive",)}),
        [12, 13, None],
    ),
    "no such date": (
        ["01.02.2024", "02.02.2024", "31.02.2024"],
        ["01.02.2024", "02.02.2024", "31.02.2024"],
        "x: '31.02.2024' in row 4 occurs among dates. Is the column categorical?",
        Reading(missing={"x": ("31.02.2024",)}),
        [19754, 19755, None],
    ),
    "none": (
        ["none", "low", "high"],
        ["none", "low", "high"],
        "x: Is 'none' in row 2 a missing value code? It is read as a real value.",
        Reading(missing={"x": ("None",)}),
        [None, "low", "high"],
    ),
    "Namibia": (
        ["NA", "DE", "FR"],
        ["NA", "DE", "FR"],
        "x: Is 'NA' in row 2 a missing value code? It is read as a real value.",
        Reading(missing={"x": ()}),
        ["NA", "DE", "FR"],
    ),
}


@pytest.mark.parametrize("case", OPEN)
def test_open_question_is_asked_until_answered(read: Read, case: str) -> None:
    cells, guess, question, answer, values = OPEN[case]
    text = saved([["id", "x"], *(["a", cell] for cell in cells)])

    asked, answered = read(text), read(text, answer)

    assert values_of(asked)[1] == guess
    assert [doubt.question for doubt in asked.doubts] == [question]
    assert values_of(answered)[1] == values
    assert answered.doubts == ()


REFUSED = {
    "no file": (None, "cannot be read (No such file or directory): check the path"),
    "empty": ("", "has no cells: is this the right file?"),
    "names alone": ("a,b\n", "has a header but no records: is this the right file?"),
    "a separator in a text": (
        "a,b\n1,x\n2,y\n3,z, w\n",
        "row 4 has 3 cells but the table has 2 columns ('3 z w'): quote cells that contain the separator or a decimal "
        "comma",
    ),
    "an open quote": (
        'a,b\n1,x\n2,"y\n3,z\n',
        "row 3 has an unclosed quote (unexpected end of data): remove or double it",
    ),
    "JSON": ('[\n {"a": 1, "b": 2}]', "is JSON, not a table: save it as .csv or .xlsx"),
    "a strange code page": (
        "a,b\n1,x\n2,患者の名前と年齢\n3,東京都の病院\n".encode("cp932"),
        "is not text in UTF-8 (see line 3): save it as UTF-8 (in Excel, 'CSV UTF-8'). Or name its encoding in",
    ),
    "an archive": (
        b"PK\x03\x04nothing",
        "cannot be read as a workbook",
    ),
    "half a Parquet file": (b"PAR1nothing", "cannot be read as a Parquet file"),
}


@pytest.mark.parametrize("case", REFUSED)
def test_unreadable_file_is_refused_with_its_cause_and_place(tmp_path: Path, case: str) -> None:
    content, message = REFUSED[case]
    path = tmp_path / "a.csv"
    if content is not None:
        path.write_bytes(content if isinstance(content, bytes) else content.encode())

    with pytest.raises(DatasetError, match="^" + re.escape(f"{path} {message}")):
        read_table(path)


@pytest.mark.parametrize(
    ("reading", "message"),
    [
        (Reading(encoding="utf-9"), "cannot be read in the unknown encoding 'utf-9': try utf-8 or cp1252"),
        (Reading(encoding="hex"), "cannot be read in the unknown encoding 'hex'"),
        (Reading(encoding="utf-16"), "is not text in utf-16 (see line 1)"),
        (Reading(encoding="ascii"), "ascii (see line 1): save it as UTF-8 (in Excel, 'CSV UTF-8') and delete the line"),
        (Reading(separator="--"), "'--' cannot separate cells: name one character"),
        (Reading(header=9), "has no column names in row 9: check `header`"),
        (Reading(missing={"b": ()}), "has no column 'b': it has a, ö"),
    ],
)
def test_answer_that_does_not_fit_is_refused(read: Read, reading: Reading, message: str) -> None:
    with pytest.raises(DatasetError, match=re.escape(message)):
        read("a,ö\n1,ö\n", reading)


def test_sheet_that_does_not_exist_is_refused(tmp_path: Path) -> None:
    openpyxl.Workbook().save(tmp_path / "a.xlsx")

    with pytest.raises(DatasetError, match=r"has no sheet 'Patients': it has 'Sheet'"):
        read_table(tmp_path / "a.xlsx", Reading(sheet="Patients"))


WITHOUT_NAMES = [
    "63.0,1.0,?,1.0\n67.0,1.0,2.3,0\n41,0,1,0\n",
    "f,yes,12\nm,no,13\nf,yes,14\n",
    "f,yes\nm,yes\nf,no\n",
]


@pytest.mark.parametrize("text", WITHOUT_NAMES)
def test_table_without_names_has_numbered_columns(read: Read, text: str) -> None:
    asked, answered = read(text), read(text, Reading(header=0))

    assert [column.name for column in asked.columns][:2] == ["column 1", "column 2"]
    assert asked.rows == text.count("\n")
    assert "Is the header missing?" in asked.doubts[0].question
    assert answered.doubts == ()


@pytest.mark.parametrize("names", ["ward,2021,2022", "label,0,1"])
def test_names_may_be_numbers(read: Read, names: str) -> None:
    assert [column.name for column in read(f"{names}\n3,12,15\n4,13,15\n").columns] == names.split(",")


def test_stated_header_stands_anywhere(read: Read) -> None:
    table = read("a,b\nx,y\n1,2\n", Reading(header=2))

    assert [column.name for column in table.columns] == ["x", "y"]


def test_two_columns_of_one_name_are_told_apart_and_asked_about(read: Read) -> None:
    table = read("age,age\n1,2\n")

    assert [column.name for column in table.columns] == ["age", "age (2)"]
    assert "Two columns are called 'age'" in table.doubts[0].question


def test_cut_off_row_is_asked_about(read: Read) -> None:
    table = read("a,b\n" + "1,2\n" * 20 + "1")

    assert [doubt.question for doubt in table.doubts] == [
        "Row 22 has fewer cells than there are columns. Is it truncated?"
    ]


def test_last_row_is_a_record_if_its_text_stands_above_too(read: Read) -> None:
    assert read("dept,age\nmedia,30\nit,40\nmedia,50\n").rows == 3


def test_last_row_with_a_sum_in_every_cell_is_left_out_and_asked_about(read: Read) -> None:
    table = read("dept,age\nmedia,30\nit,40\nTotal,70\n")

    assert table.rows == 2
    assert "Is it a total?" in table.doubts[0].question


LATE = {
    "a word": ("12", "unbekannt", [12.0, None]),
    "an identifier": ("123", "007", ["123", "007"]),
    "a decimal comma among points": ("1.5", "2,5", [1.5, 2.5]),
    "a very long number": ("12", "12345678901234567", ["12", "12345678901234567"]),
}


@pytest.mark.parametrize("case", LATE)
def test_first_unusual_cell_may_come_late(read: Read, case: str) -> None:
    usual, late, values = LATE[case]
    rows = 2 * gathering.CHUNK_ROWS

    column = values_of(read(saved([["x", "y"], *[[usual, "1"]] * rows, [late, "1"]])))[0]

    assert column == [values[0]] * rows + [values[1]]


@pytest.mark.parametrize("style", STYLES)
def test_numbers_parsed_at_once_are_those_looked_at_one_by_one(
    read: Read, style: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    random = np.random.default_rng(1)
    cells = [STYLES[style].cell(value) for value in [None, 0.0, -0.5, *random.normal(0, 10_000, 200).tolist()]]
    text = saved([["x", "y"], *([cell, "a"] for cell in cells)], STYLES[style].separator)
    at_once = values_of(read(text))

    monkeypatch.setattr(gathering.GatheredColumn, "_add_numbers", lambda self, cells: False)

    assert values_of(read(text)) == at_once


def test_many_identifiers_stay_as_they_are(read: Read) -> None:
    names = [f"k{number}" for number in range(11_000)]

    table = read("id,x\n" + "".join(f"{name},1\n" for name in ["?", *names]))

    assert values_of(table)[0] == [None, *names]


def test_long_reading_shows_its_progress(tmp_path: Path) -> None:
    path = tmp_path / "a.csv"
    path.write_text("a,b\n" + "1,2\n" * 30_000)
    seen: list[tuple[int, int]] = []

    read_table(path, progress=lambda done, whole: seen.append((done, whole)))

    assert seen == sorted(seen)
    assert seen[-1] == (path.stat().st_size, path.stat().st_size)
    assert len(seen) > 10


def test_column_without_values_has_numbers_however_gaps_are_spelled(read: Read) -> None:
    kinds = [read(f"a,b\n1,{gap}\n2,{gap}\n").columns[1].kind for gap in ("", "NA", "-", "k.A.")]

    assert kinds[:3] == [Kind.NUMBER] * 3


def test_one_line_answers_all_that_may_be_missing_in_a_column(read: Read) -> None:
    text = saved([["CRP (mg/l)"], *([cell] for cell in ("7.5", "<5", "8", "999", "999"))])

    asked = read(text)
    answers = tomllib.loads(asked.doubts[0].remedy)

    assert answers == {"missing": {"CRP (mg/l)": ["<5", "999"]}}
    assert len(asked.doubts) == 1
    assert read(text, Reading(missing={"CRP (mg/l)": ("<5", "999")})).doubts == ()


@pytest.mark.parametrize("case", OPEN)
def test_answer_can_be_pasted(read: Read, case: str) -> None:
    table = read(saved([["id", "x"], *(["a", cell] for cell in OPEN[case][0])]))

    assert set(tomllib.loads(table.doubts[0].remedy)) <= {"missing", "decimal", "day_first"}


@pytest.mark.parametrize(("encoding", "town"), [("cp1250", "Brno-město"), ("cp1252", "Köln"), ("cp1254", "Muğla")])
@pytest.mark.parametrize("rows", [2, 200_000], ids=["small", "large enough for Arrow"])
def test_a_code_page_is_never_guessed_and_is_read_once_named(read: Read, encoding: str, town: str, rows: int) -> None:
    content = ("town,age\n" + "Praha,70\n" * rows + f"{town},31\n").encode(encoding)
    remedies = r"save it as UTF-8 .* Or name its encoding .*a\.toml: .* `encoding = "
    with pytest.raises(DatasetError, match=rf"is not text in UTF-8 \(see line {rows + 2}\): {remedies}"):
        read(content)
    assert read(content, Reading(encoding=encoding)).column("town").verbatim()[-1] == town


def test_the_part_with_another_encoding_is_named(tmp_path: Path) -> None:
    for number, encoding in enumerate(("utf-16", "cp1252")):
        (tmp_path / f"part-{number}.csv").write_text("town,age\nKöln,31\n", encoding)
    with pytest.raises(DatasetError, match=r"has a part 'part-1\.csv' that is not text in UTF-8 \(see line 2\)"):
        read_table(tmp_path)


def test_bytes_in_memory_must_be_utf_8_in_the_columns_that_are_used() -> None:
    words = ["выбыл", "болен"]
    columns = {encoding: [word.encode(encoding) for word in words] for encoding in ("utf-8", "cp1251")}
    source = MemoryTable(list(columns.items()))
    table = read_source(source, Reading(known_names=("utf-8",)))
    assert table.column("utf-8").verbatim() == words
    assert len(set(table.column("cp1251").verbatim())) == 2
    with pytest.raises(DatasetError, match="column 'cp1251' has bytes that are not text in UTF-8: decode them first"):
        read_source(source, Reading(known_names=("CP1251",)))
