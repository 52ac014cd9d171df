"""How columns are found by name."""

from pathlib import Path

import numpy as np
import pytest

from bflnode.fl.data.samples import DatasetError
from bflnode.fl.tables.values.table import Column, Kind, Table


def table_of(*names: str) -> Table:
    return Table(Path("a.csv"), tuple(Column(name, Kind.NUMBER, np.zeros(1)) for name in names), 1)


@pytest.mark.parametrize("name", ["Blood_pressure", "blood pressure", "BLOOD-PRESSURE", "BloodPressure"])
def test_column_is_found_in_another_spelling(name: str) -> None:
    assert table_of("age", "Blood pressure").column(name).name == "Blood pressure"


def test_accents_of_one_or_two_characters_are_the_same() -> None:
    assert table_of("Gr\u00f6\u00dfe").column("Gro\u0308\u00dfe").name == "Gr\u00f6\u00dfe"


def test_exact_name_comes_first() -> None:
    assert table_of("AGE", "age").column("age").name == "age"


def test_name_of_two_columns_is_refused() -> None:
    with pytest.raises(DatasetError, match=r"a\.csv: 'AGE' and 'age' could both be 'Age': rename one"):
        table_of("AGE", "age").column("Age")


def test_unknown_name_is_answered_with_those_there_are() -> None:
    with pytest.raises(DatasetError, match=r"a\.csv has no column 'weight': it has age, sex"):
        table_of("age", "sex").column("weight")
