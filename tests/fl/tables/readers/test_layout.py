"""Header detection where a name looks like a missing value."""

import pytest

from bflnode.fl.tables.readers.layout import laid_out
from bflnode.fl.tables.values.table import Reading, Remarks


@pytest.mark.parametrize(
    ("first", "is_header"),
    [
        *((names, True) for names in ("age,Na,sex", "AGE,NA,SEX", "age,na,sex")),
        *((values, False) for values in ("50,NA,F", "50,Na,F", "NA,NA,F", "unknown,NA,F")),
    ],
)
def test_sodium_is_a_name_and_a_missing_value_is_not(first, is_header):
    rows = [line.split(",") for line in (first, "61,140,M", "72,135,F")]
    layout, _ = laid_out(rows, Reading(), Remarks())
    assert list(layout.names) == (rows[0] if is_header else [""] * 3)
