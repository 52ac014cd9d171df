"""A user's own optimiser and learning-rate schedule. Importing this imports torch.

The optimiser is made anew in each round, like a built-in one, so no momentum crosses an aggregation. The schedule spans
the whole task: each round advances a new scheduler to the round's start. A site that restarts or misses rounds
therefore has the same learning rate as the others.
"""

import warnings
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import product
from typing import Any

import torch
from torch import nn
from torch.optim import lr_scheduler

from .own_batches import Parameters
from .own_head import OwnModelError

MODEL_NAMES = ("model", "net", "module", "network")
"""A first parameter with one of these names gets the module instead of its parameters."""


@dataclass(frozen=True, slots=True)
class TaskProgress:
    """The current round from 1, and the task's rounds, epochs per round and settings."""

    round: int = 1
    rounds: int = 1
    epochs: int = 1
    settings: Mapping[str, object] = field(default_factory=dict)


class OptimiserConfig:
    """The `config` argument of a recipe's `optimiser`. `round_steps` includes any epochs that a small site adds."""

    def __init__(self, progress: TaskProgress, learning_rate: float, round_steps: int) -> None:
        self.learning_rate, self.settings = learning_rate, dict(progress.settings)
        self.round = max(1, progress.round)
        self.rounds = max(self.round, progress.rounds)
        self.epochs, self.round_steps = progress.epochs, round_steps
        self.total_epochs = self.rounds * self.epochs
        self.counts_steps = False

    @property
    def total_steps(self) -> int:
        """This site's optimiser steps in the whole task. A schedule that is built from it advances with each step."""
        self.counts_steps = True
        return self.rounds * self.round_steps


@dataclass(frozen=True, slots=True)
class LightningRules:
    """The parts of a `LightningModule` and its data that decide when Lightning's `Trainer` steps a scheduler.

    Attributes:
        epoch_steps: the batches of an epoch, within which a `frequency` counts steps.
        step: runs the module's own `lr_scheduler_step` on a scheduler, after so many batches of the task.
        hooks: the module's hooks that do not run, and may step a scheduler under manual optimisation.
    """

    epoch_steps: int
    step: Callable[[Any, int], None] | None
    hooks: tuple[str, ...]


@dataclass(slots=True)
class _Schedule:
    scheduler: Any
    is_per_step: bool
    frequency: int
    position: int = 0


