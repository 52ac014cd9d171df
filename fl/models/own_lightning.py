"""Runs `training_step` and `configure_optimizers` without Lightning's `Trainer`. This imports torch, not Lightning."""

import copy
import warnings
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial, wraps
from numbers import Real
from types import SimpleNamespace
from typing import Any

import torch
from torch import nn

from .batches import Tree, cloned
from .own_batches import Parameters
from .own_head import OwnModelError
from .own_optimiser import LightningRules, OwnOptimiser, needs_metric

_PACKAGES = ("lightning", "pytorch_lightning")

_IRREGULAR_STEPS = (
    "training_step steps its schedulers or optimisers differently from epoch to epoch, so later rounds resume the "
    "schedule and global_step only approximately: use one scheduler such as SequentialLR, or define train"
)


def is_lightning(model: nn.Module) -> bool:
    """Whether the model is a `LightningModule`. Other modules may have its two methods too."""
    return any(map(_is_lightnings, type(model).__mro__))


def own_methods(model: nn.Module) -> set[str]:
    """The public methods that the user's classes define."""
    classes = (one for one in type(model).__mro__ if not _is_lightnings(one) and one not in nn.Module.__mro__)
    return {name for one in classes for name, value in vars(one).items() if callable(value) and name[0] != "_"}


def lightning_hooks(model: nn.Module) -> set[str]:
    """The user's methods that a `Trainer` would call, without `lr_scheduler_step`, which runs with the schedulers."""
    known = {name for one in type(model).__mro__ if _is_lightnings(one) for name in vars(one)} - set(dir(nn.Module))
    known |= {"training_step", "configure_optimizers", "validation_step", "test_step"}
    known.discard("lr_scheduler_step")
    return {name for name in own_methods(model) if name in known or name.endswith("_epoch_end")}


@dataclass(frozen=True, slots=True)
class _Call:
    """A step of an optimiser or a scheduler under manual optimisation. `repeat` has its effect on later batches."""

    owner: object
    repeat: Callable[[], object]


