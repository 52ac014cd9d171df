"""Number formats, merged cells and sparse sheets."""

import zipfile
from dataclasses import replace
from pathlib import Path

import numpy as np
import openpyxl
import pytest

from bflnode.fl.data.samples import DatasetError
from bflnode.fl.tables.encoding import encoded_inputs
from bflnode.fl.tables.readers.reading import read_table
from bflnode.fl.tables.values.table import Reading
from tests.fl.tables.checks.test_parsing import schema_of
from tests.fl.tables.saved import values_of


@pytest.fixture
def book() -> openpyxl.Workbook:
    book = openpyxl.Workbook()
    for row in (["id", "ef"], [7, 0.07], [8, 0.4], [9, 55]):
        book.active.append(row)
    return book


def write_ods(path: Path, rows: str) -> Path:
    with zipfile.ZipFile(path, "w") as archive:
        archive.writestr("mimetype", "application/vnd.oasis.opendocument.spreadsheet")
        archive.writestr("META-INF/manifest.xml", "<manifest:manifest/>")
        archive.writestr("content.xml", f'<office:body><table:table table:name="a">{rows}</table:table></office:body>')
    return path


def test_percentages_are_read_as_displayed(tmp_path: Path, book: openpyxl.Workbook) -> None:
    for cell, form in {"A2": "000", "B2": "0%", "B3": "0.0 %", "B4": '0"%"'}.items():
        book.active[cell].number_format = form
    book.save(path := tmp_path / "a.xlsx")
    table = read_table(path, Reading(stored_units=False))

    assert values_of(table) == [[7, 8, 9], [7, 40, 55]]
    assert [column.verbatim() for column in table.columns] == [["007", "8", "9"], ["7%", "40%", "55"]]
    default = read_table(path)
    assert values_of(default)[1] == [0.07, 0.4, 55]
    schema, second_row = schema_of(**{default.columns[1].name: {}}), default.rows_where(np.arange(3) == 1)
    inputs = [encoded_inputs(second_row, replace(schema, version=version)).item() for version in (1, 2)]
    assert inputs == pytest.approx([0.4, 40])


@pytest.mark.parametrize("state", ["hidden", "veryHidden"])
def test_hidden_sheet_is_read_only_by_name(tmp_path: Path, book: openpyxl.Workbook, state: str) -> None:
    codes = book.create_sheet("codes", 0)
    for row in (["code", "text"], *([number, "x"] for number in range(20))):
        codes.append(row)
    codes.sheet_state, book.active = state, 1
    book.save(path := tmp_path / "a.xlsx")
    table = read_table(path)

    assert (table.rows, table.structure.votes) == (3, [])
    assert table.notes == ("Left out hidden sheets: 'codes'. To read one, write sheet = \"codes\".",)
    assert read_table(path, Reading(sheet="codes")).rows == 20
    book.active.delete_rows(1, 4)
    book.save(path)
    with pytest.raises(DatasetError, match=r'only in a hidden sheet: .* sheet = "codes"'):
        read_table(path)


def test_hidden_ods_sheet_is_left_out(tmp_path: Path) -> None:
    def rows(count: int) -> str:
        cell = '<table:table-cell office:value-type="float" office:value="{}"/>'
        return "".join(f"<table:table-row>{cell.format(row) * 2}</table:table-row>" for row in range(count))

    hidden = (
        '</table:table><style:style style:name="h" style:family="table"><style:table-properties table:display="false"/>'
        '</style:style><table:table table:name="codes" table:style-name="h">'
    )
    assert read_table(write_ods(tmp_path / "a.ods", rows(3) + hidden + rows(9))).rows == 3


def test_repeated_ods_percentages_are_read_as_displayed(tmp_path: Path) -> None:
    cell = '<table:table-cell office:value-type="{}" office:value="0.4" table:number-columns-repeated="2"/>'.format
    rows = f'<table:table-row table:number-rows-repeated="2">{cell("float")}{cell("percentage")}</table:table-row>'

    assert (
        values_of(read_table(write_ods(tmp_path / "a.ods", rows), Reading(stored_units=False)))
        == [[0.4, 0.4]] * 2 + [[40, 40]] * 2
    )


def test_merged_cells_are_filled_inside_the_table_only(tmp_path: Path, book: openpyxl.Workbook) -> None:
    for cells in ("A2:A3", "F2:H6", "A9:B12"):
        book.active.merge_cells(cells)
    book.save(tmp_path / "a.xlsx")

    assert values_of(read_table(tmp_path / "a.xlsx")) == [[7, 7, 9], [0.07, 0.4, 55]]


@pytest.mark.parametrize("corner", ["Z1048576", "XFD1048576"])
def test_sparse_sheet_is_never_loaded(tmp_path: Path, book: openpyxl.Workbook, corner: str) -> None:
    other = book.create_sheet("other")
    other["A1"] = other[corner] = "x"
    book.save(path := tmp_path / "a.xlsx")

    assert read_table(path).notes == ("Read the sheet 'Sheet', not 'other'.",)
    with pytest.raises(DatasetError, match="mostly empty sheet 'other' that extends to row 1048576"):
        read_table(path, Reading(sheet="other"))


def test_parser_is_stopped_at_its_memory_limit(tmp_path: Path) -> None:
    cell = '<table:table-cell office:value-type="float" office:value="1" table:number-columns-repeated="50"/>'
    rows = f'<table:table-row table:number-rows-repeated="1000000">{cell}</table:table-row>'

    with pytest.raises(DatasetError, match="needs more than 512 MiB"):
        read_table(write_ods(tmp_path / "a.ods", rows))


def test_overlapping_merged_ranges_are_refused(tmp_path: Path, book: openpyxl.Workbook) -> None:
    for bottom in range(4, 12):
        book.active.merged_cells.add(f"A2:A{bottom}")
    book.save(path := tmp_path / "a.xlsx")
    with pytest.raises(DatasetError, match="merged ranges that overlap"):
        read_table(path)


def test_hidden_rows_are_refused_except_for_prediction(tmp_path: Path, book: openpyxl.Workbook) -> None:
    book.active.row_dimensions[9].hidden = True  # an empty row
    book.save(path := tmp_path / "a.xlsx")
    assert read_table(path).rows == 3
    book.active.row_dimensions[3].hidden = True
    book.save(path)
    cells = '<table:table-cell office:value-type="float" office:value="1"/>' * 2
    rows = (f'<table:table-row table:visibility="{state}">{cells}</table:table-row>' for state in ("visible", "filter"))

    for filtered in (path, write_ods(tmp_path / "a.ods", "".join(rows))):
        with pytest.raises(DatasetError, match="has 1 hidden or filtered row: show all rows"):
            read_table(filtered)
    assert read_table(path, Reading(for_prediction=True)).rows == 3
