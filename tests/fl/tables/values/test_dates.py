"""A text gives the right date, or none."""

import datetime
from pathlib import Path

import pytest

from bflnode.fl.tables.prediction_rows import load_rows
from bflnode.fl.tables.schemas.columns import NumberColumn
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tables.values.dates import days_since_epoch, written_date
from tests.fl.tables.tables import csv_of


@pytest.mark.parametrize(
    ("text", "meant"),
    [
        ("02OCT2020", "2020-10-02"),
        ("02OCT20", "2020-10-02"),
        ("2oct2020 10:30:00", "2020-10-02 10:30"),
        ("02OCT2020:10:30:00.000", "2020-10-02 10:30"),
        ("2020-10-02 10:30:00+00", "2020-10-02 10:30"),
        ("2020-10-02 10:30:00 UTC", "2020-10-02 10:30"),
        ("2020-10-02 24:00", "2020-10-03"),
        ("2016-12-31 23:59:60", "2017-01-01"),
        ("2020-10-02 12:30 am", "2020-10-02 00:30"),
        ("2nd Sept. 2020", "2020-09-02"),
        ("2. März 2020", "2020-03-02"),
        ("2 févr. 2020", "2020-02-02"),
        ("2-out-2020", "2020-10-02"),
        ("2 października 2020", "2020-10-02"),
    ],
)
def test_a_date_is_read_as_meant(text: str, meant: str) -> None:
    found = written_date(text)
    assert found is not None
    assert found.days(day_first=True) == days_since_epoch(datetime.datetime.fromisoformat(meant))


@pytest.mark.parametrize(
    "text",
    [
        *("12 Marker 20", "3 Decision 24", "15 marras 2024", "15 lipnja 2024", "15 jui 2024", "12ABC2020", "2OCT-2020"),
        *("2024-01-31 25:00", "2024-01-31 10:99", "2024-01-31 10:00:61", "2024-01-31 24:01", "2024-01-31 13:00 am"),
        *("2024-01-31 24:00 pm", "2024-01-31 10:00+25:00", "2024-01-31 10:00+01:75"),
    ],
)
def test_other_words_and_impossible_times_are_no_date(text: str) -> None:
    assert written_date(text) is None


@pytest.mark.parametrize(
    "form", ["{:%d%b%Y}:06:00:00", "{:%d%b%Y} 06:00:00", "{} 06:00:00+00", "{} 08:00:00+02", "{} 06:00:00 UTC"]
)
def test_the_dates_of_sas_stata_and_postgresql_fit_a_schema(tmp_path: Path, form: str) -> None:
    days = [datetime.date(2022, 1, 8) + datetime.timedelta(number) for number in range(40)]
    seen = NumberColumn(name="seen", unit="date", centre=19_000)
    path = csv_of(tmp_path / "a.csv", 'time_zone.seen = "UTC"', seen=[form.format(day).upper() for day in days])
    rows = load_rows(path, Schema(target="", classes=(), columns=(seen,), clip=100, version=2))
    assert rows.inputs.ravel().tolist() == [number + 0.25 for number in range(40)]
