"""One training's settings, inputs, errors and progress; `trainer` runs it. Importing this imports torch."""

from collections.abc import Callable, Generator, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from math import isfinite
from typing import Literal, TypeAlias, TypeVar

import torch
from torch import nn

from bflnode.fl.data.samples import LabelledData
from bflnode.fl.tensors.weights import Tensor

from .objectives import Objective, SmoothedCrossEntropy, cross_entropy
from .prior import WithPrior

Losses: TypeAlias = tuple[float, ...]
"""The mean of the objective in each epoch."""

ProgressCallback = Callable[[int, int, float], None]
"""Called after each epoch with its number from 1, the number of epochs, and its mean loss in nats."""

StepCallback = Callable[[int, int], None]
"""Called with the optimiser steps that a training has done, and its steps in all."""

_on_steps: ContextVar[StepCallback | None] = ContextVar("on_steps", default=None)


class TrainingError(ValueError):
    """Training or evaluation that can't be done as asked; the message says why and what to change."""


class DivergenceError(TrainingError):
    """Training has produced a NaN or an infinity."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TrainingConfig:
    """How a client trains in one learning round; the defaults are BFLN's (2024, table 1).

    Attributes:
        optimiser: made anew each round, as in the baselines' code: no momentum crosses an aggregation.
        learning_rate: more than 0.
        batch_size: samples a step; the last step of an epoch takes what is left.
        epochs: passes over the training data.
        seed: of the order of samples, 0 or more.
        device: "auto" takes a GPU if there is one.
        threads: of the CPU kernels; busy processes that share cores do best with one each.
        label_smoothing: the part of each label that `learning` spreads over the label prior; 0 to below 1.
        shifts_images: whether each step sees randomly shifted images; see `augmentation`.
    """

    optimiser: Literal["adam", "sgd"] = "adam"
    learning_rate: float = 0.001
    batch_size: int = 64
    epochs: int = 5
    seed: int = 0
    device: Literal["auto", "cpu", "cuda"] = "auto"
    threads: int = 1
    label_smoothing: float = 0.0
    shifts_images: bool = False

    def __post_init__(self) -> None:
        if not (isfinite(self.learning_rate) and self.learning_rate > 0.0):
            raise TrainingError(f"a learning rate of {self.learning_rate} is invalid: give more than 0, usually 0.001")
        for name in ("batch_size", "epochs", "threads"):
            if getattr(self, name) < 1:
                raise TrainingError(f"{name} is {getattr(self, name)}: give at least 1")
        if not 0 <= self.seed < 2**63:
            raise TrainingError(f"seed is {self.seed}: give 0 to 2**63 - 1")
        if not 0 <= self.label_smoothing < 1:
            raise TrainingError(f"label_smoothing is {self.label_smoothing}: give 0 or more, and less than 1")


@dataclass(frozen=True, slots=True, eq=False)
class Fit:
    """One training: a module that is trained in place, within `inference.repeatable_torch`.

    Attributes:
        module: logits of inputs, on the device it is to be trained on.
        data: to train on.
        config: optimiser, batch size, epochs and seed.
        objective: minimised over each batch.
        parameters: those that are trained; None for all.
        on_progress: called after each epoch; what it raises ends the training.
        otherwise: gives what is trained next if this changes no parameter.
        initial: the present values of parameters, for that test. Those that it lacks are copied before training.
    """

    module: nn.Module
    data: LabelledData
    config: TrainingConfig
    objective: Objective = cross_entropy
    parameters: tuple[nn.Parameter, ...] | None = None
    on_progress: ProgressCallback | None = None
    otherwise: "Callable[[], Fit] | None" = None
    initial: Mapping[torch.Tensor, Tensor] = field(default_factory=dict)

    def __post_init__(self) -> None:
        if isinstance(self.objective, SmoothedCrossEntropy) and not isinstance(self.module, WithPrior):
            raise TrainingError("label smoothing needs a model with a label prior: set label_smoothing to 0")

    @property
    def trained(self) -> tuple[nn.Parameter, ...]:
        """The parameters that are trained."""
        chosen = self.module.parameters() if self.parameters is None else self.parameters
        return tuple(parameter for parameter in chosen if parameter.requires_grad)

    @property
    def device(self) -> torch.device:
        """The device of the module."""
        return next(self.module.parameters()).device


Result = TypeVar("Result")

Work: TypeAlias = Generator[Fit, Losses, Result]
"""A computation that yields each training that it needs, and is sent the losses."""


class TrainingLog:
    """Collects the losses of one training, and reports its progress.

    Attributes:
        losses: the mean loss of each finished epoch.
    """

    def __init__(self, fit: Fit) -> None:
        self._fit = fit
        self._finished_steps = 0
        self.losses: list[float] = []

    def report_steps(self, steps: int, epoch_steps: int) -> None:
        """Report the steps since the last finished epoch. All remaining epochs are taken to have `epoch_steps`."""
        if (on_steps := _on_steps.get()) is not None:
            epochs_left = self._fit.config.epochs - len(self.losses)
            on_steps(self._finished_steps + steps, self._finished_steps + epochs_left * epoch_steps)

    def end_epoch(self, mean_loss: float, steps: int) -> None:
        """Record an epoch; raises `DivergenceError` if its loss is not finite."""
        config = self._fit.config
        epoch = len(self.losses) + 1
        if not isfinite(mean_loss):
            raise DivergenceError(diverged(f"in epoch {epoch} of {config.epochs} the loss is {mean_loss}", config))
        self.losses.append(mean_loss)
        self._finished_steps += steps
        if self._fit.on_progress is not None:
            self._fit.on_progress(epoch, config.epochs, mean_loss)


@contextmanager
def counting_steps(on_steps: StepCallback | None) -> Iterator[None]:
    """Report the steps of each enclosed training: after every one, or in a stack after every few."""
    token = _on_steps.set(on_steps)
    try:
        yield
    finally:
        _on_steps.reset(token)


def diverged(what: str, config: TrainingConfig) -> str:
    """Why a training ended, and what to do."""
    return f"training diverged: {what}; lower the learning rate ({config.learning_rate}) or check the data"