class TrainerStandIn:
    """A module's `self.trainer`, which also keeps the values of `self.log`.

    Attributes:
        irregularity: a warning for the site's owner, or empty.
    """

    logger, loggers, max_steps = None, (), -1
    global_rank = local_rank = 0
    world_size = num_devices = accumulate_grad_batches = 1
    is_global_zero, sanity_checking = True, False

    def __init__(self, optimiser: OwnOptimiser, epoch_steps: int) -> None:
        self.optimiser, self.num_training_batches = optimiser, epoch_steps
        self.optimizers, self.max_epochs = optimiser.optimisers, optimiser.config.total_epochs
        self.irregularity = ""
        self._logged: dict[str, list[torch.Tensor]] = {}
        self._replayed: tuple[int, int] | None = None  # the batch and the epoch, while not the optimiser's
        self._manual_steps, self._is_step_read = 0, False
        self._usual_calls: dict[tuple[int, int | None], list[_Call]] = {}

    def __getattr__(self, name: str) -> Any:
        raise AttributeError(f"bflnode runs no Lightning Trainer, so there is no trainer.{name}: remove its use")

    @property
    def estimated_stepping_batches(self) -> int:
        """This site's steps in the whole task."""
        return self.optimiser.config.total_steps

    @property
    def current_epoch(self) -> int:
        """Counted over all rounds."""
        return self._replayed[1] if self._replayed else self.optimiser.epoch

    @property
    def global_step(self) -> int:
        """The steps of all optimisers, counted over all rounds."""
        self._is_step_read = True
        return self._manual_steps if self.optimiser.has_manual_schedulers else self._batch

    @property
    def is_last_batch(self) -> bool:
        """Whether `current_epoch` rises after this batch."""
        return self.optimiser.epoch_after(self._batch + 1) > self.current_epoch

    @property
    def _batch(self) -> int:
        return self._replayed[0] if self._replayed else self.optimiser.steps

    def logged_means(self) -> dict[str, float]:
        """The mean of each logged number in the last epoch. One name may have values on several devices."""
        return {name: torch.stack([one.cpu() for one in values]).mean().item() for name, values in self._logged.items()}

    def configure_optimizers(self, model: Any) -> object:
        """The result of the model's method. The schedulers of a `LightningModule` then follow Lightning's rules."""
        if is_lightning(model):
            has_step = "lr_scheduler_step" in own_methods(model) and not self.optimiser.is_manual
            step = partial(self._lr_scheduler_step, model) if has_step else None
            hooks = sorted(name for name in lightning_hooks(model) if "_epoch_" in name or "train_batch_" in name)
            self.optimiser.lightning = LightningRules(self.num_training_batches, step, tuple(hooks))
        with self._attached(model, {}):
            return model.configure_optimizers()

    def training_step(self, model: Any, batch: Tree) -> object:
        """The method's result. With manual optimisation, the sum of the losses that it has already minimised."""
        trains = model.training and torch.is_grad_enabled()
        records_calls = trains and self.optimiser.has_manual_schedulers
        if records_calls and self.optimiser.steps and not self._usual_calls:
            self._replay_earlier_rounds(model, batch)
        if model.training and not self._batch % self.num_training_batches:
            self._logged.clear()
        if not self.optimiser.is_manual:
            return self._run_step(model, batch, {})
        losses, calls = self._run_manual_step(model, batch, trains=trains, schedules=trains)
        if not losses:
            raise OwnModelError("training_step optimises manually, but has no loss: call self.manual_backward(loss)")
        if records_calls:
            self._compare_with_usual(calls)
        return torch.stack([loss.to(losses[0].device) for loss in losses]).sum().requires_grad_()

    def _run_step(self, model: Any, batch: Tree, methods: dict[str, Any]) -> object:
        with self._attached(model, methods):
            if Parameters.of(model.training_step).accept(2):
                return model.training_step(batch, self._batch % self.num_training_batches)
            return model.training_step(batch)

    def _lr_scheduler_step(self, model: Any, scheduler: object, steps: int) -> None:
        """Lightning calls this hook before it counts the epoch as completed."""
        with self._replaying(steps, self.optimiser.epoch_after(steps - 1)), self._attached(model, {}):
            model.lr_scheduler_step(scheduler, *[None] * (Parameters.of(model.lr_scheduler_step).required - 1))

    def _run_manual_step(
        self, model: nn.Module, batch: Tree, *, trains: bool, schedules: bool
    ) -> tuple[list[torch.Tensor], list[_Call]]:
        """The losses and the calls. Weights change only if it `trains`, and learning rates only if it `schedules`."""
        losses: list[torch.Tensor] = []
        calls: list[_Call] = []

        def backward(loss: torch.Tensor, *arguments: Any, **options: Any) -> None:
            losses.append((loss.detach() if trains else loss).reshape(()))
            if trains:
                torch.autograd.backward(loss, *arguments, **options)

        def step_optimiser(_: object, step: Callable[[], object]) -> object:
            result = step()
            calls.append(_Call(self, self._count_manual_step))
            self._count_manual_step()
            return result

        def step_scheduler(scheduler: object, step: Callable[[], object]) -> None:
            if not schedules or (needs_metric(scheduler) and not trains):
                return
            self.optimiser.schedules = [one for one in self.optimiser.schedules if one.scheduler is not scheduler]
            step()
            if not needs_metric(scheduler):
                calls.append(_Call(scheduler, step))

        optimisers = [one if trains else _idle(param_groups=one.param_groups) for one in self.optimizers]
        methods: dict[str, Any] = {"manual_backward": backward}
        methods["optimizers"] = lambda *_, **__: _single_or_all(optimisers)
        with ExitStack() as interceptions:
            for optimiser in optimisers if schedules else ():
                interceptions.enter_context(_intercepted(optimiser, step_optimiser))
            if self.optimiser.has_manual_schedulers:
                for scheduler in self.optimiser.schedulers:
                    interceptions.enter_context(_intercepted(scheduler, step_scheduler))
            else:  # bflnode advances them
                methods["lr_schedulers"] = lambda: _single_or_all([_idle() for _ in self.optimiser.schedules])
            self._run_step(model, batch, methods)
        return losses, calls

    def _count_manual_step(self) -> None:
        self._manual_steps += 1

    def _replay_earlier_rounds(self, model: nn.Module, batch: Tree) -> None:
        """Bring the new schedulers and `global_step` to the round's start, without a record of earlier rounds.

        Only `training_step` knows when it steps them, so it runs without training: once for each batch index, and for
        the last batch of each epoch. The other batches repeat the calls of their index.
        """
        state = copy.deepcopy(model.state_dict())
        with warnings.catch_warnings(action="ignore"):  # torch expects an optimiser step before a scheduler's
            for number in range(self.optimiser.steps):
                with self._replaying(number, self.optimiser.epoch_after(number)):
                    if (place := self._place()) in self._usual_calls:
                        for call in self._usual_calls[place]:
                            call.repeat()
                    else:
                        given = cloned(batch)
                        _, self._usual_calls[place] = self._run_manual_step(model, given, trains=False, schedules=True)
                self.optimiser.advance_schedules(number + 1)
                if not (self.optimiser.schedulers or self._is_step_read):
                    break
        model.load_state_dict(state)
        model.zero_grad()

    def _place(self) -> tuple[int, int | None]:
        """Equal for the batches that are expected to make the same calls."""
        return self._batch % self.num_training_batches, self.current_epoch if self.is_last_batch else None

    def _compare_with_usual(self, calls: list[_Call]) -> None:
        def owners(made: list[_Call]) -> list[int]:
            return [id(call.owner) for call in made if call.owner is not self or self._is_step_read]

        usual = self._usual_calls.setdefault(self._place(), calls)
        if owners(calls) != owners(usual) and self.optimiser.config.rounds > 1:
            self.irregularity = _IRREGULAR_STEPS

    @contextmanager
    def _replaying(self, batch: int, epoch: int) -> Iterator[None]:
        self._replayed = batch, epoch
        try:
            yield
        finally:
            self._replayed = None

    @contextmanager
    def _attached(self, model: nn.Module, methods: dict[str, Any]) -> Iterator[None]:
        """Temporarily, so that a delivered model still works with a real `Trainer`."""

        def log(name: str, value: Any, *_: object, **__: object) -> None:
            number = getattr(value, "_forward_cache", value)  # a torchmetrics object's value for this batch
            if model.training and isinstance(number, torch.Tensor | Real):
                self._logged.setdefault(name, []).append(torch.as_tensor(number).detach().float().mean())

        def log_dict(dictionary: Mapping[str, Any], *_: object, **__: object) -> None:
            for name, value in dictionary.items():
                log(name, value)

        common: dict[str, Any] = {"_trainer": self, "log": log, "log_dict": log_dict, "print": print}
        common["lr_schedulers"] = lambda: _single_or_all(self.optimiser.schedulers)
        parts = [vars(one) for one in (model, *model.children()) if is_lightning(one)]
        attributes = {"optimizers": lambda *_, **__: self.optimizers[0]} | common | methods
        for part in parts:
            part.update(attributes)
        try:
            yield
        finally:
            for part in parts:
                for name in attributes:
                    del part[name]
                part["_trainer"] = None


