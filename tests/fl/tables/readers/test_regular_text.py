"""Arrow and the row reader give the same table and the same messages."""

import gzip
import random
from collections import Counter

import pytest

from bflnode.fl.data.samples import DatasetError
from bflnode.fl.tables.readers import delimited, gathering, layout, regular_text
from bflnode.fl.tables.readers.reading import read_table
from bflnode.fl.tables.values.raw import PackedCells
from bflnode.fl.tables.values.table import Reading

COLUMNS = (
    lambda draw: str(draw.randrange(-5, 300)),
    lambda draw: f"{draw.gauss(50, 20):.1f}",
    lambda draw: f"{draw.gauss(50, 20):.2f}".replace(".", ","),
    lambda draw: f"{draw.uniform(1, 9):.3f}",
    lambda draw: f"{draw.uniform(1, 9):.3f}".replace(".", ","),
    lambda draw: repr(draw.gauss(0, 1) * 10.0 ** draw.randrange(-9, 9)),
    lambda draw: draw.choice(["0", "1", "", "NA", "999"]),
    lambda draw: draw.choice(["yes", "Yes", "no", "", "unknown", "Größe", "two words"]),
    lambda draw: f"P{draw.randrange(500):04}",
    lambda draw: f"{draw.randrange(1, 14):02}/{draw.randrange(1, 13):02}/2020",
    lambda draw: "",
)
ODD_CELLS = (
    *("", " ", " 7", "7 ", "\t", "NaN", "nan", "inf", "NULL", "?", "-", "<5", "5kg", "007", "1E5", "1e-05", "+3", "-0"),
    *("0.5", "0,5", ".5", "5.", "1;2", "1,234.5", "12345678901234567", "0x1F", "Total", " mean: ", "Max", "a\nb"),
    *("a\r\nb", '5"', "\0", "\ufeff1", "\x0c", "\x85", "\u2028", "\\", "c0"),
)
RAW_CELLS = ('"', '""', '"a"b', ' "a"', '"a" ', 'a"b', '"a""b"', '"open', " x")
READINGS = (
    *[Reading()] * 8,
    Reading(keep_all_rows=True),
    Reading(header=0),
    Reading(header=2),
    Reading(quoting="none"),
    Reading(decimal=","),
    Reading(decimal_in={"c0": ","}),
    Reading(missing={"c0": ("999", "no")}),
    Reading(max_columns=4),
)


def untidy_rows(draw):
    columns = draw.choices(COLUMNS, k=draw.randrange(1, 7))
    header = [f"c{place}" for place in range(len(columns))]
    blank = [""] * len(columns)
    rows = [[cell(draw) for cell in columns] for _ in range(draw.randrange(90, 220))]
    for _ in range(draw.choice([0, 1, 2, 6])):
        draw.choice(rows)[draw.randrange(len(columns))] = draw.choice(ODD_CELLS)
    odd_rows = [[], blank, header, ["Total", *blank[1:]], ["Sum", *rows[0][1:]], [*blank[1:], "total"]]
    odd_rows += [rows[0][:-1], [*rows[0], ""], [*rows[0], "1"], ["Source: registry"], ["kg", *blank[1:]]]
    for _ in range(draw.choice([0, 0, 1, 2, 3])):
        place = draw.choice([0, 5, draw.randrange(len(rows)), len(rows) - 5, len(rows)])
        rows[place:place] = [draw.choice(odd_rows)] * draw.choice([1, 1, 1, 12, 38])
    if draw.random() < 0.1:  # R's row names
        rows = [[f"r{number}", *row] for number, row in enumerate(rows)]
    return draw.choice([[header]] * 4 + [[], [["Export"], [], header]]) + rows


