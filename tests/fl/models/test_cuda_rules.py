"""Torch's own rules for GPUs, checked without one: the `meta` device takes the branches of CUDA."""

import pytest
import torch
from torch import nn
from torch.utils._python_dispatch import TorchDispatchMode

from bflnode.fl.models.batches import mixed_precision
from bflnode.fl.models.inference import own_model_kernels, repeatable_torch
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


class Operations(TorchDispatchMode):
    def __init__(self):
        super().__init__()
        self.names = []

    def __torch_dispatch__(self, function, types, args=(), kwargs=None):
        self.names.append(str(function))
        return function(*args, **kwargs or {})


def upsampling_operations():
    inputs = torch.empty(2, 32, 64, 64, 64, device="meta", requires_grad=True)
    with Operations() as operations:
        nn.functional.interpolate(inputs, scale_factor=2, mode="trilinear").sum().backward()
    return operations.names


@pytest.mark.slow
def test_an_own_model_upsamples_with_the_kernels_of_plain_pytorch_off_the_cpu():
    plain = upsampling_operations()
    with own_model_kernels("meta"), repeatable_torch(1):
        assert upsampling_operations() == plain
    with repeatable_torch(1):
        assert len(upsampling_operations()) > 10 * len(plain)
