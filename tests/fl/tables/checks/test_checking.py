"""Sites that differ from the network's schema in one thing each, and what they are told."""

import json
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

from bflnode.fl.data.samples import DatasetError
from bflnode.fl.tables.checks.checking import Checked, checked
from bflnode.fl.tables.readers.reading import read_table
from bflnode.fl.tables.schemas.columns import CategoryColumn, NumberColumn, TargetClass
from bflnode.fl.tables.schemas.mapping import EMPTY_MAPPING, ColumnMapping
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tables.values.table import Reading, Table
from bflnode.node.ingest.mapping_file import add_to_mapping
from tests.fl.tables.tables import table_of

SCHEMA = Schema(
    target="ill",
    classes=(TargetClass(name="no", values=("no",)), TargetClass(name="yes", values=("yes",))),
    columns=(
        NumberColumn(name="age", unit="years", low=0, high=120, centre=55, scale=10),
        NumberColumn(name="chol", unit="mg/dl", low=0, high=800, centre=240, scale=50),
        CategoryColumn(name="sex", levels=("female", "male")),
        CategoryColumn(name="pain", levels=("1", "2", "3", "other")),
    ),
)
ROWS = 60


def site(**changed: object) -> Table:
    """A table that fits, but for these columns; None takes one away."""
    generator = np.random.default_rng(1)
    columns = {
        "ill": ["no", "yes"] * 30,
        "age": (55 + 10 * generator.standard_normal(ROWS)).round().tolist(),
        "chol": (240 + 50 * generator.standard_normal(ROWS)).round().tolist(),
        "sex": ["male", "female", "male"] * 20,
        "pain": [1, 2, 3] * 20,
    } | changed
    return table_of(**{name: values for name, values in columns.items() if values is not None})


def check(answers: ColumnMapping = EMPTY_MAPPING, **changed: object) -> Checked:
    return checked(site(**changed), SCHEMA, answers)


def test_a_table_that_fits_raises_no_question() -> None:
    assert check() == Checked((), {"no": 30, "yes": 30}, 0)


CHOL = site().column("chol").numbers
AGE = site().column("age").numbers
assert CHOL is not None
assert AGE is not None


@pytest.mark.parametrize(
    ("changed", "text", "answers"),
    [
        ({"chol": CHOL / 38.67}, "expects about 240 mg/dl. Is it in mmol/l?", ["factor.chol = 38.67"]),
        ({"age": None, "Alter": AGE}, "is not in the file. Is it Alter?", ['column.age = "Alter"']),
        (
            {"chol": None, "Cholesterin (mmol/l)": CHOL / 38.67},
            "Is it Cholesterin (mmol/l)?",
            ['column.chol = "Cholesterin (mmol/l)"', "factor.chol = 38.67"],
        ),
        ({"pain": None}, "Should it count as missing in all rows?", ['column.pain = ""']),
        ({"ill": ["nein", "ja"] * 30}, "match no class", ['value.ill.nein = "no"', 'value.ill.ja = "yes"']),
        (
            {"sex": ["m", "w", "m"] * 20},
            "'m' in 40 rows, 'w' in 20 rows, but the schema has female, male. Do they mean the same?",
            ['value.sex.m = "male"', 'value.sex.w = "female"'],
        ),
        (
            {"sex": None, "Geschlecht": ["m", "w", "m"] * 20},
            "is not in the file. Is it Geschlecht?",
            ['column.sex = "Geschlecht"', 'value.sex.m = "male"', 'value.sex.w = "female"'],
        ),
        (
            {"chol": [0] * ROWS},
            "is 0 in 60 rows, far from the typical value 240. Is 0 a missing value code? The schema treats it as a "
            'real value. If 0 is a real value, write value.chol.0 = "0". If 0 is a missing value code, the column',
            ['value.chol.0 = ""'],
        ),
    ],
)
def test_a_question_comes_with_the_lines_that_settle_it(
    changed: dict[str, object], text: str, answers: list[str], tmp_path: Path
) -> None:
    before = check(**changed)
    assert not before.fits
    assert any(text in finding.text for finding in before.findings)
    assert [line for finding in before.findings for line in finding.answers] == answers
    after = check(add_to_mapping(tmp_path / "site.toml", answers), **changed)
    assert after.fits
    assert not [line for finding in after.findings for line in finding.answers]


@pytest.mark.parametrize(
    ("changed", "text", "fits"),
    [
        ({"sex": ["male", "female", "diverse"] + ["male"] * 57}, "'diverse' in 1 row,", True),
        ({"sex": ["homme", "femelle"] * 30}, 'write value.sex.homme = "…"', False),
        (
            {"pain": [1, 2, 8] * 20},
            "'8' in 20 rows, which the schema does not list (1, 2, 3, other): they count as other",
            True,
        ),
        ({"pain": [1, 2, 3, 7] + [1, 2, 3, 8] * 14}, 'write value.pain.8 = "…"', True),
        ({"chol": [None] * ROWS}, "is empty here", True),
        ({"sex": [None] * ROWS}, "is empty here", True),
        ({"age": [540, *AGE[1:]]}, "has 1 of 60 numbers outside 0 to 120", True),
        ({"age": [1950 + age for age in AGE]}, "has 60 of 60 numbers outside", False),
        ({"age": ["old", "young"] * 30}, "'old' in 30 rows, 'young' in 30 rows, which are not numbers", False),
        ({"ill": [None] * ROWS}, "has no value in any row", False),
        ({"ill": None, "a": [7] * ROWS}, 'training needs the target column: write column.ill = "…"', False),
        ({"sex": None, "a": [7] * ROWS}, 'has it, write column.sex = "…", else column.sex = ""', False),
        ({"sex": None, "a": [7] * ROWS}, "Columns of the file that are not in the schema: a", False),
    ],
)
def test_what_only_a_person_can_settle_is_said(changed: dict[str, object], text: str, fits: bool) -> None:
    found = check(**changed)
    assert found.fits is fits
    assert [finding for finding in found.findings if text in finding.text]
    assert not [finding.answers for finding in found.findings if finding.answers]


