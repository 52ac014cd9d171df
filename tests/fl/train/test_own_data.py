"""A plain `TensorDataset` is read by indexing, and gives the batches of a dataset that is read sample by sample."""

import numpy as np
import pytest
import torch
from torch.utils.data import DataLoader, Subset, TensorDataset

from bflnode.fl.models.batches import read_batch
from bflnode.fl.models.own_batches import BatchForm
from bflnode.fl.models.own_network import OwnModelError
from bflnode.fl.train.own_data import unlabelled_data

X = torch.randn(12, 2, 3, generator=torch.Generator().manual_seed(0))
Y = torch.arange(12) % 3
INDICES = np.array([3, 0, 3, 1])

COLUMNS = {
    "floats": (X, Y),
    "pixels": ((40 * X.abs()).byte(), Y.int()),
    "float64, transposed": (X.double().mT, X.half()),
    "booleans": (X > 0, Y > 0),
    "three items": (X.double(), X.byte(), Y),
    "one item": (X,),
}

WRAPPERS = {
    "whole": lambda dataset: dataset,
    "subsets": lambda dataset: Subset(Subset(dataset, torch.arange(11, 2, -1)), [5, -1, 0, 2]),
    "sampler": lambda dataset: DataLoader(dataset, 2, sampler=range(4, 12)),
}


class Unrecognised(TensorDataset):
    pass


@pytest.mark.parametrize("is_whole", [False, True])
@pytest.mark.parametrize("wrapper", WRAPPERS)
@pytest.mark.parametrize("kind", COLUMNS)
def test_indexed_batches_equal_collated_ones(kind, wrapper, is_whole):
    indexed, collated = (
        unlabelled_data(WRAPPERS[wrapper](dataset(*COLUMNS[kind])), BatchForm(is_whole=is_whole))
        for dataset in (TensorDataset, Unrecognised)
    )
    assert (bool(indexed.inputs.columns), collated.inputs.columns) == (True, None)
    torch.testing.assert_close(read_batch(indexed, INDICES), read_batch(collated, INDICES), rtol=0, atol=0)


def test_a_model_that_changes_its_batch_leaves_the_dataset_alone():
    data = unlabelled_data(TensorDataset(inputs := X.clone(), inputs), BatchForm())
    for tensor in (*read_batch(data, np.arange(12)), read_batch(data.inputs, slice(None))):
        tensor.zero_()
    assert torch.equal(inputs, X)


def test_a_missing_value_is_named_by_its_sample():
    inputs = X.clone()
    inputs[3, 0, 0] = torch.nan
    with pytest.raises(OwnModelError, match="the input of sample 3 has a NaN"):
        read_batch(unlabelled_data(TensorDataset(inputs, Y), BatchForm()), INDICES)
