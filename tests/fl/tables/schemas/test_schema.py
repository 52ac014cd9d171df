import json
import tomllib
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from bflnode.fl.support.characters import is_printable
from bflnode.fl.tables.prediction_rows import load_rows
from bflnode.fl.tables.schemas.columns import CategoryColumn, NumberColumn, SchemaError, TargetClass
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tables.schemas.schema_text import read_schema, schema_text

TEXT = """
[schema]
version = 1
target = "num"

[schema.classes]
healthy = [0]
ill = { at_least = 1, below = 5.0 }

[schema.columns]
age = { unit = "years", low = 0, high = 120, centre = 54, scale = 9.5 }
chol = { unit = "mg/dl", centre = 240.0, scale = 50, missing = [0], indicator = true }
cp = { levels = [1, 2.0, "other"] }
"""

HEART = Schema(
    target="num",
    classes=(TargetClass(name="healthy", values=("0",)), TargetClass(name="ill", at_least=1, below=5)),
    columns=(
        NumberColumn(name="age", unit="years", low=0, high=120, centre=54, scale=9.5),
        NumberColumn(name="chol", unit="mg/dl", centre=240, scale=50, missing=(0,), has_indicator=True),
        CategoryColumn(name="cp", levels=("1", "2", "other")),
    ),
)


def document(text: str = TEXT) -> object:
    return tomllib.loads(text)["schema"]


def test_text_says_the_schema() -> None:
    assert Schema.from_document(document()) == HEART
    assert HEART.class_names == ("healthy", "ill")
    assert HEART.feature_names == ("age", "chol", "chol missing", "cp 1", "cp 2", "cp other")


def test_a_typed_schema_without_a_version_has_version_2_and_stored_bytes_have_version_1() -> None:
    typed = Schema.from_document(document(TEXT.replace("version = 1", "")))
    assert (typed.version, typed.states_version) == (2, False)
    assert typed.to_bytes() == b'{"version":2,' + HEART.to_bytes()[1:]
    assert not Schema.from_document(typed.to_document()).states_version
    assert Schema.from_document(document(schema_text(typed))).states_version
    assert typed.with_default_version(1) == Schema.from_bytes(HEART.to_bytes()) == HEART.with_default_version(2)
    assert Schema.from_document(HEART.to_document()) == Schema.from_document(document(schema_text(HEART))) == HEART


def test_a_censored_value_counts_as_its_limit_under_a_schema_without_a_version(tmp_path: Path) -> None:
    (tmp_path / "schema.toml").write_text("[schema.columns]\negfr = { centre = 70, scale = 10 }\n")
    (tmp_path / "rows.csv").write_text("egfr\n>90\n90\n60\n")
    rows = load_rows(tmp_path / "rows.csv", read_schema(tmp_path / "schema.toml"))
    assert rows.inputs.ravel().tolist() == [2, 2, -1]


def test_canonical_bytes_stay_as_they_are() -> None:
    """Networks hold the hash of them."""
    assert HEART.to_bytes().decode() == (
        '{"target":"num","clip":5,"classes":[["healthy",["0"]],["ill",{"at_least":1,"below":5}]],"columns":['
        '["age",{"unit":"years","low":0,"high":120,"centre":54,"scale":9.5}],'
        '["chol",{"unit":"mg/dl","centre":240,"scale":50,"missing":[0],"indicator":true}],'
        '["cp",{"levels":["1","2","other"]}]]}'
    )


names = st.text(st.characters(exclude_categories=("C", "Z")).filter(is_printable), min_size=1, max_size=8)
numbers = st.floats(allow_nan=False, allow_infinity=False)
columns = st.one_of(
    st.builds(
        NumberColumn,
        name=names,
        unit=names,
        low=st.none() | st.floats(-1e9, -1),
        high=st.none() | st.floats(0, 1e9),
        centre=numbers,
        scale=st.floats(1e-9, 1e9),
        missing=st.lists(numbers, max_size=3).map(tuple),
        has_indicator=st.booleans(),
    ),
    st.builds(
        CategoryColumn,
        name=names,
        levels=st.lists(names, min_size=1, max_size=3, unique_by=str.casefold).map(tuple),
        has_indicator=st.booleans(),
    ),
)


