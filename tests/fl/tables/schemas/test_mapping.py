from pathlib import Path

import pytest

from bflnode.fl.data.samples import DatasetError
from bflnode.fl.tables.schemas.mapping import Answers, add_answers, answers_beside, parse_answers
from bflnode.fl.tables.values.table import Reading

FILE = Path("site.toml")
LINES = """
decimal = ","
header = 0
missing.age = ["999", 99]
column.chol = "Cholesterin"
column.ca = ""
factor.chol = 38.67
offset.temperature = -17.8
value.sex.m = "male"
value.sex.w = "female"
value.chol.0 = ""
leave_out.consent = ["no"]
"""


def test_answers_are_lines_of_toml() -> None:
    assert parse_answers(LINES.encode(), FILE) == Answers(
        reading=Reading(decimal=",", header=0, missing={"age": ("999", "99")}),
        column={"chol": "Cholesterin", "ca": ""},
        factor={"chol": 38.67},
        offset={"temperature": -17.8},
        value={"sex": {"m": "male", "w": "female"}, "chol": {"0": ""}},
        leave_out={"consent": ("no",)},
    )


def test_lines_are_added_to_what_a_person_wrote(tmp_path: Path) -> None:
    file = answers_beside(tmp_path / "site.csv")
    add_answers(file, ["factor.chol = 38.67"])
    file.write_text(file.read_text() + "# asked the laboratory\ndecimal = ','")
    answers = add_answers(file, ['value.sex.m = "male"'])
    assert (
        answers
        == parse_answers(file.read_bytes(), FILE)
        == Answers(Reading(decimal=","), factor={"chol": 38.67}, value={"sex": {"m": "male"}})
    )
    assert "# asked the laboratory" in file.read_text()


def test_a_contradicting_line_is_refused_and_nothing_written(tmp_path: Path) -> None:
    file = tmp_path / "site.toml"
    file.write_text("factor.chol = 1\n")
    with pytest.raises(DatasetError, match="not valid TOML"):
        add_answers(file, ["factor.chol = 38.67"])
    assert file.read_text() == "factor.chol = 1\n"
    assert list(tmp_path.iterdir()) == [file]


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("factr.chol = 2", "factr: unknown key; valid keys are encoding"),
        ("factor.chol = 0", "factor: a factor of 0 makes all values equal"),
        ('factor.chol = "2"', "factor: '2' should be a number"),
        ("factor = 2", "factor: 2 lacks the column: write KEY.COLUMN"),
        ("factor.chol = nan", "should be a number"),
        ("column.chol = 5", "column: 5 should be text in quotes"),
        ("header = -1", "header: -1 should be the number of the header row"),
        ('day_first = "yes"', "day_first: 'yes' should be true or false"),
        ("missing.age = 999", "missing: 999 should be a list"),
        ("value.sex.m = []", "value: [] should be a value"),
        ("[schema]", "schema: unknown key; valid keys are"),
    ],
)
def test_faults_are_named_with_their_key(line: str, message: str) -> None:
    with pytest.raises(DatasetError) as refusal:
        parse_answers(line.encode(), FILE)
    assert str(refusal.value).startswith("site.toml: ")
    assert message in str(refusal.value)
