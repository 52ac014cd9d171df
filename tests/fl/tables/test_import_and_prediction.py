"""Prediction accepts each generated table that an import accepted, and gives the inputs of training."""

import random

import numpy as np
import pytest

from bflnode.fl.data.samples import DatasetError, Shard
from bflnode.fl.tables.loading import TableOptions, load_table
from bflnode.fl.tables.prediction_rows import load_rows
from bflnode.fl.tables.readers.in_memory import memory_table
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tables.schemas.stored_mapping import with_lines
from bflnode.fl.tables.views.derivation import derivation
from bflnode.fl.tables.views.rows import view_of
from tests.fl.tables.tables import csv_of

pd = pytest.importorskip("pandas")

ROWS = 60
ODD_NUMBERS = ["", "NA", "n/a", "?", "999", "-1", "0", ">60", "<5", "none", "refused", "1e3", " 7 ", "11.1", "5 kg"]
ODD_LEVELS = ["", "NA", "-", "unknown", "other", "RDU", "rdu", "São Paulo", 'a"b', "7", "007", "2.0", "ja", "None"]
LEVELS = [["ATL", "BOS", "CAK", "MKE"], ["no", "yes"], ["1", "2", "3"], ["007", "010", "A1"]]


def mixed(draw, usual, odd):
    """Usual cells, among them a few kinds of odd ones, in a small or a large share."""
    kinds, share = draw.sample(odd, draw.randint(1, 3)), draw.choice([0, 0.03, 0.1, 0.4])
    return [draw.choice(kinds) if draw.random() < share else usual() for _ in range(ROWS)]


def generated_site(draw, path):
    """Write a table and its mapping. Return a dictionary, and the schema of a task that may list fewer levels."""
    levels, centre, zone = draw.choice(LEVELS), draw.choice([50, 50, 75]), draw.choice(["", "Z", "-07:00"])
    used, rest = draw.sample(levels, draw.randint(2, len(levels))), ["other"] * draw.randint(0, 1)
    cells = {
        "x": mixed(draw, lambda: f"{draw.gauss(centre, 10):.1f}", ODD_NUMBERS),
        "c": mixed(draw, lambda: draw.choice(used), ODD_LEVELS),
        "t": mixed(draw, lambda: f"2024-07-0{draw.randint(1, 9)} 1{draw.randint(0, 9)}:30:00{zone}", ["", "NA", "?"]),
    }
    lines = ['missing.x = ["999", "11.1"]', "value.x.none = 0", f'value.c.ja = "{levels[0]}"', "missing.c = []"]
    lines += ["factor.x = 1.1", 'time_zone.t = "UTC"', 'value.c.7 = ""']
    csv_of(path, "\n".join(line for line in lines if draw.random() < 0.3), **cells)
    columns = {
        "x": {"centre": 50, "scale": 10, "indicator": True, **draw.choice([{}, {"low": 0, "high": 120}])},
        "c": {"levels": [*levels, *rest], "indicator": True},
        "t": {"unit": "date", "centre": 19909, "scale": 3},
    }
    listed = [*draw.sample(levels, draw.randint(2, len(levels))), *["other"] * draw.randint(0, 1)]
    task = {"target": "y", "classes": {"0": [0], "1": [1]}, "columns": columns | {"c": {"levels": listed}}}
    dictionary = {"columns": columns | {"y": {"levels": [0, 1]}}}
    return [Schema.from_document({"version": 2, **document}) for document in (dictionary, task)]


@pytest.mark.slow
@pytest.mark.parametrize("seeds", [[*range(16), 68, 110], pytest.param(range(111, 300), marks=pytest.mark.release)])
@pytest.mark.parametrize("is_registered", [False, True])
def test_prediction_reads_an_imported_table_as_training_did(tmp_path, is_registered, seeds):
    accepted = 0
    for seed in seeds:
        dictionary, schema = generated_site(random.Random(seed), path := tmp_path / "site.csv")
        options = TableOptions(schema=dictionary if is_registered else schema, accepts_unlisted=lambda _: True)
        try:
            site = load_table(path, options)
        except DatasetError:
            continue
        trained, mapping, accepted = site.data, site.answers_text, accepted + 1
        if is_registered:
            view = view_of(Shard(trained, trained, answers=mapping), derivation(dictionary, schema))
            trained, mapping = view.train, view.answers
        if is_registered and np.isnan(trained.exact[:, 1]).all():
            # The task lists none of the site's levels, which prediction cannot tell from another coding.
            dropped = set(dictionary.columns[1].levels) - set(schema.columns[1].levels)
            mapping = with_lines(mapping, [f'value.c.{one} = "other"' for one in sorted(dropped)])
        frame = pd.read_csv(copy := path.rename(tmp_path / "new.csv"), dtype=str, keep_default_na=False)
        frame.to_parquet(parquet := tmp_path / "new.parquet")
        for form in copy, parquet, memory_table(frame):
            found = load_rows(form, schema, mapping).inputs
            np.testing.assert_allclose(found, trained.inputs, atol=1e-6, err_msg=f"seed {seed}")
    assert accepted >= len(seeds) / 2


@pytest.mark.parametrize(
    "levels", [["1", "2", "unknown"], ["Asia", "Europe", "NA"], ["+", "++", "-"], ["1", "2", ">3"]]
)
def test_a_merged_level_that_looks_like_a_missing_value_stays_other(tmp_path, levels):
    offered = {"c": {"levels": levels}, "y": {"levels": [0, 1]}}
    task = {"target": "y", "classes": {"0": [0], "1": [1]}, "columns": {"c": {"levels": [*levels[:2], "other"]}}}
    dictionary, schema = (Schema.from_document({"version": 2, **one}) for one in ({"columns": offered}, task))
    table = load_table(path := csv_of(tmp_path / "a.csv", c=levels * 6), TableOptions(schema=dictionary)).data

    view = view_of(Shard(table, table), derivation(dictionary, schema))

    assert view.train.inputs[2, 0, 0].tolist() == [0, 0, 2]
    assert load_rows(path, schema, view.answers).inputs.tolist() == view.train.inputs.tolist()