@given(columns)
def test_text_and_bytes_say_the_same_schema(column: NumberColumn | CategoryColumn) -> None:
    schema = Schema(target="the target", classes=HEART.classes, columns=(column,))
    assert Schema.from_bytes(schema.to_bytes()).to_bytes() == schema.to_bytes()
    assert Schema.from_document(document(schema_text(schema))).to_bytes() == schema.to_bytes()


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (b"", "not a valid schema"),
        (b"[]", "not a valid schema"),
        (b"[" * 100_000, "not a valid schema"),
        (HEART.to_bytes() + b" ", "not a valid schema"),
        (HEART.to_bytes().replace(b"240", b"240.0"), "not a valid schema"),
        (HEART.to_bytes().replace(b"240", b"1e999"), "isn't finite"),
        (json.dumps({"target": "x", "columns": 5}).encode(), "schema.columns: write"),
    ],
)
def test_other_bytes_are_refused(data: bytes, reason: str) -> None:
    with pytest.raises(SchemaError, match=reason):
        Schema.from_bytes(data)


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        ('target = "num"', "", "schema.target: name the column"),
        ('target = "num"', 'target = "num"\ncolour = 1', "the only valid keys are target, clip, classes, columns"),
        ('target = "num"', 'target = "AGE"', "schema.columns has 'age' twice"),
        ("healthy = [0]", "", "name two or more"),
        ("healthy = [0]", "healthy = { below = 2 }", "ranges of healthy and ill overlap"),
        ("healthy = [0]", "healthy = 0", "schema.classes: healthy has values = 0: give a list"),
        ("healthy = [0]", "healthy = []", "schema.classes: healthy needs its values"),
        ("healthy = [0]", "healthy = [0]\nHealthy = [9]", "schema.classes has 'Healthy' twice"),
        ("scale = 50", "scale = 0", "schema.columns: chol has the scale 0"),
        ("scale = 50", "scale = nan", "schema.columns: chol has a number that isn't finite"),
        ("scale = 50", "sclae = 50", "chol has an unknown entry 'sclae': valid entries are unit, low"),
        ("low = 0", "low = 120", "age goes from 120 to 120"),
        ("low = 0", 'low = "0"', "age has low = '0': give a number"),
        ("missing = [0]", "missing = 0", "chol has missing = 0: give a list"),
        ("indicator = true", "indicator = 1", "chol has the indicator 1: write true or false"),
        ("levels = [1,", "levels = [2,", "cp has the value '2' twice"),
        ('levels = [1, 2.0, "other"]', "levels = []", "cp has no levels"),
    ],
)
def test_faults_are_named_with_their_entry(old: str, new: str, message: str, tmp_path: Path) -> None:
    file = tmp_path / "schema.toml"
    file.write_text(TEXT.replace(old, new))
    with pytest.raises(SchemaError) as refusal:
        read_schema(file)
    assert str(refusal.value).startswith(f"{file}: ")
    assert message in str(refusal.value)


@pytest.mark.parametrize(
    ("content", "message"), [(b"\xff", "is not text in UTF-8"), (b"a = ", "is not valid TOML"), (b"", "[schema]")]
)
def test_other_files_are_refused(content: bytes, message: str, tmp_path: Path) -> None:
    file = tmp_path / "schema.toml"
    file.write_bytes(content)
    with pytest.raises(SchemaError) as refusal:
        read_schema(file)
    assert message in str(refusal.value)


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        ("version = 1", "version = 3", "upgrade bflnode"),
        ("low = 0", 'transform = "log"', "has the transform 'log'"),
        ("low = 0", 'source = "born"', "has the source 'born'"),
    ],
)
def test_unknown_encoding_is_refused(old: str, new: str, message: str) -> None:
    with pytest.raises(SchemaError, match=message):
        Schema.from_document(document(TEXT.replace(old, new)))
