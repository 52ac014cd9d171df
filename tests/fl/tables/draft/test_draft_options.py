"""Drafts for regression, survival data and analyses."""

import pytest

from bflnode.fl.data.samples import DatasetError
from bflnode.fl.tables.checks.checking import checked
from bflnode.fl.tables.draft.draft_options import DraftOptions
from bflnode.fl.tables.draft.drafting import drafted
from bflnode.fl.tables.sites import common_schema
from tests.fl.tables.tables import table_of

DAYS = [10 * (row % 50) for row in range(100)]
TABLE = table_of(
    days=DAYS,
    weeks=[days / 7 for days in DAYS],
    state=["survived", "died"] * 50,
    arm=["c", "b"] * 49 + ["a", "a"],
    grade=[0, 1, 2] * 33 + [3],
    treated=[1] * 96 + [0] * 4,
    same=[1] * 100,
)


def test_continuous_target_is_drafted_for_regression():
    draft = drafted(TABLE, "days")
    assert (draft.schema.classes, draft.schema.numeric_target.to_document()) == ((), {"centre": 200, "scale": 200})
    assert "target leakage" in draft.remarks["weeks"]
    assert checked(TABLE, draft.schema).fits
    assert drafted(TABLE, "grade", options=DraftOptions(regression=True)).schema.class_names == ("grade",)


def test_analysis_keeps_every_requested_column_and_level():
    options = DraftOptions(time="Days", columns=("same", "ARM", "grade", "treated"), for_analysis=True)
    for schema in (
        drafted(TABLE, "state", options=options).schema,
        common_schema([TABLE] * 2, "state", options=options),
    ):
        assert schema.feature_names == ("same", "arm a", "arm b", "arm c", "grade", "treated")
        assert (schema.time.name, schema.class_names) == ("days", ("survived", "died"))
        assert checked(TABLE, schema).findings == ()


def test_stated_types_override_the_heuristics():
    options = DraftOptions(exclude=("days", "weeks", "arm", "treated"), numeric=("grade",))
    assert drafted(TABLE, "state", options=options).schema.feature_names == ("grade",)
    options = DraftOptions(columns=("grade",), categorical=("grade",), for_analysis=True)
    assert drafted(TABLE, "state", options=options).schema.columns[0].levels == ("0", "1", "2", "3")


@pytest.mark.parametrize(
    ("target", "options", "reason"),
    [
        ("days", {"regression": False}, "bin it into classes, for example with --cut 200"),
        ("state", {"regression": True}, "has text values"),
        ("weeks", {"regression": True, "time": "days"}, "no survival time"),
        ("grade", {"time": "days"}, "survival data needs two"),
        ("state", {"time": "days", "columns": ("days",)}, "both the survival time and an input"),
        ("state", {"numeric": ("arm",)}, "arm has text values"),
        ("state", {"columns": ("age",)}, "has no column 'age'"),
    ],
)
def test_impossible_choices_are_refused(target, options, reason):
    with pytest.raises(DatasetError, match=reason):
        drafted(TABLE, target, options=DraftOptions(**options))


@pytest.mark.parametrize("name", ["died " + "x" * 300, "died\x1b[2J"])
def test_a_long_or_unprintable_class_name_is_refused(name):
    table = table_of(days=DAYS, state=["survived", name] * 50)

    with pytest.raises(DatasetError, match=r"state has the value .*died.*shorten class names") as refusal:
        drafted(table, "state")

    assert str(refusal.value).isprintable()
