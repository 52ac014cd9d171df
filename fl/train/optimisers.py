"""Adam and gradient descent, bit for bit those of `torch.optim`, Adam its fused one; a test compares the bits.

A first step there imports torch's compiler: 1.4 s of a processor, as long as torch itself takes, and 150 MiB (2.14.1).
Five epochs of the digits take 1.6 s with it in a new process, 0.1 s with this. What that imports:

    python -X importtime -c "import torch; p = torch.ones(1); p.grad = p + 1; torch.optim.Adam([p]).step()"

Importing this imports torch.
"""

from collections.abc import Sequence
from itertools import compress
from typing import Protocol, assert_never

import torch

from .fitting import TrainingConfig

FIRST_DECAY = 0.9
"""Adam's beta 1, as recommended by Kingma and Ba (2015), algorithm 1."""

SECOND_DECAY = 0.999
"""Adam's beta 2, likewise."""

EPSILON = 1e-8
"""Adam's, likewise."""


class Optimiser(Protocol):
    """Moves parameters against their gradients."""

    def zero_grad(self) -> None:
        """Drop all gradients."""

    def step(self) -> None:
        """Move every parameter that has a gradient."""

    def keep(self, parameters: Sequence[torch.Tensor]) -> None:
        """Continue with the first models of a stack: `parameters` are the leading rows of the present ones."""


class _Optimiser:
    def __init__(self, parameters: Sequence[torch.Tensor], learning_rate: float) -> None:
        self._parameters = tuple(parameters)
        self._learning_rate = learning_rate

    def zero_grad(self) -> None:
        """Drop all gradients."""
        for parameter in self._parameters:
            parameter.grad = None

    def keep(self, parameters: Sequence[torch.Tensor]) -> None:
        """Continue with the first models of a stack: `parameters` are the leading rows of the present ones."""
        self._parameters = tuple(parameters)


class Adam(_Optimiser):
    """Adam (Kingma and Ba 2015, algorithm 1); a parameter without a gradient keeps its moments and count of steps."""

    def __init__(self, parameters: Sequence[torch.Tensor], learning_rate: float) -> None:
        super().__init__(parameters, learning_rate)
        self._steps = torch.zeros(len(self._parameters), device=next((own.device for own in self._parameters), None))
        self._first = [torch.zeros_like(parameter) for parameter in self._parameters]
        self._second = [torch.zeros_like(parameter) for parameter in self._parameters]

    def keep(self, parameters: Sequence[torch.Tensor]) -> None:
        """Continue with the first models of a stack: `parameters` are the leading rows of the present ones."""
        super().keep(parameters)
        for moments in (self._first, self._second):
            moments[:] = [own[: len(kept)] for own, kept in zip(moments, parameters, strict=True)]

    @torch.no_grad()
    def step(self) -> None:
        """Move every parameter that has a gradient."""
        parameters, gradients = _moved(self._parameters)
        if not parameters:
            return
        first, second, steps = self._first, self._second, list(self._steps.unbind())
        if len(parameters) < len(steps):
            is_moved = [parameter.grad is not None for parameter in self._parameters]
            first, second, steps = (list(compress(own, is_moved)) for own in (first, second, steps))
            torch._foreach_add_(steps, 1)
        else:
            self._steps += 1
        torch._fused_adam_(
            _in_memory_order(parameters, parameters),
            _in_memory_order(gradients, parameters),
            _in_memory_order(first, parameters),
            _in_memory_order(second, parameters),
            [],
            steps,
            lr=self._learning_rate,
            beta1=FIRST_DECAY,
            beta2=SECOND_DECAY,
            weight_decay=0.0,
            eps=EPSILON,
            amsgrad=False,
            maximize=False,
        )


class GradientDescent(_Optimiser):
    """Stochastic gradient descent without momentum."""

    @torch.no_grad()
    def step(self) -> None:
        """Move every parameter that has a gradient."""
        parameters, gradients = _moved(self._parameters)
        if parameters:
            torch._foreach_add_(parameters, gradients, alpha=-self._learning_rate)


def new_optimiser(parameters: Sequence[torch.Tensor], config: TrainingConfig) -> Optimiser:
    """Make the optimiser that the settings name."""
    match config.optimiser:
        case "adam":
            return Adam(parameters, config.learning_rate)
        case "sgd":
            return GradientDescent(parameters, config.learning_rate)
        case unknown:
            assert_never(unknown)


def _in_memory_order(tensors: list[torch.Tensor], parameters: Sequence[torch.Tensor]) -> list[torch.Tensor]:
    """Views with the axes in the order in which each parameter is stored: fused Adam copies what is not contiguous."""
    return [
        tensor if own.is_contiguous() else tensor.permute(sorted(range(own.dim()), key=own.stride, reverse=True))
        for tensor, own in zip(tensors, parameters, strict=True)
    ]


def _moved(parameters: Sequence[torch.Tensor]) -> tuple[list[torch.Tensor], list[torch.Tensor]]:
    """The parameters that have a gradient, and their gradients."""
    pairs = [(parameter, parameter.grad) for parameter in parameters if parameter.grad is not None]
    return [parameter for parameter, _ in pairs], [one.to_dense() if one.is_sparse else one for _, one in pairs]
