"""A mapping that leaves the site has no cell that few persons have."""

import copy
import pickle
import tomllib

import pytest

from bflnode.fl.data.splitting import all_records
from bflnode.fl.dp.row_matching import identifier_hashes, without_rows
from bflnode.fl.loaders.datasets import load
from bflnode.fl.loaders.options import LoadOptions
from bflnode.fl.tables.checks.mapped_cells import untraced_entries, without_counts
from bflnode.fl.tables.loading import TableOptions
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tables.shared_mapping import SiteMapping, shared_mapping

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
