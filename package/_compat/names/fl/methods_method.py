"""Retired names of `bflnode.fl.methods.method`."""

import torch
from torch import nn


def frozen(module: nn.Module) -> dict[str, torch.Tensor]:
    """Copies of a module's parameters, by name, that no gradient goes into."""
    return {name: parameter.detach().clone() for name, parameter in module.named_parameters()}
