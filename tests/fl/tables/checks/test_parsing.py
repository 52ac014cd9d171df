"""Given schema and answers, removing a person changes no other row, or the reader stops with a question."""

import random
from dataclasses import replace
from pathlib import Path

import openpyxl
import pyarrow as pa
import pytest
from pyarrow import parquet

from bflnode.fl.data.samples import DatasetError
from bflnode.fl.tables.loading import TableOptions, load_table, read_site
from bflnode.fl.tables.prediction_rows import load_rows
from bflnode.fl.tables.schemas.columns import NumberColumn
from bflnode.fl.tables.schemas.persons import hash_identifiers
from bflnode.fl.tables.schemas.schema import Schema
from tests.fl.tables.saved import ARRANGEMENTS, ENCODINGS, STYLES, saved
from tests.fl.tables.tables import column_of

NUMBER, DATE = {}, {"unit": "date"}


def schema_of(**columns: object) -> Schema:
    classes = {"healthy": [0], "ill": {"at_least": 1}}
    return Schema.from_document({"version": 1, "target": "y", "clip": 1e30, "classes": classes, "columns": columns})


def write(path: Path, rows: list[list[str]], answers: str = "", encoding: str = "utf-8") -> Path:
    path.with_suffix(".toml").write_text(answers)
    if path.suffix == ".xlsx":
        book = openpyxl.Workbook()
        for row in rows:
            book.active.append([int(cell) if cell in ("0", "1", "2", "7") else cell for cell in row])
        book.save(path)
    elif path.suffix == ".parquet":
        parquet.write_table(pa.table({name: cells for name, *cells in zip(*rows, strict=True)}), path)
    else:
        path.write_bytes(saved(rows).encode(encoding, "replace"))
    return path


def one_column(folder: Path, cells: list[str], answers: str = "") -> Path:
    return write(folder / "a.csv", [["y", "x"], *(["1", cell] for cell in cells)], answers)


def inputs(path: Path, schema: Schema) -> list[float]:
    return load_table(path, TableOptions(schema=schema)).data.inputs.ravel().tolist()


def suggested(path: Path, schema: Schema) -> list[str]:
    return [line for finding in read_site(path, TableOptions(schema=schema)).findings for line in finding.answers]


MESSY = {
    "note": ["a", "b", "", "Max Roth", "Total", "mean", "0,5", "31/01/2024", "Łódź", "Müller"],
    "n": [
        "7",
        "1.250",
        "1,250",
        "2.5",
        "2,5",
        "70 kg",
        "9 lb",
        "007",
        "1E2",
        "<5",
        ">1,250",
        "<9 kg",
        "soon",
        "",
        "99.0",
        "1_0",
        "1" * 17,
    ],
    "code": ["1", "2", "1.0", "02", "2,0", "x", "unknown", "?", "1a", "2b"],
    "word": ["DE", "de.", "NA", "très", "Très.", "none", "-", "3", "Łódź"],
    "day": ["03/04/2024", "05/06/2024", "2024-01-02", "13/04/2024", "04/13/2024", ""],
    "consent": ["1", "1.0", "0.0", "yes", "NA"],
    "y": ["0", "1", "0.0", "1,0", "ill", "", "00"],
}
MESSY_SCHEMA = schema_of(
    n=NUMBER, code={"levels": [1, 2, "other"]}, word={"levels": ["DE", "NA", "très", "other"]}, day=DATE
)


def compare_neighbours(path: Path, seed: int) -> int:
    """Compare a random messy file with each file that lacks one person; return the number of accepted pairs."""
    draw = random.Random(seed)
    usual = [[cells[0], draw.choice(cells)] * 10 + cells for cells in MESSY.values()]
    rows = [[*map(draw.choice, usual), f"P{draw.randrange(6)}"] for _ in range(8)]
    if draw.random() < 0.3:
        draw.choice(rows)[1:5] = [""] * 4
    answers, header = 'unit = "who"\nleave_out.consent = ["0", ""]\n', [[*MESSY, "who"]]
    for line in ('missing.n = ["99"]', 'decimal = ","', "day_first = false", "keep_all_rows = true", "value.n.7 = 8"):
        answers += f"{line}\n" * (draw.random() < 0.3)
    if path.suffix != ".parquet" and draw.random() < 0.3:
        answers += f"names = {header.pop()}\n"
    schema = MESSY_SCHEMA
    if seed % 2:
        age = NumberColumn(name="age", source="years(day, 2030-01-01)", transform="asinh")
        schema = replace(schema, version=2, columns=(*schema.columns, age))
    encoding = draw.choice(["utf-8", "cp1252", "cp1250"])
    answers += f'encoding = "{encoding}"\n'

    def encode(records: list[list[str]]) -> list[tuple] | None:
        try:
            data = load_table(write(path, header + records, answers, encoding), TableOptions(schema=schema)).data
        except DatasetError:
            return None
        return list(zip(data.units.tolist(), data.labels.tolist(), data.inputs.tolist(), strict=True))

    whole, pairs = encode(rows), 0
    for person in sorted({row[-1] for row in rows}) if whole else ():
        rest = encode([row for row in rows if row[-1] != person])
        if rest is not None:
            (removed,) = hash_identifiers(column_of("who", [person])).tolist()
            assert rest == [row for row in whole if row[0] != removed], (seed, person, answers, rows)
            pairs += 1
    return pairs