def test_a_mapping_to_an_unlisted_level_is_quoted(tmp_path: Path) -> None:
    answers = add_to_mapping(tmp_path / "site.toml", ['value.sex.homme = "mael"'])
    (finding,) = check(answers, sex=["diverse"] + ["homme", "female"] * 29 + ["female"]).findings
    assert """The mapping's value.sex.homme = "mael" names none of these""" in finding.text
    assert 'write value.sex.homme = "…"' in finding.text


@pytest.mark.parametrize("code", [999, 9_999_999, -99_999_999, 999_999_999_999])
def test_a_code_for_missing_comes_with_the_line_that_settles_it(code: int, tmp_path: Path) -> None:
    table, file = site(age=[code] * 20 + AGE[20:].tolist()), tmp_path / "site.csv"
    cells = [column.texts if column.texts is not None else column.numbers for column in table.columns]
    rows = [[column.name for column in table.columns], *zip(*map(list, cells), strict=True)]
    file.write_text("".join(f"{','.join(map(str, row))}\n" for row in rows))

    (finding,) = checked(read_table(file), SCHEMA).findings
    assert finding.text == f"has '{code}' in 20 rows, unlike the other values. Is that a missing value code?"
    assert finding.is_serious

    answers = add_to_mapping(tmp_path / "site.toml", finding.answers)
    assert not checked(read_table(file, answers.reading), SCHEMA, answers).findings


@pytest.mark.parametrize(("code", "highest"), [(999, 884), (999, 1200), (99, 400), (-99, 400)])
def test_a_frequent_code_among_the_measurements_stops_the_table_and_is_never_assumed(code: int, highest: int) -> None:
    schema = replace(SCHEMA, columns=(NumberColumn(name="level", centre=90, scale=50),))
    measured = [highest, -3, *np.linspace(40, 140, 43).round().tolist()]
    assert checked(table_of(ill=["no", "yes"] * 23, level=[code, *measured]), schema).findings == ()

    (finding,) = checked(table_of(ill=["no", "yes"] * 30, level=[code] * 15 + measured), schema).findings

    assert (finding.answers, finding.is_serious, finding.is_safe) == ((f'missing.level = ["{code}"]',), True, False)


def test_a_frequent_value_with_frequent_neighbours_is_no_code() -> None:
    schema = replace(SCHEMA, columns=(NumberColumn(name="saturation", centre=97, scale=5),))
    values = [*range(85, 101), *[97, 98, 99, 99, 100] * 20]
    assert checked(table_of(ill=["no", "yes"] * 58, saturation=values), schema).findings == ()


@pytest.mark.parametrize(("kappa", "is_reported"), [(3.4, False), (34, True)])
def test_one_record_in_the_tail_suggests_no_other_unit(kappa: float, is_reported: bool) -> None:
    schema = replace(SCHEMA, columns=(NumberColumn(name="kappa", centre=1.25, scale=0.5),))
    findings = checked(table_of(kappa=[kappa]), schema, ColumnMapping(column={"ill": ""})).findings
    assert any(finding.column == "kappa" for finding in findings) == is_reported


@pytest.mark.parametrize("is_last", [True, False])
def test_a_file_without_names_gets_those_of_the_schema(is_last: bool, tmp_path: Path) -> None:
    table = site()
    columns = [*table.columns[1:], table.columns[0]] if is_last else [*table.columns]
    file = tmp_path / "site.csv"
    cells = [column.texts if column.texts is not None else column.numbers for column in columns]
    file.write_text("".join(f"{','.join(map(str, row))}\n" for row in zip(*map(list, cells), strict=True)))
    (finding,) = checked(read_table(file), SCHEMA).findings
    names = [column.name for column in columns]
    assert finding.answers == (f"names = {json.dumps(names)}",)
    assert checked(read_table(file, Reading(names=tuple(names))), SCHEMA).fits
    (finding,) = checked(read_table(file), replace(SCHEMA, columns=SCHEMA.columns[1:])).findings
    assert finding.text == 'The file has no header for its 5 columns: write names = ["chol", …], one for each'


def test_a_site_with_one_class_fits() -> None:
    found = check(ill=["yes"] * ROWS)
    assert found.fits
    assert found.rows == {"no": 0, "yes": 60}


def test_answers_about_nothing_are_refused() -> None:
    assert (
        "factor.cohl refers to a column that is not in the schema"
        in check(ColumnMapping(factor={"cohl": 2.0})).findings[0].text
    )
    with pytest.raises(DatasetError, match="no column 'Choll'"):
        check(ColumnMapping(column={"chol": "Choll"}))
