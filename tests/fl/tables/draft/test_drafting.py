import tomllib

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from bflnode.fl.data.samples import DatasetError
from bflnode.fl.tables.checks.checking import checked
from bflnode.fl.tables.draft.drafting import MIN_ROWS, drafted
from bflnode.fl.tables.schemas.columns import CategoryColumn, NumberColumn, TargetClass
from bflnode.fl.tables.schemas.schema import Schema
from tests.fl.tables.tables import table_of

ROWS = 200
GENERATOR = np.random.default_rng(3)
AGES = (57.3 + 9 * GENERATOR.standard_normal(ROWS)).round(1)
CHOL = (240 + 50 * GENERATOR.standard_normal(ROWS)).round()
TABLE = table_of(
    patient_id=range(1000, 1000 + ROWS),
    name=[f"patient {number}" for number in range(ROWS)],
    weight_kg=AGES,
    chol=[*CHOL[:150], *[0] * 50],
    pain=[1, 2, 3, 4] * 50,
    ward=["B", "A", "A", "rare"] + ["A", "B"] * 98,
    sugar=[None, 0] * 50 + [1, 0] * 50,
    empty=[None] * ROWS,
    same=["x"] * ROWS,
    ill=[0, 1, 0, 2] * 50,
)


def test_a_draft_has_round_numbers_and_frequent_levels() -> None:
    draft = drafted(TABLE, "ILL")
    assert draft.schema == Schema(
        version=2,
        target="ill",
        classes=tuple(TargetClass(name=name, values=(name,)) for name in "012"),
        columns=(
            NumberColumn(name="weight_kg", unit="kg", centre=60, scale=10),
            NumberColumn(name="chol", centre=250, scale=50, suspect=(0,), has_indicator=True),
            CategoryColumn(name="pain", levels=("1", "2", "3", "4")),
            CategoryColumn(name="ward", levels=("A", "B", "other")),
            CategoryColumn(name="sugar", levels=("0", "1"), has_indicator=True, rises_with="low pain"),
        ),
    )
    assert draft.left_out.keys() == {"patient_id", "name", "empty", "same"}
    assert Schema.from_document(tomllib.loads(draft.to_text())["schema"]) == draft.schema
    assert [one.column for one in checked(TABLE, draft.schema).findings if one.is_serious] == ["chol"]


@given(st.lists(st.floats(-1e6, 1e6), min_size=6, max_size=40, unique=True))
def test_numbers_in_a_draft_are_round(numbers: list[float]) -> None:
    """The scale is one of 1, 2, 5, 10 and so on, the centre a multiple of its half."""
    (column,) = drafted(table_of(x=[*numbers, *numbers], y=["a", "b"] * len(numbers)), "y").schema.columns
    assert isinstance(column, NumberColumn)
    assert f"{column.scale:e}"[0] in "125"
    assert 2 * column.centre / column.scale == pytest.approx(round(2 * column.centre / column.scale))


def test_rare_values_are_not_written() -> None:
    text = drafted(TABLE, "ill").to_text()
    assert 'rare"' not in text
    assert "patient 1" not in text
    rare = table_of(x=[*AGES], y=["a", "b"] * 98 + ["secret"] * (MIN_ROWS - 1))
    assert "secret" not in drafted(rare, "y").to_text()


def test_a_numeric_target_is_cut_into_classes() -> None:
    classes = drafted(TABLE, "chol", [240, 200]).schema.classes
    assert classes == (
        TargetClass(name="below 200", below=200),
        TargetClass(name="200 to 240", at_least=200, below=240),
        TargetClass(name="from 240", at_least=240),
    )


@pytest.mark.parametrize(
    ("target", "cuts", "message"),
    [
        ("same", [], "has 1 values with 5 or more persons each"),
        ("name", [], "has 0 values with 5 or more persons each"),
        ("ward", [3.0], "has text values, which --cut cannot bin"),
        ("il", [], "has no column 'il'"),
    ],
)
def test_what_cannot_be_a_target_is_said(target: str, cuts: list[float], message: str) -> None:
    with pytest.raises(DatasetError) as refusal:
        drafted(TABLE, target, cuts)
    assert message in str(refusal.value)


def test_classes_get_the_names_that_their_person_gives() -> None:
    classes = drafted(TABLE, "ill", [1], ["healthy", "ill"]).schema.classes
    assert classes == (TargetClass(name="healthy", below=1), TargetClass(name="ill", at_least=1))
    with pytest.raises(DatasetError, match="ill has 3 classes, not 2: give names for 0, 1, 2"):
        drafted(TABLE, "ill", (), ["healthy", "ill"])


def test_a_cut_that_leaves_a_class_empty_is_refused() -> None:
    with pytest.raises(DatasetError, match="ill has no values from 99: change --cut, or draft from a site that has"):
        drafted(TABLE, "ill", [1, 99])


def test_long_keys_and_compact_dates_are_not_quantities() -> None:
    draw = np.random.default_rng(0)
    table = table_of(
        accession=draw.integers(10**7, 10**8, 60).tolist(),
        dob=[19500131 + 10_000 * (row % 40) for row in range(60)],
        cost=draw.lognormal(16, 1, 60).round().tolist(),
        y=[0, 1] * 30,
    )
    assert list(drafted(table, "y").left_out) == ["accession", "dob"]
