"""Runs `training_step` and `configure_optimizers` without Lightning's `Trainer`. This imports torch, not Lightning."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from types import SimpleNamespace
from typing import Any

import torch
from torch import nn

from .batches import Tree
from .own_batches import Parameters
from .own_head import OwnModelError
from .own_optimiser import OwnOptimiser

_PACKAGES = ("lightning", "pytorch_lightning")


def is_lightning(model: nn.Module) -> bool:
    """Whether the model is a `LightningModule`. Other modules may have its two methods too."""
    return any(map(_is_lightnings, type(model).__mro__))


def own_methods(model: nn.Module) -> set[str]:
    """The public methods that the user's classes define."""
    classes = (one for one in type(model).__mro__ if not _is_lightnings(one) and one not in nn.Module.__mro__)
    return {name for one in classes for name, value in vars(one).items() if callable(value) and name[0] != "_"}


def lightning_hooks(model: nn.Module) -> set[str]:
    """The user's methods that a `Trainer` would call."""
    known = {name for one in type(model).__mro__ if _is_lightnings(one) for name in vars(one)} - set(dir(nn.Module))
    known |= {"training_step", "configure_optimizers", "validation_step", "test_step"}
    return {name for name in own_methods(model) if name in known or name.endswith("_epoch_end")}


class TrainerStandIn:
    """A module's `self.trainer`, which also keeps the values of `self.log`."""

    logger, loggers, max_steps = None, (), -1
    global_rank = local_rank = 0
    world_size = num_devices = accumulate_grad_batches = 1
    is_global_zero, sanity_checking = True, False

    def __init__(self, optimiser: OwnOptimiser, epoch_steps: int) -> None:
        self.optimiser, self.num_training_batches = optimiser, epoch_steps
        self.optimizers, self.max_epochs = optimiser.optimisers, optimiser.config.total_epochs
        self._logged: dict[str, list[torch.Tensor]] = {}

    def __getattr__(self, name: str) -> Any:
        raise AttributeError(f"bflnode runs no Lightning Trainer, so there is no trainer.{name}: remove its use")

    @property
    def estimated_stepping_batches(self) -> int:
        """This site's steps in the whole task."""
        return self.optimiser.config.total_steps

    @property
    def current_epoch(self) -> int:
        """Counted over all rounds."""
        return self.optimiser.epoch

    @property
    def global_step(self) -> int:
        """Counted over all rounds."""
        return self.optimiser.steps

    def logged_means(self) -> dict[str, float]:
        """The mean of each logged number in the last epoch."""
        return {name: torch.stack(values).mean().item() for name, values in self._logged.items()}

    def configure_optimizers(self, model: Any) -> object:
        """The result of the model's method."""
        with self._attached(model, {}):
            return model.configure_optimizers()

    def training_step(self, model: Any, batch: Tree) -> object:
        """The method's result. With manual optimisation, the sum of the losses that it has already minimised."""
        index = self.global_step % self.num_training_batches
        if model.training and not index:
            self._logged.clear()
        losses: list[torch.Tensor] = []
        with self._attached(model, self._manual_methods(model, losses) if self.optimiser.is_manual else {}):
            takes_index = Parameters.of(model.training_step).accept(2)
            result = model.training_step(batch, index) if takes_index else model.training_step(batch)
        if not self.optimiser.is_manual:
            return result
        if not losses:
            raise OwnModelError("training_step optimises manually, but has no loss: call self.manual_backward(loss)")
        return torch.stack(losses).sum().requires_grad_()

    def _manual_methods(self, model: nn.Module, losses: list[torch.Tensor]) -> dict[str, Any]:
        """Outside training, the step must change no weight. bflnode advances the schedulers itself."""
        trains = model.training and torch.is_grad_enabled()

        def backward(loss: torch.Tensor, *arguments: Any, **options: Any) -> None:
            losses.append((loss.detach() if trains else loss).reshape(()))
            if trains:
                torch.autograd.backward(loss, *arguments, **options)

        optimisers = [one if trains else _idle(param_groups=one.param_groups) for one in self.optimizers]
        schedulers = [_idle() for _ in self.optimiser.schedules]
        return {
            "manual_backward": backward,
            "optimizers": lambda *_, **__: optimisers[0] if len(optimisers) == 1 else optimisers,
            "lr_schedulers": lambda: schedulers[0] if len(schedulers) == 1 else schedulers or None,
        }

    @contextmanager
    def _attached(self, model: nn.Module, methods: dict[str, Any]) -> Iterator[None]:
        """Temporarily, so that a delivered model still works with a real `Trainer`."""

        def log(name: str, value: Any, *_: object, **__: object) -> None:
            number = getattr(value, "_forward_cache", value)  # a torchmetrics object's value for this batch
            if model.training and isinstance(number, torch.Tensor | int | float):
                self._logged.setdefault(name, []).append(torch.as_tensor(number).detach().float().mean())

        def log_dict(dictionary: Mapping[str, Any], *_: object, **__: object) -> None:
            for name, value in dictionary.items():
                log(name, value)

        common = {"_trainer": self, "log": log, "log_dict": log_dict, "print": print}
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


def _idle(**attributes: object) -> SimpleNamespace:
    return SimpleNamespace(step=lambda *_, **__: None, zero_grad=lambda *_, **__: None, **attributes)


def _is_lightnings(kind: type) -> bool:
    return kind.__module__.partition(".")[0] in _PACKAGES and ".demos." not in kind.__module__
