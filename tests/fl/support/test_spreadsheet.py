"""No text becomes a formula, at whichever separator a spreadsheet splits the file."""

import csv
import io
from itertools import product

import pytest

from bflnode.fl.support.spreadsheet import inert_row


@pytest.mark.parametrize("separator", [",", ";", "\t"])
def test_no_cell_starts_a_formula(separator):
    prefixes = map("".join, product(["", *'a,;\t\r\n" '], repeat=3))
    for prefix, start in product(prefixes, "=+-@"):
        text, file = f"{prefix}{start}A1", io.StringIO(newline="")
        csv.writer(file).writerows(map(inert_row, [[text, text], ["a", text], ["-1", "5+A1"]]))
        file.seek(0)
        cells = [cell.strip() for row in csv.reader(file, delimiter=separator) for cell in row]
        assert not [cell for cell in cells if cell.startswith(tuple("=+-@"))], text


def test_numbers_and_ordinary_text_stay_unchanged():
    row = [-1, "-1.5", "+", "0.3 (-1.2, -0.4)", "a; b=c", None]
    assert inert_row(row) == row
