"""The event, reference levels and R's NA in drafted schemas."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest

from bflnode.fl.data.samples import DatasetError
from bflnode.fl.tables.draft.draft_options import DraftOptions
from bflnode.fl.tables.draft.drafting import Draft, drafted
from bflnode.fl.tables.loading import TableOptions, draft_site, load_table, read_site
from bflnode.fl.tables.readers.reading import read_table
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tables.sites import common_schema


def trial(folder: Path, values: Sequence[str], target: str = "status", arms: Sequence[str] = ("a", "b", "c")) -> Path:
    rows = [f"{values[row % len(values)]},{row * 7 + 1},{arms[row // 3 % len(arms)]}\n" for row in range(72)]
    (folder / "trial.csv").write_text(f"{target},days,arm\n{''.join(rows)}")
    return folder / "trial.csv"


def draft(path: Path, target: str = "status", cuts: Sequence[float] = (), **options: Any) -> Draft:
    choices = DraftOptions(**{"time": "days", "for_analysis": True, **options})
    return draft_site(path, TableOptions(target=target, draft=choices), cuts)[1]


@pytest.mark.parametrize("time", ["days", ""])
@pytest.mark.parametrize(
    "classes",
    [
        ("0", "1"),
        ("FALSE", "TRUE"),
        ("no", "Yes"),
        ("nein", "ja"),
        ("censored", "Stroke"),
        ("censored", "Cancer death"),
        ("alive", "Dead"),
        ("0:LIVING", "1:DECEASED"),
        ("no relapse", "Relapse"),
        ("no stroke", "stroke"),
        ("event-free", "event"),
        ("control", "case"),
    ],
)
def test_evident_event_is_the_second_class(tmp_path: Path, classes: tuple[str, str], time: str) -> None:
    assert draft(trial(tmp_path, classes), time=time).schema.class_names == classes


@pytest.mark.parametrize(
    ("target", "values"),
    [
        ("status", ("1", "2")),
        ("status", ("A", "D")),
        ("status", ("death", "relapse")),
        ("status", ("alive", "censored")),
        ("status", ("Completed", "Non-fatal MI")),
        ("status", ("censored", "not censored")),
        ("status", ("failure", "success")),
        ("CNSR", ("0", "1")),
        ("is_alive", ("no", "yes")),
    ],
)
def test_other_events_must_be_named(tmp_path: Path, target: str, values: tuple[str, str]) -> None:
    path = trial(tmp_path, values, target)

    with pytest.raises(DatasetError, match=f"not evident .*: add --event {values[0]} or --event '?{values[1]}'?$"):
        draft(path, target)
    assert draft(path, target, event=values[0]).schema.class_names == values[::-1]
    assert draft(path, target, event=values[1].lower()).schema.class_names == values


def test_only_a_model_needs_a_positive_class(tmp_path: Path) -> None:
    path = trial(tmp_path, ("1", "2"))

    with pytest.raises(DatasetError, match="positive class"):
        draft(path, time="")
    assert draft(path, time="", is_descriptive=True).schema.class_names == ("1", "2")
    assert draft(path, time="", for_analysis=False).schema.class_names == ("1", "2")
    assert draft(path, time="", for_analysis=False, event="1.0").schema.class_names == ("2", "1")


def test_competing_events_count_as_censored(tmp_path: Path) -> None:
    path = trial(tmp_path, ("0", "1", "2"))
    found = draft(path, event="1")

    assert found.schema.to_document()["classes"] == {"no event": ["0", "2"], "1": ["1"]}
    assert found.remarks["status"] == "0, 2 count as censored"
    assert draft(path, cuts=[1]).schema.class_names == ("below 1", "from 1")
    assert draft(path, cuts=[1], event="0").schema.class_names == ("from 1", "below 1")


@pytest.mark.parametrize(
    ("arms", "entry", "levels"),
    [
        (("drug", "placebo", "both"), "Arm=Placebo", ["placebo", "both", "drug"]),
        (("1", "2", "3"), "arm=2", ["2", "1", "3"]),
        (("<65", ">=65"), "arm=>=65", [">=65", "<65"]),
    ],
)
def test_reference_level_comes_first(tmp_path: Path, arms: tuple[str, ...], entry: str, levels: list[str]) -> None:
    path = trial(tmp_path, "01", arms=arms)
    options = DraftOptions(time="days", for_analysis=True, reference=(entry,))

    for schema in (
        draft(path, reference=(entry,)).schema,
        common_schema([read_table(path)] * 2, "status", options=options),
    ):
        assert schema.to_document()["columns"]["arm"]["levels"] == levels


def test_codes_stand_for_their_value_labels() -> None:
    table = read_table(Path(__file__).parents[1] / "files" / "a.sav")
    resolved = DraftOptions(event="0", reference=("sex=2",)).resolve(table, "y")

    assert (resolved.event, resolved.reference) == ("well", ("sex=female",))


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"event": "7"}, "status has no class '7': give --event one of '0', '1'"),
        ({"event": "1", "time": "", "regression": True}, "regression has no classes"),
        ({"reference": ("arm",)}, "write COLUMN=LEVEL"),
        ({"reference": ("arm=z",)}, "arm has no level 'z': give --reference one of 'a', 'b', 'c'"),
        ({"reference": ("arm=a", "arm=b")}, "two reference levels"),
        ({"reference": ("leg=a",)}, "has no column 'leg'"),
        ({"reference": ("status=0",)}, "both the target and an input"),
    ],
)
def test_wrong_choices_are_refused(tmp_path: Path, options: dict[str, Any], message: str) -> None:
    with pytest.raises(DatasetError, match=message):
        draft(trial(tmp_path, "01"), **options)


def test_na_among_genotypes_is_missing_unless_the_site_says_otherwise(tmp_path: Path) -> None:
    path = trial(tmp_path, "01", arms=("AA", "AG", "GG", "NA"))
    found = draft(path)

    assert found.schema.to_document()["columns"]["arm"] == {"levels": ["AA", "AG", "GG"], "missing": ["NA"]}
    assert "missing.arm = []" in found.remarks["arm"]
    inputs = load_table(path, TableOptions(schema=found.schema)).data.inputs
    assert (inputs.reshape(72, -1) == 0).all(axis=1).sum() == 18

    (tmp_path / "trial.toml").write_text("missing.arm = []")
    assert draft(path).schema.to_document()["columns"]["arm"] == {"levels": ["AA", "AG", "GG", "NA"]}


def test_na_is_no_class_and_unknown_is_asked_about(tmp_path: Path) -> None:
    found = drafted(read_table(trial(tmp_path, ("CR", "PR", "NA"), arms=("a", "b", "unknown"))), "status")

    assert found.schema.class_names == ("CR", "PR")
    assert 'missing.arm = ["unknown"]' in found.remarks["arm"]


def test_site_is_warned_if_a_schema_lists_na_as_a_level(tmp_path: Path) -> None:
    path, columns = trial(tmp_path, "01", "y", ("AA", "NA")), {"arm": {"levels": ["AA", "NA"]}}
    schema = Schema.from_document({"target": "y", "classes": {"no": [0], "yes": [1]}, "columns": columns})
    findings = read_site(path, TableOptions(schema=schema)).check(schema).findings

    assert [(one.column, one.text[:17], one.is_serious) for one in findings] == [("arm", "has NA in 36 rows", False)]
