"""A program's own test set, and the column that identifies its people."""

import numpy as np
import pandas as pd
import pytest
import torch
from torch.utils.data import TensorDataset, random_split

from bflnode.fl.data.overlap import fingerprints, shared_records
from bflnode.fl.data.samples import DatasetError, load_shard, save_shard
from bflnode.fl.data.splitting import all_records, split_by_key
from bflnode.fl.data.stored_samples import SampleSplit
from bflnode.fl.loaders.memory import load_memory
from bflnode.fl.tables.loading import TableOptions
from bflnode.node.testnets.site_data import partition_dataset, random_split_note, read_sites, with_outcome

X = torch.randn(150, 6, generator=torch.Generator().manual_seed(0))
X[:, 0] = torch.arange(150)
Y = torch.arange(150) % 3
FRAME = pd.DataFrame(X.numpy()).add_prefix("x").assign(y=Y.numpy())
PATIENTS = [f"P{row // 5}" for row in range(150)]


def halves(make):
    return make(slice(100)), make(slice(100, None))


def numbers(part):
    """The row numbers of stored samples."""
    if part.trees is None:
        return sorted(part.inputs[:, 0, 0, 0].astype(int).tolist())
    return sorted(int((one["x"] if isinstance(one, dict) else one[0])[0]) for one in SampleSplit(part))


SPLITS = {
    "datasets": halves(lambda rows: TensorDataset(X[rows], Y[rows])),
    "arrays": halves(lambda rows: (X[rows].numpy(), Y[rows].tolist())),
    "numeric targets": halves(lambda rows: (X[rows], X[rows, 1])),
    "dicts": halves(lambda rows: {"x": X[rows], "labels": Y[rows]}),
    "lists": list(halves(lambda rows: list(zip(X[rows], Y[rows], strict=True)))),
    "frames": with_outcome(halves(lambda rows: FRAME[rows]), "y"),
    "by name": {"test": (X[100:],), "train": (X[:100],)},
}


@pytest.mark.parametrize("kind", SPLITS)
def test_each_sample_stays_on_its_side_also_for_a_private_task(kind, tmp_path, caplog):
    save_shard(tmp_path / "a", read_sites(dict.fromkeys("ab", SPLITS[kind]), TableOptions(), 0)["a"])
    shard = split_by_key(load_shard(tmp_path / "a"), b"key")

    assert (numbers(shard.train), numbers(shard.test)) == (list(range(100)), list(range(100, 150)))
    assert not caplog.text


def test_a_partition_keeps_both_sides():
    train, test = parts = random_split(TensorDataset(X, Y), [100, 50], torch.Generator().manual_seed(0))
    shards = [split_by_key(one, b"key") for one in partition_dataset(parts, 2, 0, 0).values()]

    assert sorted(row for one in shards for row in numbers(one.train)) == sorted(train.indices)
    assert sorted(row for one in shards for row in numbers(one.test)) == sorted(test.indices)


@pytest.mark.parametrize("data", [(X, X), tuple(zip(*zip(X, X, strict=True), strict=True)), (FRAME, FRAME)])
def test_inputs_and_targets_of_one_shape_are_not_taken_for_a_split(data):
    shard = load_memory(data)

    assert (len(shard.train), len(shard.test), shard.split) == (120, 30, b"")


def test_dicts_with_different_keys_are_inputs_and_targets():
    shard = load_memory(({"rows": X, "labels": Y}, {"masks": X, "labels": Y}))

    assert len(shard.train) + len(shard.test) == len(X)


def test_a_test_set_that_lacks_a_class_gets_the_training_set_s_numbers():
    train, test = TensorDataset(X[:99], Y[:99]), TensorDataset(X[100:102], torch.tensor([0, 1]))
    train.classes, test.classes = ["ant", "bee", "cat"], ["cat", "dog"]
    declared, named = load_memory((train, test)), load_memory(((X[:4], list("abab")), (X[4:7], list("bbb"))))

    assert (declared.test.class_names, declared.test.labels.tolist()) == (("ant", "bee", "cat", "dog"), [2, 3])
    assert (named.test.class_names, named.test.labels.tolist()) == (("a", "b"), [1, 1, 1])