@pytest.mark.parametrize(("name", "files"), [("a.csv", 100), ("a.xlsx", 10), ("a.parquet", 10)])
@pytest.mark.slow
def test_removing_a_person_changes_no_other_row(tmp_path: Path, name: str, files: int) -> None:
    assert sum(compare_neighbours(tmp_path / name, seed) for seed in range(files)) >= files


@pytest.mark.parametrize(
    ("column", "cells", "answers", "expected"),
    [
        (NUMBER, ["1,5", "2,5", "007"], "", [1.5, 2.5, 7]),
        (NUMBER, ["1,5", "99.0", "soon"], "missing.x = [99]", [1.5, 0, 0]),
        (NUMBER, ["7", "<5", "-"], 'value.x."<5" = 2.5\nvalue.x.- = 1', [7, 2.5, 1]),
        (NUMBER, ["1,250", "1,5", "2,5"], "", [1.25, 1.5, 2.5]),
        ({"levels": [1, 2]}, ["1.0", "2.0", "x"], "", [-1, 1, 0]),
        ({"levels": ["neg", "pos"]}, ["pos", "pos.", "pos."], "", [1, 1, 1]),
        ({"levels": ["DE", "NA"]}, ["DE", "NA", "France"], "", [-1, 1, 0]),
        ({"levels": ["1.1", "1.10"]}, ["1.1", "1.10"], "", [-1, 1]),
    ],
)
def test_schema_types_each_cell_for_training_and_prediction(
    tmp_path: Path, column: dict, cells: list[str], answers: str, expected: list[float]
) -> None:
    path, schema = one_column(tmp_path, cells, answers), schema_of(x=column)
    assert inputs(path, schema) == load_rows(path, schema).inputs.ravel().tolist() == expected


@pytest.mark.parametrize(
    ("column", "cells", "line", "expected"),
    [
        (NUMBER, ["1,250", "2,5"], 'decimal_in.x = ","', [1.25, 2.5]),
        (NUMBER, ["70 kg", "150 lb"], 'suffix.x = "kg"', [70, 0]),
        (DATE, ["01/02/1970", "01/13/1970"], "day_first = false", [1, 12]),
    ],
)
def test_notation_that_depends_on_one_row_is_asked(
    tmp_path: Path, column: dict, cells: list[str], line: str, expected: list[float]
) -> None:
    path, schema = one_column(tmp_path, cells), schema_of(x=column)
    with pytest.raises(DatasetError, match="depends on a single other row"):
        inputs(path, schema)
    assert suggested(path, schema) == [line]
    assert inputs(one_column(tmp_path, cells, line), schema) == expected


def test_one_row_cannot_change_the_encoding(tmp_path: Path) -> None:
    path = one_column(tmp_path, ["très"] * 3)
    path.write_bytes(path.read_bytes() + ("1," + "grün " * 20).encode("cp1252"))
    with pytest.raises(DatasetError, match=r"is not text in UTF-8 \(see line 5\)"):
        suggested(path, schema_of(x={"levels": ["très", "other"]}))


def test_one_row_cannot_change_the_separator(tmp_path: Path) -> None:
    path = write(tmp_path / "a.csv", [["1;2"], ["1", "2"]] * 2, 'names = ["y", "x"]')
    assert suggested(path, schema_of(x=NUMBER)) == ['separator = ";"']


@pytest.mark.parametrize(("rows", "lines"), [(3, ['sheet = "new"']), (4, [])])
def test_one_row_cannot_change_the_sheet(tmp_path: Path, rows: int, lines: list[str]) -> None:
    book = openpyxl.Workbook()
    for sheet, count in ((book.active, 2), (book.create_sheet("new"), rows)):
        for row in [["y", "x"], *[[1, 2]] * count]:
            sheet.append(row)
    book.save(tmp_path / "a.xlsx")
    assert suggested(tmp_path / "a.xlsx", schema_of(x=NUMBER)) == lines


def test_record_that_looks_like_a_footer_is_asked_about(tmp_path: Path) -> None:
    rows, schema = [["who", "x", "y"], ["Ada", "1", "0"], ["Max Roth", "2", "1"]], schema_of(x=NUMBER)
    with pytest.raises(DatasetError, match=r"Row 3 .* keep_all_rows = true"):
        inputs(write(tmp_path / "a.csv", rows), schema)
    assert inputs(write(tmp_path / "a.csv", rows, "keep_all_rows = true"), schema) == [1, 2]


@pytest.mark.slow
def test_ordinary_exports_need_no_answers(tmp_path: Path) -> None:
    schema = schema_of(größe=NUMBER, cost=NUMBER, farbe={"levels": ["grün", "weiß"]}, day=DATE)
    path, results = tmp_path / "a.csv", set()
    for style in STYLES.values():
        for arrange, encoding in zip(
            ARRANGEMENTS.values(), [one for one in ENCODINGS if one != "cp1252"] * 4, strict=False
        ):
            path.write_bytes(saved(arrange(style.rows()), style.separator).replace("\u202f", " ").encode(encoding))
            results.add(load_table(path, TableOptions(schema=schema, target="age")).data.inputs.tobytes())
    assert len(results) == 1
