import subprocess
import sys
from pathlib import Path

import pytest

from bflnode.fl.data.samples import DatasetError
from bflnode.fl.tables.schemas.mapping import ColumnMapping, mapping_beside, parse_mapping
from bflnode.fl.tables.values.table import Reading
from bflnode.node.ingest.mapping_file import add_to_mapping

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
    assert parse_mapping(LINES.encode(), FILE) == ColumnMapping(
        reading=Reading(decimal=",", header=0, missing={"age": ("999", "99")}),
        column={"chol": "Cholesterin", "ca": ""},
        factor={"chol": 38.67},
        offset={"temperature": -17.8},
        value={"sex": {"m": "male", "w": "female"}, "chol": {"0": ""}},
        leave_out={"consent": ("no",)},
    )


def test_lines_are_added_to_what_a_person_wrote(tmp_path: Path) -> None:
    file = mapping_beside(tmp_path / "site.csv")
    add_to_mapping(file, ["factor.chol = 38.67"])
    file.write_text(file.read_text() + "# asked the laboratory\ndecimal = ','")
    file.chmod(0o600)
    answers = add_to_mapping(file, ['value.sex.m = "male"'])
    assert file.stat().st_mode & 0o777 == 0o600
    assert (
        answers
        == parse_mapping(file.read_bytes(), FILE)
        == ColumnMapping(Reading(decimal=","), factor={"chol": 38.67}, value={"sex": {"m": "male"}})
    )
    assert "# asked the laboratory" in file.read_text()


def test_a_contradicting_line_is_refused_and_nothing_written(tmp_path: Path) -> None:
    file = tmp_path / "site.toml"
    file.write_text("factor.chol = 1\n")
    with pytest.raises(DatasetError, match="not valid TOML"):
        add_to_mapping(file, ["factor.chol = 38.67"])
    assert file.read_text() == "factor.chol = 1\n"
    assert list(tmp_path.iterdir()) == [file]


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("factr.chol = 2", "factr: unknown key; valid keys are encoding"),
        ("factor.chol = 0", "factor.chol: a factor of 0 makes all values equal"),
        ('factor.chol = "2"', "factor.chol: give a number, it is '2'"),
        ("factor.chol = true", "factor.chol: give a number, it is true"),
        ("offset.chol = 1e100", "offset.chol: give less than 1e+100"),
        ("factor = 2", "factor: the key is incomplete: write factor.COLUMN = ..."),
        ('value.sex = "m"', "value.sex: the key is incomplete: write value.sex.CELL = ..."),
        ("factor.chol = nan", "factor.chol: give a finite number, it is nan"),
        ("column.chol = 5", "column.chol: give text in quotes, it is 5"),
        ("header = -1", "header: give at least 0, it is -1"),
        ('day_first = "yes"', "day_first: give true or false, it is 'yes'"),
        ('time_zone.seen = "CET"', "time_zone.seen: give 'UTC' or 'local', it is 'CET'"),
        ("missing.age = 999", "missing.age: give a list in brackets, it is 999"),
        ("missing.age = [[999]]", "missing.age: give one text in quotes, or one number"),
        ("value.sex.m = []", "value.sex.m: give one text in quotes, or one number"),
        ("[schema]", "schema: unknown key; valid keys are"),
    ],
)
def test_faults_are_named_with_their_key(line: str, message: str) -> None:
    with pytest.raises(DatasetError) as refusal:
        parse_mapping(line.encode(), FILE)
    assert str(refusal.value).startswith("site.toml: ")
    assert message in str(refusal.value)


def test_a_table_without_a_mapping_does_not_import_pydantic() -> None:
    program = (
        "import sys, bflnode.fl.tables.loading as loading; loading.parse_mapping(b'# nothing', None); "
        "sys.exit('pydantic' in sys.modules)"
    )
    subprocess.run([sys.executable, "-c", program], check=True)
