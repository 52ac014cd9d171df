"""The training and evaluation modes of a user's own model during a round. Importing this imports torch."""

from collections.abc import Callable

import numpy as np
import torch
from torch import nn
from torch.nn.modules.batchnorm import _BatchNorm

from bflnode.fl.data.samples import LabelledData
from bflnode.fl.data.user_loaders import Batches
from bflnode.fl.models.batches import Tree, load_batches
from bflnode.fl.models.own_lightning import is_lightning
from bflnode.fl.models.own_network import OwnClassifier

from .batch_norm import calibration_order, estimate_statistics


def own_part(module: nn.Module) -> OwnClassifier | None:
    """The user's model in a module that may wrap it; None for a built-in network."""
    return next((part for part in module.modules() if isinstance(part, OwnClassifier)), None)


class OwnModes:
    """Sets the modes that the user's own loop would set. Create it before the module's mode is changed."""

    def __init__(self, module: nn.Module) -> None:
        self._module, own = module, own_part(module)
        self._evaluating: list[nn.Module] = []
        if own is not None and own.training and is_lightning(own.model) and "training_step" in own.hooks.names:
            self._evaluating = [layer for layer in own.model.modules() if not layer.training]

    def train(self) -> None:
        """Enter training mode. Like Lightning's `Trainer`, leave a Lightning model's layers in the mode they had."""
        self._module.train()
        for layer in self._evaluating:
            layer.training = False

    def recalibrate(
        self,
        forward: Callable[[Tree], object],
        data: LabelledData,
        batch_size: int,
        seed: int,
        drawn: Batches | None = None,
    ) -> None:
        """Estimate the BatchNorm statistics anew, and undo all else that `forward` changes, such as an EMA.

        `drawn` is an epoch of the user's loader, whose sampler may balance the classes or group samples by shape.
        """
        module = self._module
        if not (order := calibration_order(module, len(data), batch_size, seed, normalises_single_samples=True)):
            return
        if drawn:
            order = [drawn[place] for place in np.random.default_rng(seed).permutation(len(drawn))[: len(order)]]
        self.train()
        trained = {name: tensor.clone() for name, tensor in self._other_state().items()}
        estimate_statistics(module, forward, load_batches(data, order, next(module.parameters()).device), self.train)
        for name, tensor in self._other_state().items():
            if not torch.equal(tensor, trained[name]):
                tensor.copy_(trained[name])

    def _other_state(self) -> dict[str, torch.Tensor]:
        """The exchanged tensors that get no gradient, except the statistics of BatchNorm layers in training mode."""
        layers = [layer for layer in self._module.modules() if isinstance(layer, _BatchNorm) and layer.training]
        statistics = {id(buffer) for layer in layers for buffer in layer.buffers()}
        own = own_part(self._module)
        assert own is not None, "built-in networks have no such state"
        state = own.model.state_dict(keep_vars=True)
        exchanged = {name: state[name] for name in own.state_dict()}
        return {name: one for name, one in exchanged.items() if not one.requires_grad and id(one) not in statistics}
