"""Numeric columns in another unit."""

from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

from bflnode.fl.data.samples import DatasetError
from bflnode.fl.tables.checks.checking import checked
from bflnode.fl.tables.draft.drafting import drafted
from bflnode.fl.tables.loading import TableOptions, draft_site, load_table, read_site
from bflnode.fl.tables.prediction_rows import MisfitError, load_rows
from bflnode.fl.tables.readers.reading import read_table
from tests.fl.tables.checks.test_parsing import schema_of
from tests.fl.tables.tables import csv_of

CALCIUM = np.linspace(8.8, 10.2, 20).round(2)
PERCENT, PROPORTION = [f"{value}%" for value in range(20, 60, 2)], np.arange(20, 60, 2) / 100


@pytest.mark.parametrize(
    ("name", "first", "second", "answers", "is_safe"),
    [
        ("ca", CALCIUM, CALCIUM / 4, ("factor.ca = 4.008",), True),
        ("x", CALCIUM, CALCIUM / 4, (), False),
        ("x", PERCENT, PROPORTION, ("factor.x = 100.0",), False),
        ("x", PROPORTION, PERCENT, ("factor.x = 0.01",), True),
    ],
)
def test_other_unit_is_refused_until_it_has_a_factor(
    tmp_path: Path, *, name: str, first: list, second: list, answers: tuple, is_safe: bool
) -> None:
    schema = drafted(read_table(csv_of(tmp_path / "a.csv", **{name: first})), "y").schema
    (finding, *_) = checked(read_table(csv_of(tmp_path / "b.csv", **{name: second})), schema).findings
    assert (finding.answers, finding.is_serious, finding.is_safe) == (answers, True, is_safe)
    assert answers or "factor.x = … with the exact conversion factor: the ratio of these" in finding.text
    path = csv_of(tmp_path / "b.csv", f"factor.{name} = 1", **{name: second})
    assert read_site(path, TableOptions(schema=schema)).check(schema).fits


def test_one_extreme_patient_is_not_taken_for_another_unit(tmp_path: Path) -> None:
    schema = schema_of(creatinine={"unit": "mg/dl", "centre": 1, "scale": 0.25})
    assert load_rows(csv_of(tmp_path / "a.csv", creatinine=[8]), schema).inputs.item() == 28


@pytest.mark.parametrize("weights", [[99999], [99999, 80], [99999, 80, 75], [99999, 99999, 80], [99999] * 12])
def test_a_likely_missing_value_code_is_predicted_alike_in_any_batch(tmp_path: Path, weights: list) -> None:
    schema = replace(schema_of(weight={"unit": "kg", "centre": 80, "scale": 15}), clip=4.0)
    rows = load_rows(csv_of(tmp_path / "a.csv", weight=weights), schema)
    assert rows.inputs.ravel()[0] == schema.clip
    assert rows.notes[0][0].startswith("weight 99999 is clipped to")


@pytest.mark.parametrize(("name", "values"), [("weight", [85000]), ("weight", [99999, 85000]), ("creatinine", [99])])
def test_a_small_batch_in_another_unit_is_refused(tmp_path: Path, name: str, values: list) -> None:
    usual = {"weight": ("kg", 80, 15), "creatinine": ("mg/dl", 1, 0.25)}[name]
    schema = schema_of(**{name: dict(zip(("unit", "centre", "scale"), usual, strict=True))})
    with pytest.raises(MisfitError, match="Is it in"):
        load_rows(csv_of(tmp_path / "a.csv", **{name: values}), schema)


def test_one_extreme_patient_does_not_refute_a_mapped_conversion(tmp_path: Path) -> None:
    schema, pounds = schema_of(weight={"unit": "kg", "centre": 80, "scale": 15}), "factor.weight = 0.4536"
    rows = load_rows(csv_of(tmp_path / "a.csv", pounds, weight=[70]), schema)
    assert rows.inputs.item() == pytest.approx((70 * 0.4536 - 80) / 15)
    assert "fits without the unit conversion" in " ".join(rows.remarks)
    for mapping, weights in ((pounds, np.linspace(50, 90, 12)), ("factor.weight = 0.001", [70])):
        with pytest.raises(MisfitError, match=f"Otherwise {mapping} in this table's own mapping confirms"):
            load_rows(csv_of(tmp_path / "b.csv", weight=weights), schema, mapping.encode())
        rows = load_rows(csv_of(tmp_path / "c.csv", mapping, weight=weights), schema, mapping.encode())
        assert rows.columns[0].values == pytest.approx(np.array(weights) * float(mapping.split()[-1]))
        assert "fits without the unit conversion" in " ".join(rows.remarks)
        assert len(rows.notes) == (len(weights) if len(weights) > 1 else 0)