def untidy_file(draw):
    separator, always_quoted = draw.choice(",,;\t|"), draw.random() < 0.2

    def written(cell):
        is_quoted = always_quoted or any(mark in cell for mark in f'{separator}"\n')
        return '"' + cell.replace('"', '""') + '"' if is_quoted else cell

    rows = [list(map(written, row)) for row in untidy_rows(draw)]
    if draw.random() < 0.25 and (row := draw.choice(rows)):
        row[draw.randrange(len(row))] = draw.choice(RAW_CELLS)
    joint, last = separator + " " * (draw.random() < 0.1), separator * (draw.random() < 0.1)
    lines = [f"sep={separator}"] * (draw.random() < 0.05) + [joint.join(row) + last for row in rows]
    ends = draw.choice([["\n"]] * 5 + [["\r\n"]] * 3 + [["\r"], ["\n", "\r\n", "\r"]])
    text = "".join(line + draw.choice(ends) for line in lines)
    text = text.rstrip("\r\n") if draw.random() < 0.2 else text
    data = text.encode(draw.choice(["utf-8"] * 4 + ["utf-8-sig", "utf-16", "cp1252"]), "replace")
    return gzip.compress(data) if draw.random() < 0.1 else data


def content(column):
    cells, codes = column.cells()
    values = column.texts.tolist() if column.numbers is None else column.numbers.tobytes()
    packed = isinstance(column.raw, PackedCells) and (column.raw.mark, column.raw.is_simple(), list(column.raw))
    return column.name, column.is_date, values, list(cells), codes.tolist(), packed


def outcome(path, reading):
    try:
        table = read_table(path, reading)
    except DatasetError as error:
        return str(error)
    return table.notes, table.doubts, table.structure, *map(content, table.columns)


@pytest.fixture
def readers_used(monkeypatch):
    used, split = Counter(), regular_text.split_regular

    def counted(*arguments):
        result = split(*arguments)
        used["rows" if result is None else "arrow"] += 1
        return result

    monkeypatch.setattr(regular_text, "split_regular", counted)
    return used


@pytest.mark.slow
@pytest.mark.parametrize(("seeds", "least"), [(150, 40), pytest.param(600, 200, marks=pytest.mark.release)])
def test_untidy_files_give_the_same_table_and_messages(tmp_path, monkeypatch, readers_used, seeds, least):
    # Small sections put many boundaries into a short file.
    for name, size in {"HEAD_ROWS": 20, "HEAD_LINES": 25, "TAIL_LINES": 40, "MIN_BLOCK_CELL_SIZE": 1}.items():
        monkeypatch.setattr(regular_text, name, size)
    monkeypatch.setattr(layout, "HEAD_ROWS", 20)
    monkeypatch.setattr(gathering, "CHUNK_ROWS", 16)
    path = tmp_path / "table.csv"

    for seed in range(seeds):
        draw = random.Random(seed)
        path.write_bytes(untidy_file(draw))
        reading = draw.choice(READINGS)
        monkeypatch.setattr(regular_text, "BLOCK_SIZE", draw.choice([50, 700, 10_000]))
        monkeypatch.setattr(delimited, "MIN_ARROW_BYTES", 2**40)
        by_rows = outcome(path, reading)
        monkeypatch.setattr(delimited, "MIN_ARROW_BYTES", 0)

        assert outcome(path, reading) == by_rows, f"seed {seed}"

    assert min(readers_used["arrow"], readers_used["rows"]) > least


def test_large_export_with_title_and_footer_is_split_by_arrow(tmp_path, monkeypatch, readers_used):
    path, steps = tmp_path / "table.csv", []
    rows = (f'P{row},"{"ward, " * 8}{row % 3}",{row % 700 / 4},{row / 7}\r\n' for row in range(30_000))
    path.write_text("Export\r\n\r\nid,ward,dose,score\r\n" + "".join(rows) + "\r\nSource: registry\r\n")

    read_table(path, progress=lambda done, whole: steps.append(done / whole))
    by_arrow = outcome(path, Reading())
    monkeypatch.setattr(delimited, "MIN_ARROW_BYTES", 2**40)

    assert readers_used == {"arrow": 2}
    assert by_arrow == outcome(path, Reading())
    assert steps == sorted(set(steps))
    assert steps[0] < 0.5 < steps[-1] == 1
