"""Times with a zone give the inputs of training, whatever formats training and prediction use."""

import tomllib

import numpy as np
import pytest

from bflnode.fl.loaders.datasets import load
from bflnode.fl.loaders.options import LoadOptions
from bflnode.fl.tables.loading import TableOptions, load_table
from bflnode.fl.tables.prediction_rows import load_rows
from bflnode.fl.tables.readers.in_memory import memory_table
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tables.schemas.stored_mapping import StoredMapping
from bflnode.fl.tables.shared_mapping import shared_mapping

pd = pytest.importorskip("pandas")
pa = pytest.importorskip("pyarrow")

COLUMNS = {
    "seen": {"unit": "date", "centre": 20030, "scale": 1},
    "age": {"source": "years(seen, 2024-11-03)", "centre": 0, "scale": 0.003},
}
SCHEMA = Schema.from_document({"version": 2, "target": "y", "classes": {"a": [0], "b": [1]}, "columns": COLUMNS})
OPTIONS = TableOptions(schema=SCHEMA)


def frame_in(zone, rows=40):
    """Hourly times across the end of daylight saving time in Los Angeles."""
    times = pd.date_range("2024-11-02 12:00", periods=rows, freq="h", tz="UTC").tz_convert(zone)
    return pd.DataFrame({"seen": times, "y": np.arange(rows) % 2})


def saved(frame, path, mapping=""):
    frame.to_parquet(path) if path.suffix == ".parquet" else frame.to_csv(path, index=False)
    if mapping:
        path.with_suffix(".toml").write_text(mapping)
    return path


def forms(frame, folder):
    files = [saved(frame, folder / f"new.{suffix}") for suffix in ("parquet", "csv")]
    return [*files, *map(memory_table, (frame, pa.table(frame), frame.to_dict("records")))]


def days(frame, convention):
    times = frame["seen"].dt.tz_convert("UTC") if convention == "UTC" else frame["seen"]
    return ((times.dt.tz_localize(None) - pd.Timestamp(0)) / pd.Timedelta(days=1)).to_numpy() - 20030


@pytest.mark.parametrize("zone", ["America/Los_Angeles", "Asia/Kolkata"])
@pytest.mark.parametrize(
    ("suffix", "stated", "convention"),
    [("parquet", "", "UTC"), ("csv", "", "local"), ("parquet", "local", "local"), ("csv", "UTC", "UTC")],
)
def test_every_form_is_read_as_in_training(tmp_path, caplog, zone, suffix, stated, convention):
    frame = frame_in(zone)
    path = saved(frame, tmp_path / f"site.{suffix}", stated and f'time_zone.seen = "{stated}"')
    trained = load_table(path, OPTIONS).data.inputs
    assert trained[:, 0, 0, 0] == pytest.approx(days(frame, convention), abs=1e-6)
    assert ("so sites may differ" in caplog.text) == (not stated)

    mapping = shared_mapping(load("table", path, LoadOptions(table=OPTIONS)), SCHEMA)[0]

    assert tomllib.loads(mapping) == {"time_zone": {"seen": convention}}
    for form in forms(frame, tmp_path):
        rows = load_rows(form, SCHEMA, mapping.encode())
        assert (rows.inputs, rows.remarks) == (pytest.approx(trained, abs=1e-6), ())


@pytest.mark.parametrize("convention", ["UTC", "local"])
def test_a_model_without_a_record_predicts_as_before_and_warns_until_told(tmp_path, convention):
    frame, line = frame_in("America/Los_Angeles"), f'time_zone.seen = "{convention}"'
    for form, before in zip(forms(frame, tmp_path), ["UTC", *["local"] * 4], strict=True):
        rows, told = load_rows(form, SCHEMA), load_rows(form, SCHEMA, mapping=line)
        assert rows.inputs[:, 0, 0, 0] == pytest.approx(days(frame, before), abs=1e-6)
        assert [line in remark for remark in rows.remarks] == [True]
        assert (told.inputs[:, 0, 0, 0], told.remarks) == (pytest.approx(days(frame, convention), abs=1e-6), ())


@pytest.mark.parametrize(("convention", "zone", "text"), [("UTC", None, "has no time zone"), ("local", "UTC", "is in")])
def test_times_that_cannot_be_converted_get_a_warning(tmp_path, convention, zone, text):
    line = f'time_zone.seen = "{convention}"'
    for form in forms(frame_in(zone), tmp_path):
        (remark,) = load_rows(form, SCHEMA, line.encode()).remarks
        assert remark.startswith(f"seen {text}")
        assert load_rows(form, SCHEMA, line.encode(), mapping=line).remarks == ()


def test_a_later_export_in_another_format_keeps_the_convention(tmp_path):
    frame = frame_in("America/Los_Angeles")
    first = load_table(saved(frame, tmp_path / "june.csv", "[missing]\ny = []"), OPTIONS)
    options = TableOptions(schema=SCHEMA, answers=StoredMapping(first.answers_text))

    later = load_table(saved(frame, tmp_path / "july.parquet"), options)

    assert later.data.inputs == pytest.approx(first.data.inputs, abs=1e-6)
    assert tomllib.loads(later.answers_text.decode()) == {"missing": {"y": []}, "time_zone": {"seen": "local"}}


@pytest.mark.parametrize(("persons", "record"), [(0, b""), (4, b""), (5, b'time_zone.seen = "local"\n')])
def test_the_record_rests_on_at_least_five_persons(tmp_path, persons, record):
    frame = frame_in(None)
    frame["seen"] = [f"{time}{'+02:00' * (row < persons)}" for row, time in enumerate(frame["seen"])]
    assert load_table(saved(frame, tmp_path / "site.csv"), OPTIONS).answers_text == record
