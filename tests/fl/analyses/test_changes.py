"""What the import changed reaches the result, from a site's file through its stored dataset."""

from dataclasses import replace

import numpy as np
import pytest

from bflnode.fl.analyses.state import State
from bflnode.fl.data.samples import load_shard, save_shard
from bflnode.fl.data.splitting import split_by_key
from bflnode.fl.loaders.datasets import load
from bflnode.fl.loaders.options import LoadOptions
from bflnode.fl.models.architectures import architecture
from bflnode.fl.tables.loading import TableOptions
from bflnode.fl.tables.schemas.columns import CategoryColumn, NumberColumn, TargetClass
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tensors.weights import parse
from tests.fl.analyses.sites import Study

USUAL = {"Cardiac": 100, "Renal": 80, "Other": 20}


def imported(folder, causes, *, levels=("Cardiac", "Renal", "Other"), visits=1, first_age=50):
    """A study of three sites, each with the given rows of each cause."""
    study, draw = Study.__new__(Study), np.random.default_rng(0)
    study.schema = Schema(
        target="died",
        columns=(CategoryColumn(name="cause", levels=levels), NumberColumn(name="age", centre=55, scale=15, high=120)),
        classes=tuple(TargetClass(name=name, values=(name,)) for name in "01"),
    )
    study.shards = []
    for site, counts in enumerate(causes):
        values = draw.permutation(np.repeat(list(counts), list(counts.values())))
        ages = [first_age, *draw.integers(30, 80, len(values) - 1)]
        rows = [f"{1000 + row // visits},{cause},{ages[row]},{draw.integers(2)}" for row, cause in enumerate(values)]
        (table := folder / f"{site}.csv").write_text("\n".join(["patient_id,cause,age,died", *rows]))
        shard = load("table", table, LoadOptions(table=TableOptions(schema=study.schema, finds_unit=False)))
        save_shard(stored := folder / f"{site}.npz", split_by_key(shard, bytes(32)))
        study.shards.append(load_shard(stored))
    return study


def test_unchanged_tables_have_no_changes(tmp_path):
    found = imported(tmp_path, [USUAL] * 3).run("logistic")

    assert (found["changes"], found["notes"]) == ([], [])


@pytest.mark.parametrize("method", ["describe", "logistic"])
def test_values_that_join_the_level_other_are_counted(tmp_path, method):
    found = imported(tmp_path, [USUAL, *[{**USUAL, "Sepsis": 16}] * 2]).run(method)

    assert found["changes"] == [{"kind": "merged", "column": "cause", "rows": 32}]
    assert "merged into its level 'other' in 32 rows" in found["notes"][0]


def test_values_that_become_missing_are_counted_in_selected_columns(tmp_path):
    causes = [{"Cardiac": 100, "Renal": 100, "Sepsis": 2}] * 3
    study = imported(tmp_path, causes, levels=("Cardiac", "Renal"), first_age=130)
    cause, age = ({"kind": "missing", "column": name, "rows": rows} for name, rows in (("cause", 6), ("age", None)))

    assert study.run("logistic")["changes"] == [cause, age]
    assert study.run("logistic", columns=(1,))["changes"] == [age]


@pytest.mark.parametrize(
    "third",
    [{"Renal": 50, "Sepsis": 3}, {"Renal": 50, "Other": 2, "Sepsis": 8}, {"Renal": 2, "Sepsis": 8}],
    ids=["few merged", "few listed as other", "other hides a rare level"],
)
def test_a_count_that_is_small_or_reveals_a_small_one_is_not_in_the_final_state(tmp_path, third):
    usual = {"Cardiac": 100, "Liver": 50}
    study = imported(tmp_path, [usual, usual, usual | third], levels=("Cardiac", "Liver", "Renal", "Other"))

    assert study.run("describe")["changes"] == [{"kind": "merged", "column": "cause", "rows": None}]
    assert State.from_bytes(study.states[-1])["merged"].tolist() == [-1, 0]


def test_repeated_persons_are_counted_and_an_evaluation_omits_its_interval(tmp_path):
    study = imported(tmp_path, [USUAL] * 3, visits=4)
    found = study.run("logistic")
    network = architecture(study.task("evaluate").architecture_id)
    scored = study.run("evaluate", parse(network.initial_weights(0), network.table))

    assert found["changes"] == [{"kind": "repeated", "column": None, "rows": 600}]
    assert "intervals and p-values are not valid" in found["notes"][0]
    assert ("auc" in scored["metrics"], "auc_low" in scored["metrics"]) == (True, False)


def test_a_dataset_of_the_release_takes_part_and_the_result_says_that_it_was_not_counted(tmp_path):
    study = imported(tmp_path, [USUAL] * 3)
    old = study.shards[0]
    study.shards[0] = replace(old, train=replace(old.train, changes=None), test=replace(old.test, changes=None))

    assert study.run("logistic")["notes"][0].startswith("At 1 of 3 sites, changed values")


def test_version_1_warns_that_the_level_other_may_hold_unlisted_values(tmp_path):
    found = imported(tmp_path, [USUAL] * 3).run("logistic", version=1)

    assert (found["changes"], "'other' of cause" in found["notes"][0]) == ([], True)
