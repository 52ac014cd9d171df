"""Stored datasets of one file are recognised under another schema, and changed data is refused with its reason."""

from dataclasses import replace

import pytest

from bflnode.fl.tables.schemas.columns import NumberColumn
from bflnode.node.owner.enrolment import Consent
from bflnode.node.privacy.policy import PolicyError

from .consortium import Consortium, colon_rows
from .test_differencing import COLUMNS, DICTIONARY, DONE, EVERYONE, OBJECTED, OLDER, SCHEMA, STATUS, TRICK

RX, SEX, OBSTRUCT, NODE4, DIFFER, AGE, NODES = COLUMNS
ROWS = colon_rows()[:360]
FIRST = replace(SCHEMA, columns=(RX, SEX, AGE, NODES))
WITH_NODES_AS_TARGET = replace(
    SCHEMA, target="nodes", classes=(), numeric_target=NODES, time=None, columns=(RX, SEX, AGE, STATUS)
)


def with_columns(*columns):
    return replace(SCHEMA, columns=columns)


def after_first(folder, unit="", version=2):
    trial = Consortium(folder, ROWS, FIRST, unit)
    trial.play(trial.start("describe", version=version), 5)
    return trial


def second(trial, schema, *, name="second", consent=Consent.EXACT, version=2, **options):
    """The first site's refusal of a description with another schema; empty if it registers."""
    trial.sites[0].add(schema, name, **options)
    try:
        trial.sites[0].join(trial.publish("describe", schema=schema, version=version), name, consent, ["empty-cells"])
    except PolicyError as refusal:
        return str(refusal)
    return ""


SAME_DATA = {
    "centre": with_columns(RX, SEX, replace(AGE, centre=50), NODES),
    "reference level": with_columns(replace(RX, levels=RX.levels[::-1]), SEX, AGE, NODES),
    "spelling and order": with_columns(NODES, replace(AGE, name="Age"), RX, SEX),
    "numeric sex": with_columns(RX, NumberColumn(name="sex"), AGE, NODES),
    "more columns": SCHEMA,
    "other columns": with_columns(AGE, OBSTRUCT),
    "other target": WITH_NODES_AS_TARGET,
}


@pytest.mark.parametrize(("unit", "version"), [("", 2), ("id", 2), ("", 1)])
def test_the_same_file_is_recognised_under_any_schema_also_after_a_task_of_version_1(tmp_path, unit, version):
    trial = after_first(tmp_path, unit, version)

    for number, (case, schema) in enumerate(SAME_DATA.items()):
        assert second(trial, schema, name=f"set{number}", unit=unit) == "", case
        trial.cancel(trial.tasks[-1])


@pytest.mark.parametrize("unit", ["", "id"])
@pytest.mark.parametrize("name", ["second", "trial"], ids=["beside", "in place"])
def test_changed_values_and_rows_are_refused_with_the_true_reason(tmp_path, unit, name):
    trial = after_first(tmp_path, unit)
    rows = trial.sites[0].rows
    bounded = with_columns(RX, SEX, replace(AGE, name="Age", high=max(int(row["age"]) for row in rows) - 0.5), NODES)
    corrected = [rows[0] | {"sex": 1 - int(rows[0]["sex"])}, *rows[1:]]

    assert "the column Age has other values" in second(trial, bounded, name=name, unit=unit)
    assert "the column sex has other values" in second(trial, FIRST, name=name, unit=unit, rows=corrected)
    assert "it uses other rows" in second(trial, FIRST, name=name, unit=unit, rows=rows[1:])
    assert second(trial, SCHEMA, name=name, unit=unit, rows=rows[::-1]) == ""
    trial.cancel(trial.tasks[-1])
    assert second(trial, bounded, name=name, unit=unit, consent=Consent.DIFFERENCING) == ""


def test_rows_that_the_common_columns_do_not_tell_apart_are_not_guessed(tmp_path):
    trial = Consortium(tmp_path, ROWS, replace(with_columns(RX, SEX), time=None))
    trial.play(trial.start("logistic"), 5)

    assert "cannot tell which rows are the same" in second(trial, replace(with_columns(SEX, AGE), time=None))


@pytest.mark.slow
def test_row_sets_carry_over_between_a_stored_dataset_and_a_registered_table(tmp_path):
    trial = Consortium(tmp_path, colon_rows(), SCHEMA)
    assert trial.run(EVERYONE, OLDER) == DONE * 2
    trial.add(DICTIONARY, "table")

    assert trial.run(TRICK, schema=DICTIONARY, name="table") == OBJECTED


@pytest.mark.parametrize("change", [{"high": 84}, {"missing": (85.0,)}])
def test_a_schema_that_discards_one_value_of_a_further_column_is_objected_to(tmp_path, change):
    trial = Consortium(tmp_path, colon_rows(), with_columns(SEX), "id")
    assert trial.run("describe") == DONE
    trial.add(schema := with_columns(SEX, replace(AGE, **change)), "second", unit="id")

    assert trial.run("logistic", schema=schema, name="second") == OBJECTED


def test_a_task_of_version_1_keeps_its_pins(tmp_path):
    trial = after_first(tmp_path, version=1)

    assert "other rows" in second(trial, SAME_DATA["centre"], version=1)


def test_a_lost_pin_is_computed_again_only_from_the_same_data(tmp_path):
    trial = after_first(tmp_path, "id")
    site = trial.sites[0]
    for path in (site.home.privacy_ledger.parent / "row-sets").iterdir():
        path.write_bytes(b"damaged")

    assert "not known to be the same" in second(trial, SCHEMA, name="trial", unit="id", rows=site.rows[1:])
    assert second(trial, FIRST, name="trial", unit="id") == ""


def test_a_second_evaluation_counts_as_differencing_unless_the_first_only_counted(tmp_path):
    trial = Consortium(tmp_path, ROWS, replace(FIRST, time=None))
    trial.cancel(trial.play(trial.start("evaluate"), 2))
    trial.start("evaluate")

    with pytest.raises(PolicyError, match="the same test rows again"):
        trial.sites[0].join(trial.publish("evaluate"))
    trial.start("evaluate", overriding={0, 1, 2})