@pytest.mark.parametrize(
    ("factor", "income", "transform"), [(1000, 116, ""), (1000, 400, "asinh"), (12, 11000, "asinh")]
)
def test_a_high_income_does_not_refute_a_stored_conversion(
    tmp_path: Path, factor: int, income: int, transform: str
) -> None:
    schema = schema_of(income={"unit": "USD", "centre": 20000, "scale": 20000})
    schema = replace(schema, version=2, columns=(replace(schema.columns[0], transform=transform),))
    stored = f"factor.income = {factor}".encode()
    rows = load_rows(csv_of(tmp_path / "a.csv", income=[income]), schema, stored)
    assert rows.columns[0].values.item() == income * factor
    for in_dollars in ([25000], np.linspace(2000, 40000, 12)):
        with pytest.raises(MisfitError, match=r"already in the schema's unit, write factor\.income = 1\."):
            load_rows(csv_of(tmp_path / "a.csv", income=in_dollars), schema, stored)


@pytest.mark.parametrize(("stated", "answers"), [("yrs", []), ("Year", []), ("mo", [("factor.age = 0.0833333",)])])
def test_a_unit_may_have_another_spelling(tmp_path: Path, stated: str, answers: list) -> None:
    schema = replace(schema_of(age={"unit": "years", "centre": 60, "scale": 15}), version=2)
    path = csv_of(tmp_path / "a.csv", f'column.age = "Age ({stated})"', **{f"Age ({stated})": range(40, 80, 2)})
    assert [one.answers for one in read_site(path, TableOptions(schema=schema)).check(schema).findings] == answers


def test_stated_unit_without_a_known_conversion_is_refused(tmp_path: Path) -> None:
    days, weeks = (read_table(csv_of(tmp_path / "a.csv", x=[f"{n} {unit}" for n in range(20)])) for unit in ("d", "wk"))
    assert not checked(weeks, drafted(days, "y").schema).fits


def test_some_rows_in_another_unit_are_reported(tmp_path: Path) -> None:
    schema = drafted(read_table(csv_of(tmp_path / "a.csv", ca=CALCIUM)), "y").schema
    (finding,) = checked(read_table(csv_of(tmp_path / "b.csv", ca=[*CALCIUM, 2.3, 2.4, 2.5])), schema).findings
    assert "3 of 23 numbers that are clipped" in finding.text


@pytest.mark.parametrize("unit", ["", "mg/dl"])
def test_a_ward_of_extreme_patients_gets_predictions_with_notes(tmp_path: Path, unit: str) -> None:
    schema, values = schema_of(creatinine={"unit": unit, "centre": 1, "scale": 0.25}), np.linspace(7, 13, 13)
    rows = load_rows(csv_of(tmp_path / "a.csv", creatinine=values), schema)
    assert rows.notes == dict.fromkeys(range(13), ("creatinine may be in another unit",))
    with pytest.raises(MisfitError):
        load_rows(csv_of(tmp_path / "a.csv", creatinine=values * 9), schema)


@pytest.mark.parametrize("code", [0, 999])
def test_suspected_code_stops_the_import_until_a_person_decides(tmp_path: Path, code: int) -> None:
    cells = [*range(200, 260), *[code] * 20]
    site, draft = draft_site(csv_of(tmp_path / "a.csv", chol=cells), TableOptions(target="y"))
    (question,) = site.check(draft.schema).findings
    missing, real = f'missing.chol = ["{code}"]', f'value.chol.{code} = "{code}"'
    assert (question.answers, question.is_serious) == ((missing,), True)
    with pytest.raises(DatasetError) as refusal:
        load_table(site.table.path, TableOptions(schema=draft.schema))
    assert f"write {missing} in the column mapping file, by default a.toml. Otherwise write {real}" in str(
        refusal.value
    )
    for mapping, value in ((missing, np.nan), (real, code), ("missing.chol = []", code)):
        path, options = csv_of(tmp_path / "a.csv", mapping, chol=cells), TableOptions(schema=draft.schema)
        np.testing.assert_equal(load_table(path, options).data.exact[-1, 0], value)
        assert not any(one.is_serious for one in read_site(path, options).check(draft.schema).findings)


def test_a_population_that_training_accepts_gets_one_remark_and_no_row_notes(tmp_path: Path) -> None:
    schema = schema_of(distance={"centre": 1000, "scale": 700})
    path = csv_of(tmp_path / "a.csv", distance=np.linspace(2250, 2600, 40))
    load_table(path, TableOptions(schema=schema))
    rows = load_rows(path, schema)
    assert (rows.notes, ["factor.distance = 1" in remark for remark in rows.remarks]) == ({}, [True])
