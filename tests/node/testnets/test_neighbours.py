"""Testnets of a dataset with and without one person: all other rows have the same node, side and encoding."""

import importlib
import re
from collections import Counter
from pathlib import Path

import numpy as np
import pytest
from PIL import Image

from bflnode.fl.aggregate.paa_prototypes import SampleLimits, parse_samples
from bflnode.fl.data import partition
from bflnode.fl.data.partition import Assignment
from bflnode.fl.data.samples import DatasetError, load_shard
from bflnode.fl.data.splitting import held_out
from bflnode.fl.engines import engine_for
from bflnode.fl.sums.engine import RoundStart
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.node.cli.admin.testnet_guests import host_warnings
from bflnode.node.config.home import HomeError, read_seed
from bflnode.node.diagnosis.data_faults import _privacy_faults
from bflnode.node.keys.sealing import open_sealed
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.testnets import folder
from bflnode.node.testnets.homes import make_testnet
from bflnode.storage.blob_store import BlobStore
from tests.node.privacy.test_neighbours import private_task, scaled_sums
from tests.seeded_keys import MODULES, SeededSecrets

pytestmark = pytest.mark.slow

SCHEMA = {
    "version": 2,
    "target": "died",
    "classes": {"no": ["no"], "yes": ["yes"]},
    "columns": {"age": {"centre": 60, "scale": 10}, "bmi": {"centre": 27, "scale": 5}},
}
TABLE = {"schema": SCHEMA, "architecture": "gam"}


@pytest.fixture
def make(tmp_path, monkeypatch):
    """Makes reachable testnets that all draw the same keys."""
    monkeypatch.chdir(tmp_path)

    def made(name, key="", **options):
        for module in MODULES:
            monkeypatch.setattr(
                importlib.import_module(f"bflnode.node.{module}"), "secrets", SeededSecrets(key + module)
            )
        options = {"validators": 3, "alpha": 0.0, "address": "127.0.0.1", "control": False, **options}
        return make_testnet(Path(name), folder.TestnetOptions(**options))

    return made


def visits(persons=150):
    """One to three rows per person. The last persons repeat the rows of the first."""
    rng = np.random.default_rng(0)
    rows = [
        (f"P{person}", f"{rng.normal(60, 10):.3f},{rng.normal(27, 5):.3f},{rng.choice(['no', 'yes'])}")
        for person in range(persons)
        for _ in range(1 + person % 3)
    ]
    return rows + [(f"Q{number}", values) for number, (_, values) in enumerate(rows[3:9])]


def table(name, rows):
    Path(name).write_text("patient_id,age,bmi,died\n" + "".join(f"{person},{values}\n" for person, values in rows))
    return str(Path(name).absolute())


def places(testnet):
    """The encoded rows with their node and side, as a private task reads them."""
    shards = {home.root.name: load_shard(DatasetStore(home).for_private_use("shard")) for home in testnet.homes}
    return Counter(
        (name, side, row.tobytes(), label)
        for name, shard in shards.items()
        for side, part in (("train", shard.train), ("test", held_out(shard)))
        for row, label in zip(part.inputs, part.labels.tolist(), strict=True)
    )


def changes(whole, smaller):
    """The numbers of rows that only the first testnet has at their place, and that only the second has."""
    return (places(whole) - places(smaller)).total(), (places(smaller) - places(whole)).total()


def published(testnet):
    home = testnet.homes[0]
    sealed = BlobStore(home.blobs).get(home.load_genesis().tasks[0].specification.validation_set)
    opened = open_sealed(sealed, read_seed(*home.seals.glob("*.key")))
    return parse_samples(opened, SampleLimits((1, 1, 2), 2)).inputs[:, 0, 0, 0].tolist()


def test_one_person_changes_the_sums_of_one_node_by_at_most_their_sensitivity(make):
    rows, options = visits(), {"agreed": TABLE, "unit": "patient_id"}
    whole = make("whole", data=table("whole.csv", rows), **options)
    shards = [load_shard(home.shard) for home in whole.homes]
    engine = engine_for(private_task("gam", "gam/1x1x2/2", schema=shards[0].schema, rounds=10))
    sums, steps = [scaled_sums(engine, RoundStart(1, {}, b""), shard) for shard in shards], []
    for person in ("P1", "P2"):
        kept = [row for row in rows if row[0] != person]
        smaller = make(person, data=table("smaller.csv", kept), **options)

        assert changes(whole, smaller) == (len(rows) - len(kept), 0)
        others = [scaled_sums(engine, RoundStart(1, {}, b""), load_shard(home.shard)) for home in smaller.homes]
        steps.append(sorted(np.linalg.norm(np.subtract(sums, others), axis=1)))
    assert np.max(steps, axis=0)[:2].tolist() == [0, 0]
    assert 0 < np.max(steps) <= 1
    assert min(changes(whole, make("again", key="other", data=table("whole.csv", rows), **options))) > len(rows) // 2


