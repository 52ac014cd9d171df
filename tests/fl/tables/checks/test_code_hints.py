"""Other codings whose values are all valid under the schema."""

import numpy as np
import pytest

from bflnode.fl.tables.checks.checking import checked
from bflnode.fl.tables.draft.drafting import drafted
from bflnode.fl.tables.loading import TableOptions, read_site
from bflnode.fl.tables.prediction_rows import load_rows
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tables.sites import common_schema
from bflnode.fl.tables.views.roles import Roles, dictionary_of, with_roles
from tests.fl.tables.tables import csv_of, table_of


def patients(seed, rate=0.5, rows=200):
    draw = np.random.default_rng(seed)
    y = (draw.random(rows) < rate).astype(int)
    return {
        "age": (55 + 12 * y + draw.normal(0, 8, rows)).round(),
        "smoker": np.where(draw.random(rows) < 0.2, 1 - y, y),
        "ecg": draw.choice(3, rows, p=[0.5, 0.4, 0.1]),
        "grade": draw.integers(0, 7, rows),
        "y": y,
    }


NORTH, SOUTH = table_of(**patients(0, rows=300)), patients(1)
SCHEMA = Schema.from_bytes(drafted(NORTH, "y").schema.to_bytes())
RECODED = {
    "ecg": SOUTH["ecg"].clip(0, 1) + 1,
    "grade": SOUTH["grade"] + 1,
    "smoker": 1 - SOUTH["smoker"],
    "y": 1 - SOUTH["y"],
}


@pytest.mark.parametrize("name", RECODED)
def test_other_coding_stops_training_until_it_is_mapped_or_confirmed(tmp_path, name):
    columns = SOUTH | {name: RECODED[name]}
    (finding,) = checked(table_of(**columns), SCHEMA).findings
    assert (finding.column, finding.is_serious, finding.is_safe) == (name, True, False)
    assert len(load_rows(csv_of(tmp_path / "a.csv", **columns), SCHEMA).inputs) == 200
    confirmed = [f"value.{name}.{code} = {code}" for code in set(RECODED[name])]
    for lines, notes in ((finding.answers, []), (confirmed, [(False, True)])):
        site = read_site(csv_of(tmp_path / "a.csv", "\n".join(lines), **columns), TableOptions(schema=SCHEMA))
        found = [one for one in site.check(SCHEMA).findings if one.column == name]
        assert [(one.is_serious, "still contradict" in one.text) for one in found] == notes


@pytest.mark.parametrize("name", RECODED)
def test_schema_drafted_for_all_sites_only_warns(caplog, name):
    south = table_of(**SOUTH | {name: RECODED[name]})
    assert checked(south, common_schema([NORTH, south], "y")).fits
    assert f"{name} may have other codes than at the largest site" in caplog.text


def test_label_skew_and_small_sites_are_not_stopped():
    for seed, (rate, rows) in enumerate([(0.05, 200), (0.95, 200), (1, 50), (0.5, 8)] * 5):
        assert checked(table_of(**patients(seed, rate, rows)), SCHEMA).fits


@pytest.mark.parametrize("name", ["smoker", "y"])
@pytest.mark.parametrize("roles", [Roles(), Roles("y"), Roles("y", event=("0",))])
@pytest.mark.parametrize("anchor", [np.positive, lambda age: 130 - age, lambda age: np.where(age > 60, "old", "young")])
def test_a_dictionary_and_its_tasks_stop_swapped_codes(tmp_path, name, roles, anchor):
    north, south = (one | {"age": anchor(one["age"])} for one in (patients(0, rows=600), patients(1, rows=400)))
    schema = with_roles(Schema.from_bytes(drafted(table_of(**north), "").schema.to_bytes()), roles)
    assert checked(table_of(**south), schema).fits
    swapped = south | {name: 1 - south[name]}
    (finding,) = checked(table_of(**swapped), schema).findings
    assert (finding.column, finding.is_serious) == (name, True)
    mapped = csv_of(tmp_path / "a.csv", "\n".join(finding.answers), **swapped)
    assert read_site(mapped, TableOptions(schema=schema)).check(schema).fits


def test_a_dictionary_stops_neither_label_skew_nor_small_sites_and_survives_an_absent_anchor():
    dictionary = drafted(NORTH, "").schema
    for seed, (rate, rows) in enumerate([(0.05, 200), (0.95, 200), (1, 50), (0.5, 8)] * 5):
        assert checked(table_of(**patients(seed, rate, rows)), dictionary).fits
    others = {name: values for name, values in SOUTH.items() if name != "age"}
    assert [one.column for one in checked(table_of(**others), dictionary).findings] == ["age"]


def in_words(columns):
    return columns | {"y": np.where(columns["y"], "yes", "no")}


def rare_outcome(seed, rate=0.05, rows=400):
    """No input predicts it."""
    return patients(seed, rows=rows) | {"y": (np.random.default_rng(seed + 9).random(rows) < rate).astype(int)}


