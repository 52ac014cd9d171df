"""Torch's own rules for GPUs, checked without one: the `meta` device and fake tensors take CUDA's branches."""

import torch
from torch import nn

from bflnode.fl.models.batches import mixed_precision
from bflnode.fl.support.devices import Batching, batching


def test_a_pass_in_mixed_precision_uses_the_weights_of_the_last_optimiser_step():
    layer, inputs = nn.Linear(1, 1, bias=False), torch.ones(1, 1)
    nn.init.ones_(layer.weight)
    sgd, outputs = torch.optim.SGD(layer.parameters(), 0.25), []
    with batching(Batching(precision="bfloat16")), mixed_precision(torch.device("cpu")):
        for _ in range(3):
            sgd.zero_grad()
            outputs.append(layer(inputs))
            outputs[-1].backward()
            sgd.step()
    assert [(one.item(), one.dtype) for one in outputs] == [(value, torch.bfloat16) for value in (1, 0.75, 0.5)]