def test_a_row_moves_no_other_where_rows_are_the_unit(make):
    """The first row has an equal one, and alone makes the undeclared identifiers repeat."""
    rows = [(f"R{number}", values) for number, (_, values) in enumerate(visits())]
    first = (rows[5][0], rows[7][1])
    whole = make("whole", data=table("whole.csv", [first, *rows]), agreed=TABLE)

    assert changes(whole, make("smaller", data=table("smaller.csv", rows), agreed=TABLE)) == (1, 0)


def test_a_patients_images_move_no_others(make):
    rng = np.random.default_rng(0)
    for patient in range(40):
        for number in range(2):
            image = Image.fromarray(rng.integers(256, size=(8, 8), dtype=np.uint8))
            for name in ("whole", "smaller")[: 2 if patient else 1]:
                (place := Path(f"{name}-images", "ab"[patient % 2], f"patient{patient}")).mkdir(
                    parents=True, exist_ok=True
                )
                image.save(place / f"{number}.png")
    agreed = {"architecture": "linear/1x8x8/2", "epsilon": 2}

    whole, smaller = (make(name, data=f"{name}-images", agreed=agreed) for name in ("whole", "smaller"))

    assert changes(whole, smaller) == (2, 0)


def test_a_person_outside_the_validation_set_changes_neither_the_set_nor_its_order(make):
    rows, options = visits(), {"agreed": TABLE | {"pay": "shapley"}, "unit": "patient_id", "address": ""}
    whole = make("whole", data=table("whole.csv", rows), **options)
    ages = {round(60 + 10 * age, 3) for age in published(whole)}
    person = next(person for person, values in rows if float(values.partition(",")[0]) not in ages)
    kept = [row for row in rows if row[0] != person]

    smaller = make("smaller", data=table("smaller.csv", kept), **options)

    assert Counter(published(whole)) == Counter(published(smaller))
    in_file = [float(values.partition(",")[0]) for _, values in rows]
    order = [in_file.index(round(60 + 10 * age, 3)) for age in published(whole)]
    assert (np.diff(order) < 0).sum() > len(order) // 4  # the sides of a seeded split would each be in the file's order


def test_label_skew_is_dropped_with_a_warning_and_a_seeded_dataset_is_refused(make, caplog):
    testnet = make("lab", data=table("rows.csv", visits()), agreed=TABLE, unit="patient_id", alpha=0.1)

    assert "alpha 0.1 is not applied" in caplog.text
    assert folder.load_testnet(testnet.directory).options.alpha == 0
    np.savez("arrays.npz", x=np.zeros((200, 1, 2, 2), np.uint8), y=np.arange(200) % 2)
    with pytest.raises(HomeError, match="would not hold against guests"):
        make("arrays", dataset="npz", dataset_path="arrays.npz", agreed={"epsilon": 2})
    assert not Path("arrays/testnet.json").exists()


def test_a_node_may_draw_no_test_rows_but_not_no_training_rows(make, monkeypatch):
    data = table("rows.csv", visits())

    def draw(train):
        def assignments(shard, clients, key):
            rows, tests = np.arange(len(shard.train)), np.arange(len(shard.test))
            return Assignment(rows[train:], tests), Assignment(rows[:train], tests[:0])

        monkeypatch.setattr(partition, "by_key", assignments)
        return make(f"lab{train}", data=data, agreed=TABLE, validators=2)

    first, second = draw(30).samples["sites"].values()
    assert (sum(first), sum(second)) == (len(visits()) - 30, 30)
    with pytest.raises(DatasetError, match="one node drew no training samples: give a lower -v"):
        draw(0)


def test_the_host_gets_the_tasks_privacy_text_and_no_finding(make):
    testnet = make("lab", data=table("rows.csv", visits()), agreed=TABLE, unit="patient_id")
    warnings = " ".join(host_warnings(folder.load_testnet(testnet.directory)))
    assert "the task's privacy: epsilon 2 over all rounds" in warnings
    assert "the privacy unit is one person, identified by patient_id" in warnings
    assert ("seed" in warnings, _privacy_faults(DatasetStore(testnet.homes[1]))) == (False, [])


def test_a_corrected_copy_of_the_drafted_schema_serves_a_new_testnet_as_the_warning_says(make):
    options = {"data": table("rows.csv", visits()), "target": "died", "validators": 1}
    warnings = " ".join(host_warnings(make("first", **options)))
    assert "the privacy unit is one person, identified by patient_id" in warnings
    assert "guests read the schema in first/network.toml" in warnings
    drafted = Path("first/network.toml").read_text()
    Path("schema.toml").write_text(re.sub(r"centre = [\d.]+", "centre = 41.5", drafted))

    schema = Schema.from_bytes(load_shard(make("second", **options).homes[0].shard).schema)

    assert [column.centre for column in schema.columns] == [41.5, 41.5]