class OwnOptimiser:
    """The optimisers and schedules of one round, with the interface of the built-in optimisers.

    Attributes:
        optimisers: the user's.
        schedulers: the user's.
        schedules: those of them that this class advances.
        lightning: the rules that they follow, if they are a `LightningModule`'s.
        fallback: the built-in optimiser, if the user has none.
        steps: taken since the task began.
        notes: the parts that do not run.
        is_manual: whether the user's step calls the optimisers itself.
        needs_closure: whether the optimiser evaluates the loss itself, as L-BFGS does.
    """

    def __init__(self, model: nn.Module, trained: Sequence[torch.Tensor], config: OptimiserConfig) -> None:
        self.config, self.is_manual = config, False
        self.needs_closure = False
        self.steps = (config.round - 1) * config.round_steps
        self.optimisers: list[Any] = []
        self.schedulers: list[Any] = []
        self.schedules: list[_Schedule] = []
        self.lightning: LightningRules | None = None
        self._advanced_steps = 0
        self._guessed: list[str] = []
        self.notes: list[str] = []
        self.fallback: Any = None
        self._parameters, chosen = list(model.parameters()), set(map(id, trained))
        self._fixed = [one for one in self._parameters if one.requires_grad and id(one) not in chosen]

    @property
    def epoch(self) -> int:
        """The task's completed epochs. Where a site adds epochs to a round, several of them count as one."""
        return self.epoch_after(self.steps)

    @property
    def has_manual_schedulers(self) -> bool:
        """Whether the user's step advances the schedulers."""
        return self.is_manual and self.lightning is not None

    def epoch_after(self, steps: int) -> int:
        """`epoch` after so many steps of the task."""
        return steps * self.config.epochs // self.config.round_steps

    def adopt(self, result: object) -> None:
        """Take the result of `optimiser` or `configure_optimizers`; raises `OwnModelError`."""
        self._collect(result)
        if not self.optimisers:
            raise OwnModelError("no optimiser was returned: return a torch.optim.Optimizer, or it and a scheduler")
        known = set(map(id, self._parameters))
        for optimiser in self.optimisers:
            if not Parameters.of(type(optimiser).step).accept(1):
                if self.is_manual or len(self.optimisers) > 1:
                    raise OwnModelError(
                        f"{type(optimiser).__name__} needs a closure: make it the only optimiser, without manual "
                        "optimisation, or define train"
                    )
                self.needs_closure = True
                for parameter in self._parameters:  # L-BFGS flattens with `view`, which fails for channels-last
                    if parameter.ndim == 4:
                        parameter.data = parameter.data.contiguous()
            if any(id(one) not in known for group in optimiser.param_groups for one in group["params"]):
                raise OwnModelError(
                    "the optimiser has parameters outside the model: build it from its first argument, and make any "
                    "trained part of the loss a part of the model"
                )
        if self._guessed and len(self.schedules) > 1:
            self.notes.append(
                f"{self._guessed[0]} advances with each batch, because config.total_steps was read: to choose, return "
                'each scheduler as {"scheduler": scheduler, "interval": "epoch"} or with "step"'
            )
        self._reset_unscheduled_rates()
        if self.lightning is not None:
            self.schedules.sort(key=lambda schedule: not schedule.is_per_step)
        if not self.has_manual_schedulers:
            self.advance_schedules(self.steps)

    def advance_schedules(self, steps: int) -> None:
        """Bring the schedules to so many steps of the task. They take turns, because one may scale another's rate."""
        first = self._advanced_steps + 1
        self._advanced_steps = steps
        with warnings.catch_warnings(action="ignore"):  # torch expects an optimiser step before each
            for done, schedule in product(range(first, steps + 1), self.schedules) if self.schedules else ():
                self._advance(schedule, done)

    def base_rates(self) -> list[float]:
        """The learning rate of each parameter group before any schedule."""
        return [group.get("initial_lr", group.get("lr")) for one in self.optimisers for group in one.param_groups]

    def release(self) -> None:
        """Free the optimisers' state, which is up to twice as large as the model."""
        for optimiser in self.optimisers:
            optimiser.state.clear()
        self.fallback = None

    def zero_grad(self) -> None:
        """Drop all gradients."""
        for parameter in () if self.is_manual else self._parameters:
            parameter.grad = None

    def step(self) -> None:
        """Move the trained parameters, and advance the schedules."""
        self._drop_fixed_gradients()
        for optimiser in () if self.is_manual else self.optimisers or [self.fallback]:
            optimiser.step()
        self._count_step()

    def step_with(self, backward: Callable[[], torch.Tensor]) -> torch.Tensor:
        """`step` with a closure that computes the loss and its gradients. Returns the loss before the step."""
        losses = []

        def closure() -> torch.Tensor:
            losses.append(backward())
            self._drop_fixed_gradients()
            return losses[-1]

        self.optimisers[0].step(closure)
        self._count_step()
        return losses[0]

    def _drop_fixed_gradients(self) -> None:
        for parameter in self._fixed:
            parameter.grad = None

    def _count_step(self) -> None:
        self.steps += 1
        if self.steps < self.config.round * self.config.round_steps:
            self.advance_schedules(self.steps)

    def _collect(self, result: Any) -> None:
        if isinstance(result, torch.optim.Optimizer):
            self.optimisers.append(result)
        elif isinstance(result, tuple | list):
            for part in result:
                self._collect(part)
        elif isinstance(result, Mapping):
            self._collect([result.get(key) for key in ("optimizer", "optimiser", "lr_scheduler")])
            if "scheduler" in result:
                self._add_schedule(result["scheduler"], result.get("interval"), result.get("frequency", 1))
        elif result is not None:
            self._add_schedule(result, None, 1)

    def _add_schedule(self, scheduler: Any, interval: str | None, frequency: int) -> None:
        name = type(scheduler).__name__
        if not callable(getattr(scheduler, "step", None)):
            raise OwnModelError(f"a {name} is no optimiser or scheduler: return those of torch.optim")
        if interval not in (None, "step", "epoch"):
            raise OwnModelError(f'the scheduler\'s interval is {interval!r}: give "step" or "epoch"')
        self.schedulers.append(scheduler)
        if self.has_manual_schedulers:
            self._add_manual_schedule(scheduler, interval)
        elif self._can_step(scheduler):
            is_per_step = interval == "step" if interval else self._is_per_step(scheduler)
            self.schedules.append(_Schedule(scheduler, is_per_step, frequency))
            if _is_timm(scheduler) and hasattr(scheduler, "lr_scheduler"):
                self.notes.append(f"{name} only warms up, because it gets no metric: use a fixed schedule")
        else:
            self.notes.append(f"{name} does not run, because its step needs an argument: use a fixed schedule")

    def _add_manual_schedule(self, scheduler: Any, interval: str | None) -> None:
        """The user steps it, possibly in a hook that does not run. A schedule then takes that hook's place."""
        name, hooks = type(scheduler).__name__, self.lightning.hooks if self.lightning else ()
        if needs_metric(scheduler):
            self.notes.append(f"{name} runs only if training_step steps it, and restarts in each round")
        elif hooks and self._can_step(scheduler):
            self.schedules.append(_Schedule(scheduler, interval == "step", 1))
            self.notes.append(
                f"until training_step steps {name}, it advances with each {interval or 'epoch'}, in place of "
                f"{', '.join(hooks)}"
            )

    def _can_step(self, scheduler: Any) -> bool:
        if Parameters.of(scheduler.step).accept(0):
            return True
        if needs_metric(scheduler):
            return False
        return _is_timm(scheduler) or bool(self.lightning and self.lightning.step)

    def _is_per_step(self, scheduler: Any) -> bool:
        """The interval of a scheduler for which the user gives none."""
        if self.lightning is not None:
            if _counts_steps(scheduler):
                self.notes.append(
                    f"{type(scheduler).__name__} advances once per epoch, as in Lightning: for each batch, return "
                    '{"scheduler": scheduler, "interval": "step"} in its place'
                )
            return False
        if _counts_steps(scheduler):
            return True
        if self.config.counts_steps:
            self._guessed.append(type(scheduler).__name__)
        return self.config.counts_steps

    def _reset_unscheduled_rates(self) -> None:
        """A scheduler that does not run may have set its warm-up rate when it was built."""
        if self.schedulers and not self.schedules and not self.has_manual_schedulers:
            for group in (group for one in self.optimisers for group in one.param_groups if "initial_lr" in group):
                group["lr"] = group["initial_lr"]

    def _advance(self, schedule: _Schedule, steps: int) -> None:
        scheduler, wanted = schedule.scheduler, self._position(schedule, steps)
        if wanted >= getattr(scheduler, "total_steps", wanted + 1):
            raise OwnModelError(
                "the schedule ends before the task: give it config.total_steps, or in Lightning "
                "self.trainer.estimated_stepping_batches"
            )
        while schedule.position < wanted:
            schedule.position += 1
            if self.lightning and self.lightning.step:
                self.lightning.step(scheduler, steps)
            elif _is_timm(scheduler):
                (scheduler.step if scheduler.t_in_epochs else scheduler.step_update)(schedule.position)
            else:
                scheduler.step()

    def _position(self, schedule: _Schedule, steps: int) -> int:
        """The scheduler's steps after so many of the optimiser."""
        if not schedule.is_per_step:
            return self.epoch_after(steps) // schedule.frequency
        if self.lightning is None:
            return steps // schedule.frequency
        epochs, batches = divmod(steps, self.lightning.epoch_steps)
        return epochs * (self.lightning.epoch_steps // schedule.frequency) + batches // schedule.frequency


def needs_metric(scheduler: object) -> bool:
    """Whether the scheduler follows a metric, whose values in earlier rounds are unknown."""
    return isinstance(scheduler, lr_scheduler.ReduceLROnPlateau)


def call_optimiser(
    function: Callable[..., object], model: nn.Module, trained: Sequence[torch.Tensor], config: OptimiserConfig
) -> object:
    """Call a recipe's `optimiser`. A class, or a required parameter `lr`, gets the task's learning rate."""
    parameters = Parameters.of(function)
    first = model if parameters.names and parameters.names[0] in MODEL_NAMES else list(trained)
    is_class = isinstance(getattr(function, "func", function), type)
    for name in {"lr", "learning_rate"}.intersection(parameters.names[: None if is_class else parameters.required]):
        if name not in getattr(function, "keywords", ()):
            return function(first, **{name: config.learning_rate})
    return function(first, config) if parameters.required > 1 or "config" in parameters.names[1:2] else function(first)


def _counts_steps(scheduler: Any) -> bool:
    """Whether the scheduler is one of those that are documented to follow each batch."""
    functions = (getattr(one, "func", one) for one in getattr(scheduler, "lr_lambdas", ()))
    is_hugging_face = any(one.__module__.startswith("transformers.") for one in functions)
    is_cyclic = isinstance(scheduler, lr_scheduler.OneCycleLR | lr_scheduler.CyclicLR)
    return is_hugging_face or is_cyclic or (_is_timm(scheduler) and not scheduler.t_in_epochs)


def _is_timm(scheduler: object) -> bool:
    """The schedulers of timm, and copies of them, are given the number of the epoch or of the step."""
    return hasattr(scheduler, "step_update") and hasattr(scheduler, "t_in_epochs")