@pytest.mark.parametrize("target", ["", "y"])
@pytest.mark.parametrize("spell", [dict, in_words])
@pytest.mark.parametrize("site", [patients, rare_outcome])
def test_a_reversed_outcome_is_stopped_until_one_answer_swaps_or_confirms_it(tmp_path, target, spell, site):
    schema = Schema.from_bytes(drafted(table_of(**spell(site(0, rows=600))), target).schema.to_bytes())
    assert checked(table_of(**spell(site(1))), schema).fits
    spoilt = spell(site(1) | {"y": 1 - site(1)["y"]})

    (finding,) = checked(table_of(**spoilt), schema).findings

    assert (finding.column, finding.is_serious) == ("y", True)
    assert "The site that drafted the schema may be the one with the wrong codes" in finding.text
    for lines in (finding.answers, [f'value.y.{value} = "{value}"' for value in set(spoilt["y"])]):
        read = read_site(csv_of(tmp_path / "a.csv", "\n".join(lines), **spoilt), TableOptions(schema=schema))
        assert read.check(schema).fits


def test_words_are_swapped_as_the_site_spells_them():
    schema = drafted(table_of(**in_words(patients(0, rows=600))), "").schema
    (finding,) = checked(table_of(**SOUTH | {"y": np.where(SOUTH["y"], "NO", "Yes")}), schema).findings
    assert set(finding.answers) == {'value.y.NO = "yes"', 'value.y.Yes = "no"'}


def test_a_registry_of_cases_is_asked_only_if_no_correlation_confirms_its_codes():
    schema, registry = drafted(table_of(**patients(0, 0.1, 900)), "y").schema, patients(1, 0.9, 400)
    assert schema.rare == "1"
    assert checked(table_of(**registry), schema).fits
    (finding,) = checked(table_of(**rare_outcome(1, 0.9)), drafted(table_of(**rare_outcome(0)), "y").schema).findings
    assert finding.text.startswith("is '1' for 9")


@pytest.mark.parametrize(("rate", "rows"), [(0.7, 400), (1, 30)])
def test_a_rare_value_may_be_the_majority_or_fill_a_small_site(rate, rows):
    assert checked(table_of(**rare_outcome(1, rate, rows)), drafted(table_of(**rare_outcome(0)), "").schema).fits


def test_the_second_year_of_a_panel_is_not_rare_and_its_rows_may_come_first():
    panel = {
        "patient_id": np.repeat(np.arange(100, 200), 2),
        "year": np.tile([1976, 1977], 100),
        **rare_outcome(0, rows=200),
    }
    dictionary = drafted(table_of(**panel), "").schema
    assert {one.name: one.rare for one in dictionary.columns if one.name in ("year", "y")} == {"year": "", "y": "1"}
    assert checked(table_of(**{name: values[::-1] for name, values in panel.items()}), dictionary).fits


@pytest.mark.parametrize("spell", [dict, in_words])
@pytest.mark.parametrize("columns", [patients(0, 0.15, 900), rare_outcome(0)], ids=["correlated", "rare"])
def test_every_kind_of_draft_has_the_same_hints(spell, columns):
    table = table_of(**spell(columns))
    dictionary, schema = drafted(table, "").schema, drafted(table, "y").schema

    assert dictionary.columns[-1].rare
    assert dictionary_of(schema) == dictionary
    assert with_roles(dictionary, Roles("y")) == schema
    assert dictionary_of(common_schema([table, table], "y", keeps_hints=True)) == dictionary


def test_a_correlation_with_two_valued_columns_only_survives_in_the_dictionary():
    north, south = ({key: one[key] for key in ("smoker", "ecg", "y")} for one in (patients(0, rows=600), SOUTH))
    dictionary = dictionary_of(drafted(table_of(**north), "y").schema)

    assert dictionary == drafted(table_of(**north), "").schema
    asked = checked(table_of(**south | {"y": 1 - south["y"]}), dictionary).findings
    assert [(one.column, "Check y too" in one.text) for one in asked] == [("smoker", True), ("y", False)]


@pytest.mark.parametrize("target", ["", "y"])
@pytest.mark.parametrize(("site", "name"), [(patients, "smoker"), (patients, "y"), (rare_outcome, "y")])
def test_a_reversed_mapping_fits_with_a_note_on_its_column(tmp_path, target, site, name):
    schema = drafted(table_of(**site(0, rows=600)), target).schema
    for swapped in ("", name):
        lines = [f"value.{one}.{code} = {code ^ (one == swapped)}" for one in ("smoker", "y") for code in (0, 1)]
        path = csv_of(tmp_path / "a.csv", "\n".join(lines), **site(1, rows=400))
        result = read_site(path, TableOptions(schema=schema)).check(schema)
        assert result.fits
        assert [one.column for one in result.findings if "still contradict" in one.text] == [name] * bool(swapped)
