"""The keyed train/test split, and units in shards."""

from collections import Counter
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

from bflnode.fl.data.samples import DatasetError, LabelledData, Shard, joined, load_shard, relabelled, save_shard
from bflnode.fl.data.splitting import all_records, is_split_by, split_by_key, unit_count
from bflnode.fl.loaders.datasets import load
from bflnode.fl.loaders.options import split_off_tests
from bflnode.node.ingest.source import read_shard

KEYS = [bytes([number]) for number in range(40)]


def table(rows: int, distinct: int = 10**6, visits: int = 0) -> LabelledData:
    values = np.arange(rows) % distinct
    units = (np.arange(rows) // visits).astype(np.uint64) if visits else None
    return LabelledData(values.astype(np.float32).reshape(-1, 1, 1, 1) / 1024, values % 2, ("a", "b"), units=units)


def trained(data: LabelledData, key: bytes) -> Counter[float]:
    return Counter(split_by_key(split_off_tests(data), key).train.inputs.ravel().tolist())


@pytest.mark.parametrize(("distinct", "visits"), [(300, 0), (4, 0), (300, 5)])
def test_removing_a_unit_and_reordering_the_file_moves_no_other(distinct: int, visits: int) -> None:
    data, size = table(300, distinct, visits), visits or 1
    fewer = data.take(np.arange(size, 300)[::-1])
    pairs = [(trained(data, key), trained(fewer, key)) for key in KEYS]

    assert {((whole - rest).total(), (rest - whole).total()) for whole, rest in pairs} == {(0, 0), (size, 0)}
    assert np.mean([whole.total() for whole, _ in pairs]) == pytest.approx(240, abs=8)


def test_equal_rows_are_split_independently() -> None:
    assert all(170 < count < 230 for count in trained(table(1000, distinct=4), b"key").values())


def test_both_splits_keep_a_unit_on_one_side() -> None:
    seeded = split_off_tests(table(300, visits=5))
    for shard in (seeded, split_by_key(seeded, b"key")):
        assert unit_count(shard.train) + unit_count(shard.test) == 60


def test_a_split_is_kept_for_its_key_only() -> None:
    shard = split_by_key(split_off_tests(table(100)), b"key")

    assert split_by_key(shard, b"key") is shard
    assert not is_split_by(shard.split, b"other")
    assert np.array_equal(split_by_key(split_by_key(shard, b"other"), b"key").train.inputs, shard.train.inputs)


def test_an_empty_test_side_takes_no_training_row_and_an_empty_training_side_is_refused() -> None:
    seeded, outcomes = split_off_tests(table(2, distinct=1)), set[object]()
    for key in range(100):
        try:
            shard = split_by_key(seeded, bytes([key]))
            outcomes.add((len(shard.train), len(all_records(shard)), is_split_by(shard.split, bytes([key]))))
        except DatasetError as error:
            outcomes.add(str(error))

    refusal = "the train/test split leaves none of the 2 records for training: add more data"
    assert outcomes == {(1, 2, True), (2, 2, True), refusal}


def test_only_the_split_of_a_users_own_file_is_explicit(tmp_path: Path) -> None:
    data, own, saved = table(20), tmp_path / "own.npz", tmp_path / "saved.npz"
    x, y = data.inputs, data.labels
    np.savez(own, x_train=x, y_train=y, x_test=x, y_test=y, class_names=data.class_names)
    save_shard(saved, Shard(data, data))

    for shard in (load("npz", own), read_shard(own)):
        assert split_by_key(shard, b"key") is shard
    for shard in (load("npz", saved), read_shard(saved), load_shard(saved)):
        assert not is_split_by(shard.split, b"key")


def test_units_and_the_split_survive_saving_relabelling_and_joining(tmp_path: Path) -> None:
    shard = split_by_key(replace(split_off_tests(table(100, visits=5)), unit="Fall-Nº"), b"key")
    path = tmp_path / "shard.npz"
    save_shard(path, shard)

    for same in (load_shard(path), load("npz", path), relabelled(shard, {0: 1, 1: 0}, ("b", "a"))):
        both = joined(same.train, same.test)
        assert (same.unit, same.split) == ("Fall-Nº", shard.split)
        np.testing.assert_array_equal(both.units, both.inputs.ravel() * 1024 // 5)