def test_a_sample_without_a_target_moves_no_other_to_the_wrong_side():
    shard = load_memory(((X[:100], [None, *Y[1:100].tolist()]), (X[100:], Y[100:])))

    assert (numbers(shard.train), numbers(shard.test)) == (list(range(1, 100)), list(range(100, 150)))


def test_reused_records_are_found_in_an_own_test_set():
    own = fingerprints(load_memory(SPLITS["arrays"]), b"key")

    assert shared_records(own, fingerprints(load_memory((X[100:], Y[100:])), b"key")) == 50


def test_samples_and_people_on_both_sides_are_reported(caplog):
    load_memory(((X[:100], Y[:100]), (X[60:], Y[60:])))
    frame = FRAME.assign(patient=PATIENTS)
    load_memory(with_outcome((frame[:102], frame[102:]), "y"), unit="patient")

    assert [text.partition(" are in both")[0] for text in caplog.messages] == ["40 samples", "1 people"]


@pytest.mark.parametrize(
    "data",
    [
        with_outcome(FRAME.assign(patient=PATIENTS), "y"),
        with_outcome(FRAME.assign(patient=PATIENTS).set_index("patient"), "y"),
        {"x": X, "y": Y, "patient": torch.arange(150) // 5},
        [{"x": x, "y": y, "patient": patient} for x, y, patient in zip(X, Y, PATIENTS, strict=True)],
    ],
)
def test_a_person_is_on_one_side_and_the_identifier_is_no_input(data):
    shard = read_sites({"a": data, "b": data}, TableOptions(unit="patient"), 0)["a"]

    for one in (shard, split_by_key(shard, b"key")):
        assert {row // 5 for row in numbers(one.train)}.isdisjoint(row // 5 for row in numbers(one.test))
    assert (shard.unit, len(np.unique(all_records(shard).units))) == ("patient", 30)
    assert shard.input_shape == (1, 1, 6) or SampleSplit(shard.train)[0].keys() == {"x", "y"}


def test_only_the_sites_with_a_random_split_are_named():
    sources = {"own": SPLITS["datasets"], "drawn": (X, Y)}
    note = random_split_note(read_sites(sources, TableOptions(), 0), sources)

    assert note.startswith("At drawn, the test samples are drawn at random")
    assert note.endswith("give (train, test), or name the person's column in `unit`.")


@pytest.mark.parametrize(
    ("data", "unit", "message"),
    [
        (("train.npz", "test.npz"), "", "train/ and test/"),
        ({"train": (X, Y), "val": (X, Y), "test": (X, Y)}, "", "the splits are train, val, test"),
        ((X[:100], X[100:]), "", '{"train": ..., "test": ...}'),
        (((X, Y), (X, X, Y)), "", "a tuple of 2, but a test sample is a tuple of 3"),
        (((X, Y), (X[:, :3], Y)), "", r"test sample is of shape \(3,\)"),
        (((X, Y), (X.byte(), Y)), "", "test sample is uint8"),
        (((X, Y), (X, ["a"] * 150)), "", "labelled by name"),
        (with_outcome((FRAME, FRAME.iloc[:, ::-1]), "y"), "", "test sample is a row of x5"),
        ({"train": FRAME, "test": FRAME}, "", 'outcome="COLUMN"'),
        (TensorDataset(X, Y), "patient", "has no 'patient'"),
        ("digits", "patient", "site a has no 'patient'"),
        ({"x": X, "y": Y, "patient": [None, *PATIENTS[1:]]}, "patient", "missing for 1 samples"),
        ({"x": X, "y": Y, "patient": PATIENTS[1:]}, "patient", "149 values for 150 samples"),
    ],
)
def test_an_unusable_split_or_unit_is_refused_with_a_remedy(data, unit, message):
    with pytest.raises(DatasetError, match=message):
        read_sites({"a": data, "b": data}, TableOptions(unit=unit), 0)
