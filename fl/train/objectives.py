"""The loss functions of the built-in training. Importing this imports torch."""

from collections.abc import Callable, Hashable
from dataclasses import dataclass
from typing import Any, cast

import torch
from torch import nn

Objective = Callable[[nn.Module, torch.Tensor, torch.Tensor], torch.Tensor]
"""What a step minimises: a scalar in nats from a module, inputs (batch, channels, height, width), labels (batch,)."""

UNIFORM_SMOOTHING = 0.5
"""The label smoothing for a site whose labels teach nothing; see `site_round.learning`. Without it, a site with one
class makes a shared model of digits predict that class for most others."""


def cross_entropy(module: nn.Module, inputs: torch.Tensor, labels: torch.Tensor) -> torch.Tensor:
    """The mean cross-entropy of a module's logits, or else its recipe's own loss."""
    own: Objective | None = getattr(module, "own_objective", None)
    if own is not None:
        return own(module, inputs, labels)
    return nn.functional.cross_entropy(module(inputs), labels)


def uniformly_smoothed(module: nn.Module, inputs: torch.Tensor, labels: torch.Tensor) -> torch.Tensor:
    """Cross-entropy with label smoothing towards all classes (Szegedy et al. 2016, section 7)."""
    return nn.functional.cross_entropy(module(inputs), labels, label_smoothing=UNIFORM_SMOOTHING)


@dataclass(frozen=True, slots=True)
class SmoothedCrossEntropy:
    """Cross-entropy with label smoothing (Szegedy et al. 2016, section 7) towards the label prior of a `WithPrior`."""

    smoothing: float

    def __call__(self, module: nn.Module, inputs: torch.Tensor, labels: torch.Tensor) -> torch.Tensor:
        """The objective's value."""
        prior = cast(torch.Tensor, module.log_prior).exp()
        log_probabilities: torch.Tensor = module(inputs).log_softmax(1).masked_fill(prior == 0, 0)
        label_loss = nn.functional.nll_loss(log_probabilities, labels)
        prior_loss = -(log_probabilities @ prior).mean()
        return (1 - self.smoothing) * label_loss + self.smoothing * prior_loss


@dataclass(frozen=True, slots=True, eq=False)
class ProximalObjective:
    """Cross-entropy plus a proximal term, as in FedProx: `strength / 2` times the squared L2 distance from `anchor`.

    Attributes:
        anchor: a module with parameters of the same names and shapes as the trained module's. It receives no gradient.
        strength: the weight of the proximal term, 0 or more.
    """

    anchor: nn.Module
    strength: float

    def __call__(self, module: nn.Module, inputs: torch.Tensor, labels: torch.Tensor) -> torch.Tensor:
        """The objective's value."""
        anchors, parameters = dict(self.anchor.named_parameters()), dict(module.named_parameters())
        distance: torch.Tensor = _SquaredDistance.apply([anchors[name] for name in parameters], *parameters.values())
        return cross_entropy(module, inputs, labels) + self.strength / 2 * distance


def objective_key(objective: Objective) -> Hashable | None:
    """Identify one of these objectives with its settings, apart from an anchor; None for any other function."""
    if type(objective) is ProximalObjective:
        return ProximalObjective, objective.strength
    is_known = objective in (cross_entropy, uniformly_smoothed) or type(objective) is SmoothedCrossEntropy
    return objective if is_known else None


class _SquaredDistance(torch.autograd.Function):
    """The squared L2 distance of parameters from their anchors, in a few kernels instead of several per tensor."""

    @staticmethod
    def forward(ctx: Any, anchors: list[torch.Tensor], *parameters: torch.Tensor) -> torch.Tensor:
        ctx.differences = torch._foreach_sub(parameters, anchors)
        return torch.stack(torch._foreach_norm(ctx.differences)).square().sum()

    @staticmethod
    def backward(ctx: Any, *gradients: torch.Tensor) -> tuple[torch.Tensor | None, ...]:
        return None, *torch._foreach_mul(ctx.differences, 2 * gradients[0])