@contextmanager
def _intercepted(owner: Any, handle: Callable[[Any, Callable[[], object]], object]) -> Iterator[None]:
    """Pass each step of an optimiser or a scheduler to `handle`, however the user's code has reached the object."""

    def wrapped(method: Callable[..., object]) -> Callable[..., object]:
        return wraps(method)(lambda *arguments, **options: handle(owner, partial(method, *arguments, **options)))

    names = [name for name in ("step", "step_update") if hasattr(owner, name)]
    before = {name: vars(owner)[name] for name in names if name in vars(owner)}
    vars(owner).update({name: wrapped(getattr(owner, name)) for name in names})
    try:
        yield
    finally:
        for name in names:
            del vars(owner)[name]
        vars(owner).update(before)


def _single_or_all(items: list[Any]) -> Any:
    return items[0] if len(items) == 1 else items or None


def _idle(**attributes: object) -> SimpleNamespace:
    """An optimiser or a scheduler that changes nothing. It runs a closure, which may compute the loss."""

    def step(closure: object = None, *_: object, **__: object) -> object:
        return closure() if callable(closure) else None

    return SimpleNamespace(step=step, zero_grad=lambda *_, **__: None, **attributes)


def _is_lightnings(kind: type) -> bool:
    return kind.__module__.partition(".")[0] in _PACKAGES and ".demos." not in kind.__module__
