import numpy as np
import pytest

from bflnode.fl.data.samples import DatasetError
from bflnode.fl.tables.encoding import encoded, encoded_inputs
from bflnode.fl.tables.schemas.columns import CategoryColumn, NumberColumn, TargetClass
from bflnode.fl.tables.schemas.mapping import ColumnMapping
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tables.schemas.translation import without_left_out
from tests.fl.tables.tables import table_of

SCHEMA = Schema(
    target="num",
    classes=(TargetClass(name="healthy", values=("0", "nein")), TargetClass(name="ill", at_least=1, below=5)),
    columns=(
        NumberColumn(name="chol", low=50, high=1000, centre=200, scale=50, missing=(0,), has_indicator=True),
        CategoryColumn(name="sex", levels=("female", "male")),
        CategoryColumn(name="cp", levels=("1", "2", "other"), missing=("9",), has_indicator=True),
    ),
    clip=4,
)
PRESENT = 2


def test_rows_become_numbers_around_nought() -> None:
    table = table_of(
        num=[0, 4, 2, 9, None],
        chol=[250, 0, 900, 100, 100],
        sex=["Female", "male", None, "male", "male"],
        cp=[1, 9, 7, None, 2],
    )
    found = encoded(table, SCHEMA)
    assert SCHEMA.feature_names == ("chol", "chol missing", "sex male", "cp 1", "cp 2", "cp other", "cp missing")
    assert found.inputs.dtype == np.float32
    assert found.inputs[:, 0, 0].tolist() == [
        [1, 0, -1, PRESENT, 0, 0, 0],
        [0, PRESENT, 1, 0, 0, 0, PRESENT],
        [4, 0, 0, 0, 0, PRESENT, 0],
    ]
    assert found.labels.tolist() == [0, 1, 1]
    assert found.class_names == ("healthy", "ill")


def test_a_site_with_other_names_units_and_words_becomes_the_same() -> None:
    """Cholesterol in mmol/l under its German name, and two rows without consent."""
    usual = table_of(num=[0, 1], chol=[193.35, 386.7], sex=["female", "male"], cp=[2, None])
    german = table_of(
        Befund=["nein", "krank", "nein", "nein"],
        Cholesterin=[5, 10, 5, 5],
        sex=["w", "m", "m", "m"],
        cp=["zwei", "?", "zwei", "zwei"],
        Zustimmung=["ja", "ja", "Nein", "nein"],
    )
    answers = ColumnMapping(
        column={"num": "Befund", "chol": "cholesterin"},
        factor={"chol": 38.67},
        value={"sex": {"W": "female", "m": "male"}, "cp": {"zwei": "2", "?": ""}, "num": {"krank": "ill"}},
        leave_out={"zustimmung": ("nein",)},
    )
    one, other = encoded(usual, SCHEMA), encoded(without_left_out(german, answers), SCHEMA, answers)
    assert one.inputs.tolist() == other.inputs.tolist()
    assert one.labels.tolist() == other.labels.tolist() == [0, 1]


def test_numbers_that_cannot_be_count_as_missing() -> None:
    inputs = encoded_inputs(
        table_of(chol=["5.2", "1001", "200", "high"], sex=[1, 1, 1, 1], cp=[1, 1, 1, 1]), SCHEMA, ColumnMapping()
    )
    assert inputs[:, 0, 0, :2].tolist() == [[0, PRESENT], [0, PRESENT], [0, 0], [0, PRESENT]]


def test_prediction_needs_no_target_but_every_column() -> None:
    whole = table_of(chol=[200], sex=["male"], cp=[1])
    assert encoded_inputs(whole, SCHEMA).shape == (1, 1, 1, 7)
    part = table_of(chol=[200], cp=[1])
    with pytest.raises(DatasetError, match="no column 'sex'"):
        encoded_inputs(part, SCHEMA)
    assert encoded_inputs(part, SCHEMA, ColumnMapping(column={"sex": ""}))[0, 0, 0, 2] == 0
