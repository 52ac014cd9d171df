"""Several models of dense layers as one, whose weights are stacked: one matrix product serves all of them.

A small model takes microseconds to compute and ten times that to start its kernels, so a stack of twenty trains in a
fraction of the time of one after the other. What one learns depends on the others in last bits alone. Batches,
epochs and losses are in `stacked_training`. Importing this imports torch.
"""

from collections.abc import Sequence
from itertools import chain
from typing import Self

import torch
from torch import nn

from bflnode.fl.models.networks import Classifier, MlpRepresentation

from .prior import WithPrior

MASKED_LOG_PRIOR = -1e30
"""Replaces minus infinity in a label prior: the class stays impossible, and 0 times this is 0."""


class Stack:
    """Classifiers of one architecture, `linear` or `mlp`, each with its label prior or without.

    Attributes:
        parameters: one tensor (models, …) for each parameter of a classifier, in the order of its `parameters()`:
            weight and bias of each layer. They get gradients from `backward`.
    """

    def __init__(self, parameters: tuple[torch.Tensor, ...], log_priors: torch.Tensor | None) -> None:
        self.parameters = parameters
        self._log_priors = log_priors

    def __len__(self) -> int:
        """Number of models."""
        return len(self.parameters[0])

    @classmethod
    def of(cls, modules: Sequence[nn.Module]) -> Self:
        """A stack of copies of modules that have `dense_parameters`."""
        parameters = zip(*(dense_parameters(module) or () for module in modules), strict=True)
        with torch.no_grad():
            stacked = tuple(torch.stack(same) for same in parameters)
            if not any(isinstance(module, WithPrior) for module in modules):
                return cls(stacked, None)
            none = torch.zeros_like(stacked[-1][0])
            log_priors = [module.log_prior if isinstance(module, WithPrior) else none for module in modules]
            return cls(stacked, torch.stack(log_priors)[..., None].clamp_(min=MASKED_LOG_PRIOR))

    def first(self, models: int) -> Self:
        """The first models alone, in the same memory."""
        log_priors = None if self._log_priors is None else self._log_priors[:models]
        return type(self)(tuple(own[:models] for own in self.parameters), log_priors)

    @torch.no_grad()
    def copy_to(self, modules: Sequence[nn.Module]) -> list[bool]:
        """Give modules the weights that their models in the stack have; returns which of them had others."""
        old = [dense_parameters(module) or () for module in modules]
        new = list(zip(*(own.unbind() for own in self.parameters), strict=True))
        before = self.of(modules).parameters
        differences = [(ours != theirs).flatten(1).any(1) for ours, theirs in zip(self.parameters, before, strict=True)]
        is_changed: list[bool] = torch.stack(differences).any(0).tolist()
        torch._foreach_copy_([*chain.from_iterable(old)], [*chain.from_iterable(new)])
        return is_changed

    def logits(self, inputs: torch.Tensor) -> torch.Tensor:
        """Logits (models, batch, classes) of inputs (models, batch, numbers)."""
        return self._logits(self._codes(inputs)).mT

    def _codes(self, inputs: torch.Tensor) -> torch.Tensor:
        """What the decision layer is given (models, batch, code length)."""
        if len(self.parameters) == 2:
            return inputs
        weight, bias, *_ = self.parameters
        return torch.baddbmm(bias[:, None], inputs, weight.mT).relu_()

    def _logits(self, codes: torch.Tensor) -> torch.Tensor:
        """Logits (models, classes, batch): kernels take half as long where the samples of a class are neighbours."""
        *_, weight, bias = self.parameters
        logits = torch.baddbmm(bias[..., None], weight, codes.mT)
        return logits if self._log_priors is None else logits.add_(self._log_priors)

    def smoothed(self, gradients: torch.Tensor, smoothing: float) -> torch.Tensor:
        """Apply label smoothing towards each model's label prior to `loss_gradients` (…, models, classes, batch)."""
        assert self._log_priors is not None, "only models with a prior are smoothed"
        return gradients.lerp(gradients.sum(-2, keepdim=True) * self._log_priors.exp(), smoothing)

    def backward(self, inputs: torch.Tensor, gradients: torch.Tensor) -> torch.Tensor:
        """Set the parameters' gradients of each model's mean cross entropy, for one step.

        Args:
            inputs: (models, batch, numbers).
            gradients: (models, classes, batch), see `loss_gradients`.

        Returns:
            The mean cross entropy of each model, in nats.
        """
        codes = self._codes(inputs)
        log_probabilities = torch.log_softmax(self._logits(codes), 1)
        back = torch._log_softmax_backward_data(gradients, log_probabilities, 1, log_probabilities.dtype)
        *_, weight, bias = self.parameters
        weight.grad, bias.grad = torch.bmm(back, codes), back.sum(2)
        if codes is not inputs:
            back = torch.ops.aten.threshold_backward.default(torch.bmm(back.mT, weight), codes, 0)
            weight, bias, *_ = self.parameters
            weight.grad, bias.grad = torch.bmm(back.mT, inputs), back.sum(1)
        return log_probabilities.mul_(gradients).sum((1, 2))

    def add_proximal_term(self, anchors: Self, strength: float) -> torch.Tensor:
        """Add the gradients of `strength / 2` times each model's squared distance from its anchor.

        Args:
            anchors: models of the same shapes; those beyond the number of these don't count.
            strength: 0 or more.

        Returns:
            What was added to the objective (models,).
        """
        penalties = torch.zeros(len(self), device=self.parameters[0].device)
        for own, anchor in zip(self.parameters, anchors.parameters, strict=True):
            gap = own - anchor[: len(own)]
            assert own.grad is not None, "`backward` comes first"
            own.grad.add_(gap, alpha=strength)
            penalties += gap.square_().flatten(1).sum(1)
        return penalties * (strength / 2)


def loss_gradients(labels: torch.Tensor, is_sample: torch.Tensor, classes: int, smoothing: float) -> torch.Tensor:
    """The gradient of a batch's mean cross entropy with respect to the log probabilities.

    The loss is linear in them, so it is the sum of their products with this gradient.

    Args:
        labels: (…, batch).
        is_sample: (…, batch), False for padding.
        classes: how many there are.
        smoothing: the label smoothing towards all classes.

    Returns:
        (…, classes, batch), 0 or less.
    """
    shares = (is_sample / is_sample.sum(-1, keepdim=True)).neg_()[..., None, :]
    of_all = (shares * (smoothing / classes)).expand(*labels.shape[:-1], classes, -1)
    return of_all.clone(memory_format=torch.contiguous_format).scatter_add_(
        -2, labels[..., None, :], shares * (1 - smoothing)
    )


def dense_parameters(module: nn.Module) -> tuple[torch.Tensor, ...] | None:
    """Weight and bias of each layer of a classifier of dense layers, with a label prior or without; None of others."""
    inner = module._modules["classifier"] if type(module) is WithPrior else module
    if type(inner) is not Classifier:
        return None
    # A module's own dictionaries: attributes take ten times as long, as long as to train a small model for a step.
    representation, decision = inner._modules.values()
    match representation:
        case nn.Flatten():
            layers = [decision]
        case MlpRepresentation():
            layers = [representation._modules["hidden"], decision]
        case _:
            return None
    return tuple(own for layer in layers if layer for own in layer._parameters.values() if own is not None)
