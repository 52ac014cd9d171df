"""After local training, BatchNorm's running statistics fit the weights."""

import numpy as np
import pytest
import torch
from torch import nn

from bflnode.fl.data.samples import LabelledData
from bflnode.fl.train.fitting import TrainingConfig
from bflnode.fl.train.trainer import fit


def trained(samples, batch_size):
    torch.manual_seed(0)
    module = nn.Sequential(nn.Flatten(), nn.Linear(4, 3), nn.BatchNorm1d(3), nn.Linear(3, 2))
    inputs = np.random.default_rng(0).random((samples, 1, 2, 2), "f4")
    fit(
        module,
        LabelledData(inputs, np.arange(samples) % 2, ("a", "b")),
        TrainingConfig(epochs=1, batch_size=batch_size),
    )
    return module[2], module[:2](torch.from_numpy(inputs)).detach()


@pytest.mark.parametrize(("samples", "steps"), [(40, 1), (65, 1), (192, 3)])
def test_few_steps_leave_the_statistics_of_the_trained_weights(samples, steps):
    layer, activations = trained(samples, 64)
    assert torch.allclose(layer.running_mean, activations.mean(0), atol=1e-5)
    assert torch.allclose(layer.running_var, activations.var(0), rtol=0.03)
    assert (layer.momentum, layer.num_batches_tracked) == (0.1, steps)


@pytest.mark.parametrize(("samples", "batch_size"), [(1, 64), (8, 1)])
def test_single_samples_keep_the_statistics_that_they_were_trained_with(samples, batch_size):
    assert trained(samples, batch_size)[0].running_var.tolist() == [1, 1, 1]
