"""The training loop for any module and objective, in PyTorch's eager mode. Importing this imports torch."""

from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, nullcontext
from itertools import chain, islice, tee

import torch
from torch import nn

from bflnode.fl.data.user_loaders import Batches
from bflnode.fl.models.batches import Tree, mixed_precision, training_batches
from bflnode.fl.models.networks import laid_out_for_training
from bflnode.fl.models.own_optimiser import OptimiserConfig, OwnOptimiser

from .batch_norm import recalibrate_on, set_training_mode, skipping_single_values
from .fitting import Fit, TrainingLog
from .objectives import ProximalObjective
from .optimisers import Optimiser, new_optimiser
from .own_data import batch_order
from .own_modes import OwnModes, own_part
from .sampling import RandomShifts, shuffled_epochs


def train_eagerly(fit: Fit, log: TrainingLog) -> None:
    """Train a module in place, and estimate its BatchNorm statistics anew."""
    module, data, config = fit.module, fit.data, fit.config
    own = own_part(module)
    own_modes = None if own is None else OwnModes(module)
    loader = None if own is None else batch_order(data)
    epochs = iter(loader.epoch, None) if loader else shuffled_epochs(len(data), config.batch_size, config.seed)
    first = next(epochs)
    has_single_samples = own is not None and (loader is not None or len(first[-1]) == 1)
    single_values = skipping_single_values(module) if has_single_samples else nullcontext()

    def objective(batch: Tree) -> torch.Tensor:
        return fit.objective(module, *batch)

    # The distance from an anchor in another memory layout would take half as long as the rest of a step.
    anchors = [fit.objective.anchor] if isinstance(fit.objective, ProximalObjective) else []
    with laid_out_for_training(nn.ModuleList([module, *anchors]), data.input_shape[1:]):
        with _round_optimiser(fit, len(first)) as optimiser, single_values:
            last = _run_epochs(fit, log, chain([first], islice(epochs, config.epochs - 1)), optimiser, own_modes)
        if own_modes is None:
            recalibrate_on(module, objective, data, config.batch_size, config.seed)
        elif own is not None and own.has_test_loss:  # recalibration runs the objective in evaluation mode
            own_modes.recalibrate(objective, data, config.batch_size, config.seed, last if loader else None)
    if own is not None:
        own.frozen.require_unchanged(own.model)


def _run_epochs(
    fit: Fit,
    log: TrainingLog,
    epochs: Iterator[Batches],
    optimiser: Optimiser | OwnOptimiser,
    own_modes: OwnModes | None,
) -> Batches:
    """Take a step on each batch, and return the last epoch. The host waits for the device once per epoch."""
    module, device = fit.module, fit.device
    layers = list(module.modules())
    shifts = RandomShifts(*fit.data.input_shape[1:], fit.config.seed, device) if fit.config.shifts_images else None
    epochs, read_ahead = tee(epochs)  # loader workers also read into later epochs
    with closing(training_batches(fit.data, chain.from_iterable(read_ahead), device)) as batches:
        for epoch in epochs:
            sizes = [len(indices) for indices in epoch]
            if own_modes is not None:
                own_modes.train()
            losses: list[torch.Tensor] = []
            for size, (inputs, targets) in zip(sizes, batches, strict=False):
                if own_modes is None and (size == 1 or not all(layer.training for layer in layers)):
                    set_training_mode(module, size)  # slow beside a small model's step
                batch = (shifts(inputs, [size]) if shifts else inputs), targets
                losses.append(step(optimiser, lambda batch: fit.objective(module, *batch), batch, device))
                if len(losses) == len(sizes):
                    log.end_epoch(float(torch.stack(losses).double().cpu().numpy() @ sizes / sum(sizes)), len(sizes))
                log.report_steps(len(losses) % len(sizes), len(sizes))
    return epoch


def step(
    optimiser: Optimiser | OwnOptimiser, objective: Callable[[Tree], torch.Tensor], batch: Tree, device: torch.device
) -> torch.Tensor:
    """Train on one batch, and return its loss before the step."""

    def backward() -> torch.Tensor:
        optimiser.zero_grad()
        with mixed_precision(device):
            loss = objective(batch)
        loss.backward()  # type: ignore[no-untyped-call]  # torch leaves Tensor.backward unannotated
        return loss.detach().to(device)  # a user's step may return a constant on the CPU for some batches

    if isinstance(optimiser, OwnOptimiser) and optimiser.needs_closure:
        return optimiser.step_with(backward)
    loss = backward()
    optimiser.step()
    return loss


@contextmanager
def _round_optimiser(fit: Fit, epoch_steps: int) -> Iterator[Optimiser | OwnOptimiser]:
    """The user's optimiser, or else the built-in one."""
    own = own_part(fit.module)
    if own is None or not own.hooks.names:
        yield new_optimiser(fit.trained, fit.config)
        return
    config = OptimiserConfig(own.progress, fit.config.learning_rate, fit.config.epochs * epoch_steps)
    optimiser = own.start_round(fit.trained, config, epoch_steps)
    if not optimiser.optimisers:
        optimiser.fallback = new_optimiser(fit.trained, fit.config)
    yield optimiser
    optimiser.release()
