"""The size of a held-out validation set, and the rows that stay together."""

import numpy as np
import pytest

from bflnode.fl.data.samples import DatasetError, LabelledData, Shard
from bflnode.fl.data.validation_split import validation_rows


def site(values):
    data = LabelledData(np.array(values, np.float32).reshape(-1, 1, 1, 1), np.zeros(len(values), np.int64), ("a", "b"))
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
