"""A later export whose numeric column has another missing value code or another unit."""

from pathlib import Path

import pytest

from tests.node.command_line import complaint, read, run
from tests.node.ingest.test_replacement import add, found  # noqa: F401

pytestmark = pytest.mark.slow


def imported(name, age_of, mapping, unit="patient"):
    rows = (f"Q{row},{age_of(row)},{2 if row % 3 else 1},{('no', 'yes')[row % 2]}" for row in range(150))
    Path(f"{name}.csv").write_text("\n".join(("patient,age,smoker,ill", *rows)))
    Path(f"{name}.toml").write_text(mapping)
    return add(f"{name}.csv", "--schema", "dictionary.toml", "--unit", unit, name="coded")


def years(row):
    return 3 + row * 7 % 88


def test_a_new_missing_value_code_stops_the_import_but_filled_values_do_not(found):  # noqa: F811
    found("")
    read(*imported("first", lambda row: years(row) if row % 10 else -9, "missing.age = [-9]"))

    recoded = run(*imported("second", lambda row: years(row) if row % 10 else 0, "missing.age = [-9]"))
    assert "would be real values of age in 15 rows" in complaint(recoded, 1)
    read(*imported("second", lambda row: years(row) if row % 10 else 0, "missing.age = [0]"))
    read(*imported("filled", years, "missing.age = [0]"))


def test_a_rounded_conversion_factor_changes_no_known_value(found):  # noqa: F811
    found("")
    read(*imported("months", lambda row: 12 * years(row), "factor.age = 0.083333"))
    read(*imported("years", years, "factor.age = 1"))
    assert "--confirm values:age" in complaint(run(*imported("scaled", years, "factor.age = 1.01")), 1)


def test_a_rounded_conversion_factor_loses_no_record_without_identifiers(found):  # noqa: F811
    found("")
    read(*imported("months", lambda row: 12 * years(row), "factor.age = 0.083333", "none"))
    read(*imported("years", years, "factor.age = 1", "none"))
    assert "--confirm records" in complaint(run(*imported("scaled", years, "factor.age = 1.01", "none")), 1)
