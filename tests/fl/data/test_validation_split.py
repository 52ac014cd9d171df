"""The size of a held-out validation set, and the rows that stay together."""

from dataclasses import replace

import numpy as np
import pytest

from bflnode.fl.data.samples import DatasetError, LabelledData, Shard
from bflnode.fl.data.splitting import all_records
from bflnode.fl.data.validation_split import keyed_validation_rows, validation_rows


def site(values, units=None):
    data = LabelledData(np.array(values, np.float32).reshape(-1, 1, 1, 1), np.zeros(len(values), np.int64), ("a", "b"))
    data = replace(data, units=None if units is None else units.astype(np.uint64))
    return Shard(*map(data.take, np.split(np.arange(len(data)), [len(data) * 4 // 5])))


@pytest.mark.parametrize(("rows", "held"), [(50, 10), (700, 100), (2_000, 200), (4_000, 300)])
def test_the_size_follows_the_data_up_to_the_limit(rows, held):
    assert validation_rows([site(range(rows))], 300, 1)[0].sum() == held


def test_too_few_samples_are_refused():
    with pytest.raises(DatasetError, match="only 9 of 49"):
        validation_rows([site(range(49))], 300, 1)


def test_copies_leave_both_sites_and_tiny_sites_keep_their_rows():
    tiny = [site(range(start, start + 5)) for start in range(500, 550, 5)]
    one, copy, *others = validation_rows([site(range(200)), site(range(199, -1, -1)), *tiny], 300, 1)
    assert one.tolist() == copy[::-1].tolist()
    assert not np.any(others)


def test_common_combinations_of_values_are_not_one_person():
    values = np.arange(1_000) % 20
    assert len(set(values[validation_rows([site(values)], 300, 1)[0]])) > 15


def keyed_values(values, units, key, limit=300):
    shard = site(values, units)
    [mask] = keyed_validation_rows([shard], limit, key)
    return sorted(all_records(shard).inputs[mask].ravel().tolist())


@pytest.mark.parametrize(("rows", "limit"), [(60, 300), (400, 300), (800, 300), (2000, 300), (2000, 50)])
@pytest.mark.parametrize("identifiers", ["none", "row numbers", "persons"])
def test_with_a_key_a_person_outside_the_set_does_not_change_it(rows, limit, identifiers):
    values = np.arange(rows)
    persons = np.sqrt(values * rows / 9).astype(np.int64) if identifiers == "persons" else values

    def chosen(is_kept):
        units = {"none": None, "row numbers": 1 + np.arange(is_kept.sum()), "persons": 2**40 + persons[is_kept]}
        return keyed_values(values[is_kept], units[identifiers], b"key", limit)

    whole = chosen(np.ones(rows, bool))
    assert 10 <= len(whole) <= limit
    for row in np.setdiff1d(values, whole)[:: rows // 8]:
        assert chosen(persons != persons[row]) == whole


@pytest.mark.parametrize(("rows", "held"), [(400, 80), (800, 100), (2000, 200), (4000, 300)])
def test_with_a_key_the_set_has_the_seeded_size_on_average(rows, held):
    sizes = [len(keyed_values(range(rows), 2**40 + np.arange(rows), bytes([key]))) for key in range(10)]
    assert np.mean(sizes) == pytest.approx(held, rel=0.08)
