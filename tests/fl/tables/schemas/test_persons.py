"""The privacy unit: hashing identifiers, noticing repeated ones, and keeping them out of the schema."""

from pathlib import Path

import pandas as pd
import pytest

from bflnode.fl.data.samples import DatasetError
from bflnode.fl.loaders.memory_units import find_frame_unit
from bflnode.fl.tables.draft.drafting import drafted
from bflnode.fl.tables.loading import TableOptions, load_table
from bflnode.fl.tables.schemas.persons import find_unit, hash_identifiers
from tests.fl.tables.checks.test_parsing import NUMBER, schema_of, write
from tests.fl.tables.tables import column_of, table_of


def test_a_person_has_one_hash_however_the_identifier_is_written() -> None:
    same = ["1001", "1001.0", "1001,0", "01001", "1,001", "'1001", "1.001e+03"]
    assert set(hash_identifiers(column_of("id", same))) == set(hash_identifiers(column_of("id", [1001.0])))
    different = ["1001", "1001a", "1001.5", "12345678901234567", "12345678901234568"]
    assert len(set(hash_identifiers(column_of("id", different)))) == len(different)


@pytest.mark.parametrize(
    ("unit", "message"),
    [("nobody", "Correct --unit"), ("y", "is the target"), ("x", "cannot be an input"), ("who", "missing in 1 of 2")],
)
def test_unusable_unit_is_refused(tmp_path: Path, unit: str, message: str) -> None:
    path = write(tmp_path / "a.csv", [["x", "who", "y"], ["1", "a", "0"], ["2", "n/a", "1"]])
    with pytest.raises(DatasetError, match=message):
        load_table(path, TableOptions(schema=schema_of(x=NUMBER), unit=unit))


def test_the_identifier_is_the_unit_unless_the_owner_says_otherwise(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    rows, schema = [["x", "PatientID", "y"], ["1", "7", "0"], ["1", "7", "1"], ["2", "8", "1"]], schema_of(x=NUMBER)
    assert load_table(write(tmp_path / "a.csv", rows, 'unit = "patient_id"'), TableOptions(schema=schema)).unit
    for path, unit in ((write(tmp_path / "b.csv", rows, 'unit = ""'), ""), (write(tmp_path / "c.csv", rows), "none")):
        site = load_table(path, TableOptions(schema=schema, unit=unit))
        assert (site.unit, site.data.units, site.answers_text.strip()) == ("", None, b'unit = ""')
    assert not caplog.text
    assert load_table(path, TableOptions(schema=schema)).unit == "PatientID"
    assert "'PatientID' is taken as the privacy unit: 3 rows belong to 2 persons" in caplog.text


@pytest.mark.parametrize("name", ["PatientID", "patient_nbr", "subject", "mrn", "USUBJID"])
def test_a_persons_identifier_is_found_even_if_it_does_not_repeat(name: str) -> None:
    assert find_unit(table_of(**{name: list(range(40))}, id=list(range(40)))) == name


def test_categories_sites_and_row_numbers_are_no_persons() -> None:
    names = ("admission_type_id", "number_inpatient", "last_name", "site_id", "hospital_id", "subject")
    table = table_of(**dict.fromkeys(names, list(range(20)) * 2), student=["yes", "no"] * 20, id=list(range(40)))
    assert find_unit(table, variables=["subject"]) == ""
    assert find_unit(table_of(id=list(range(20)) * 2)) == "id"


def test_several_identifiers_and_a_constant_one_are_refused() -> None:
    with pytest.raises(DatasetError, match="each of the columns record_id, id may identify the person: give --unit"):
        find_unit(table_of(record_id=list(range(40)), id=list(range(20)) * 2))
    with pytest.raises(DatasetError, match="'mrn' gives all rows to one person"):
        find_unit(table_of(mrn=["anonymous"] * 3))


def test_draft_counts_persons_for_levels_and_classes() -> None:
    job, outcome = ["mayor"] + ["cook", "nurse"] * 6, ["rare"] + ["a", "b"] * 6
    table = table_of(mrn=list(range(13)) * 8, job=job * 8, dose=([1.5, 2.5] + [None] * 11) * 8, y=outcome * 8)
    schema = drafted(table, "y").schema
    assert schema.feature_names == ("job cook", "job nurse", "job other")
    assert schema.class_names == ("a", "b")


def test_draft_omits_names_under_any_heading() -> None:
    table = table_of(wer=[f"Ada {letter}sh" for letter in "ABCDEFGHIJKL"] * 8, x=[0, 1] * 48, y=[0, 1] * 48)
    assert drafted(table, "y").left_out == {"wer": "looks like names or record numbers"}


def visits(name: str, rows_each: int = 4) -> dict[str, list[object]]:
    """400 rows of persons with a constant age and sex, and a varying pressure."""
    persons = [row // rows_each for row in range(400)]
    return {
        name: [1000 + person for person in persons],
        "age": [30 + person * 7 % 41 for person in persons],
        "sex": ["FM"[person % 3 % 2] for person in persons],
        "pressure": [100 + row * 13 % 83 for row in range(400)],
    }


@pytest.mark.parametrize(("name", "dropped"), [("RID", ""), ("chart", ""), ("hospital_number", "age")])
def test_a_repeating_column_that_determines_others_needs_a_decision(name: str, dropped: str) -> None:
    table = table_of(**{key: values for key, values in visits(name).items() if key != dropped})
    with pytest.raises(DatasetError, match=f"'{name}' repeats, and its rows agree in .*sex.*: give --unit COLUMN"):
        find_unit(table)
    assert find_unit(table, [name]) == ""


def test_copied_rows_and_a_code_with_its_label_or_ranges_are_no_sign_of_an_identifier() -> None:
    columns = visits("code")
    assert find_unit(table_of(code=columns["code"], age=columns["age"], sex=columns["sex"])) == ""
    labels = [f"diagnosis {code}" for code in columns["code"]]
    assert find_unit(table_of(code=columns["code"], label=labels, text=labels, pressure=columns["pressure"])) == ""
    ranges = {f"by_{width}": [row // width for row in range(400)] for width in (40, 100)}
    assert find_unit(table_of(code=columns["code"], pressure=columns["pressure"], **ranges)) == ""


def test_a_guessed_unit_with_few_values_and_many_rows_each_needs_a_decision() -> None:
    with pytest.raises(DatasetError, match=r"'subject_name' has only 10 values in 400 rows.*--unit none"):
        find_unit(table_of(**visits("subject_name", 40)))
    with pytest.raises(DatasetError, match=r'has only 10 values in 400 rows.*unit="none"'):
        find_frame_unit([(pd.DataFrame(visits("subject_name", 40)), [0] * 400)])
    assert find_unit(table_of(**visits("subject_name"))) == "subject_name"


@pytest.mark.parametrize("is_index", [False, True])
def test_a_repeating_column_of_a_data_frame_needs_a_decision_too(is_index: bool) -> None:
    frame = pd.DataFrame(visits("RID")).astype({"age": "Int64", "sex": "category"})
    frame["seen"] = pd.date_range("2026-01-01", periods=400)
    with pytest.raises(DatasetError, match=r"'RID' repeats, and its rows agree in age, sex.*unit=\"none\""):
        find_frame_unit([(frame.set_index("RID") if is_index else frame, [0] * 400)])
    assert find_frame_unit([(frame.drop(columns="RID"), [0] * 400)]) == ""


def test_one_hot_columns_count_as_one_attribute() -> None:
    frame = pd.get_dummies(pd.DataFrame(visits("ward")).drop(columns="age"))
    assert find_frame_unit([(frame, [0] * 400)]) == ""
