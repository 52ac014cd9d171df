import numpy as np
import pytest
from torch import nn
from torch.utils.data import DataLoader

from bflnode.fl.recipes.runner.adapter import exchanged
from bflnode.fl.recipes.runner.detection import may_hide_statistics, sample_count, statistic_names, watched_loaders


def listed(arrays):
    return exchanged({str(index): one for index, one in enumerate(arrays)})


def test_the_statistics_in_a_list_of_arrays_are_pytorchs_buffers():
    layers = nn.Linear(3, 3), nn.BatchNorm1d(3), nn.LayerNorm(3), nn.LayerNorm(3), nn.BatchNorm1d(3, affine=False)
    model = nn.Sequential(*layers)
    state = model.state_dict()
    found = [list(state)[int(index)] for index in statistic_names(listed(state.values()))]
    assert found == statistic_names(exchanged(state)) == [name for name, _ in model.named_buffers()]


@pytest.mark.parametrize(("values", "names"), [((1, 0, 0, 1), ["2", "3"]), ((1, 0, 2, 3), [])])
def test_statistics_without_a_counter_are_recognised_or_suspected(values, names):
    arrays = listed(np.full(3, float(value)) for value in values)
    assert (statistic_names(arrays), may_hide_statistics(arrays)) == (names, not names)


@pytest.mark.parametrize(
    ("loaders", "reported", "samples"),
    [
        ([{}], 4, 100),
        ([{}], 64, 64),
        ([{"drop_last": True}], 3, 96),
        ([{"sampler": range(10)}], 1, 10),
        ([{}, {"sampler": range(4)}], 4, 4),
        ([], 4, 4),
    ],
)
def test_a_reported_number_of_batches_becomes_the_number_of_samples(loaders, reported, samples):
    with watched_loaders() as sizes:
        for options in loaders:
            list(DataLoader(range(100), batch_size=32, **options))
    assert sample_count(reported, sizes) == samples


def test_a_whole_model_is_not_taken_for_statistics():
    assert statistic_names(listed([np.zeros(1), np.zeros(1), np.array(0)])) == []
