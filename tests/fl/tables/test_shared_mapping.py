"""A mapping that leaves the site has no cell that few persons have."""

import copy
import pickle
import re
import tomllib

import pytest

from bflnode.fl.data.splitting import all_records
from bflnode.fl.linkage.row_matching import identifier_hashes, without_rows
from bflnode.fl.loaders.datasets import load
from bflnode.fl.loaders.options import LoadOptions
from bflnode.fl.tables.checks.mapped_cells import untraced_entries, without_counts
from bflnode.fl.tables.loading import TableOptions
from bflnode.fl.tables.prediction_rows import MisfitError, load_rows
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tables.schemas.stored_mapping import editable_lines
from bflnode.fl.tables.shared_mapping import SiteMapping, shared_mapping
from tests.fl.tables.tables import csv_of

COLUMNS = {"smoker": {"levels": ["no", "yes"]}, "age": {"centre": 50, "scale": 10}}
SCHEMA = Schema.from_document({"target": "ill", "classes": {"no": [0], "yes": [1]}, "columns": COLUMNS})
MAPPING = """# Mrs Miller objects
leave_out.patient_id = ["P0"]
value.smoker = { five = "no", four = "no", visits = "no", gone = "no", unlabelled = "no", nein = "no", 2 = "no" }
missing.age = [4321, "born at sea"]
"""


def dataset(folder, unit="patient_id"):
    cells = ["gone", *["Five"] * 5, *["four"] * 4, *["yes", "no"] * 20]
    rows = [f"P{row},{cell},{4321 if row > 44 else 30 + row},{row % 2}" for row, cell in enumerate(cells)]
    rows = ["patient_id,smoker,age,ill", "U,unlabelled,40,", *rows, *["V,visits,born at sea,1"] * 6]
    (folder / "site.csv").write_text("\n".join(rows))
    (folder / "site.toml").write_text(MAPPING)
    return load("table", folder / "site.csv", LoadOptions(table=TableOptions(schema=SCHEMA, unit=unit)))


def shared(shard):
    document = tomllib.loads(shared_mapping(shard, SCHEMA)[0])
    return list(document["value"]["smoker"]), document["missing"]["age"]


@pytest.mark.parametrize("unit", ["patient_id", ""])
def test_a_cell_needs_five_persons_however_many_rows_have_it(tmp_path, unit):
    assert shared(dataset(tmp_path, unit)) == (["five", "nein", "2"], [4321])


def test_a_dataset_of_an_older_release_shares_only_conventional_and_short_codes(tmp_path):
    old = without_counts(dataset(tmp_path))
    assert shared(old) == (["nein", "2"], [""])
    assert untraced_entries(old) == ["leave_out.patient_id", "missing.age", "value.smoker", "comments"]


def test_removed_persons_no_longer_count_and_take_their_own_cells_with_them(tmp_path):
    whole, hashes = dataset(tmp_path), identifier_hashes(["P1", "V"])
    kept = without_rows(whole, [unit in hashes for unit in all_records(whole).units])
    assert shared(kept) == (["nein", "2"], [4321])
    assert [word for word in (b"five", b"visits", b"at sea", b"Miller", b"P0") if word in kept.answers] == [b"five"]


def test_a_pickle_has_only_the_shared_mapping(tmp_path, caplog):
    shard = dataset(tmp_path)
    mapping = copy.deepcopy(SiteMapping.of(shard))
    assert mapping == MAPPING.encode()
    assert pickle.loads(pickle.dumps(mapping)) == shared_mapping(shard, SCHEMA)[0].encode()
    assert "omits the cells in missing.age, value.smoker" in caplog.text


def test_prediction_warns_of_omitted_cells_until_the_table_has_the_whole_mapping(tmp_path):
    shard = without_counts(dataset(tmp_path))
    mapping, new = shared_mapping(shard, SCHEMA)[0].encode(), tmp_path / "new.csv"
    new.write_text("patient_id,smoker,age\nA,no,4321\nB,yes,40\n")
    at_home = load_rows(new, SCHEMA, shard.answers)

    remark = load_rows(new, SCHEMA, mapping).remarks[0]

    assert remark.startswith("For privacy")
    assert not re.search(r"\b(age|smoker|4321)\b", remark)
    assert remark not in at_home.remarks
    assert f"into {new.with_suffix('.toml')}" in remark
    new.with_suffix(".toml").write_text("\n".join(editable_lines(shard.answers)))
    rows = load_rows(new, SCHEMA, mapping)
    assert rows.inputs.tolist() == at_home.inputs.tolist()
    assert remark not in rows.remarks


def test_a_refusal_says_that_the_mapping_may_lack_the_codes(tmp_path):
    mapping = shared_mapping(without_counts(dataset(tmp_path)), SCHEMA)[0].encode()
    (tmp_path / "new.csv").write_text("smoker,weight\n" + "five,40\n" * 5)
    with pytest.raises(MisfitError, match="For privacy"):
        load_rows(tmp_path / "new.csv", SCHEMA, mapping)


def test_the_note_is_the_same_whether_or_not_a_person_has_an_omitted_cell(tmp_path):
    def exported(cells, lines):
        path = csv_of(tmp_path / "a.csv", lines, smoker=cells, age=range(30, 50), ill=[0, 1] * 10)
        return shared_mapping(load("table", path, LoadOptions(table=TableOptions(schema=SCHEMA))), SCHEMA)

    cells, common = ["yes", "quit"] * 10, 'value.smoker.quit = "no"'
    mapping, omitted = exported(["since May", *cells[1:]], f'{common}\nvalue.smoker."since May" = "yes"')

    assert (omitted, exported(cells, common)) == (["value.smoker"], (mapping, []))
    assert exported(["yes", "no"] * 10, "") == ("", [])
    assert load_rows(csv_of(tmp_path / "b.csv", smoker=["quit"], age=[40]), SCHEMA, mapping.encode()).remarks == ()
