"""The training loop for many small dense models at once; see `stacked`. Importing this imports torch."""

from collections.abc import Sequence
from itertools import compress

import numpy as np
import torch
from numpy.typing import NDArray

from bflnode.fl.data.samples import Inputs, as_float
from bflnode.fl.models.batches import sample_selector, upload
from bflnode.fl.models.networks import has_hooks

from .fitting import Fit, TrainingLog
from .objectives import UNIFORM_SMOOTHING, ProximalObjective, SmoothedCrossEntropy, objective_key, uniformly_smoothed
from .optimisers import new_optimiser
from .sampling import PaddedBatchSampler
from .stacked import Stack, dense_parameters, loss_gradients

WINDOW_VALUES = 2**20
"""The input values of the batches that are selected at once: 4 MiB."""

MIN_WIDTH = 64
"""The samples in a padded batch, if the batch size allows as many. Fewer take as much time, so small clients train in
one stack with the others."""


def stack_key(fit: Fit) -> tuple[object, ...] | None:
    """What trainings must have in common to run in one stack; None for one that needs autograd."""
    parameters, loss, config = dense_parameters(fit.module), objective_key(fit.objective), fit.config
    if parameters is None or loss is None or config.shifts_images or has_hooks(fit.module):
        return None
    layers = tuple((tensor.shape, tensor.device) for tensor in parameters)
    return layers, _trained_mask(fit), loss, config.optimiser, config.learning_rate, config.epochs, _width(fit)


@torch.inference_mode()
def train_stack(fits: Sequence[Fit], logs: Sequence[TrainingLog]) -> list[bool]:
    """Train modules with one `stack_key` in place, each on its own batches, and return which of them have changed.

    The models are ordered by size, because those with fewer samples leave the end of the stack earlier. The host waits
    for the device once per epoch of the largest.
    """
    order = sorted(range(len(fits)), key=lambda index: len(fits[index].data), reverse=True)
    fits = [fits[index] for index in order]
    objective, config, classes = fits[0].objective, fits[0].config, fits[0].data.classes
    whole = stack = Stack.of([fit.module for fit in fits])
    anchors = None
    if isinstance(objective, ProximalObjective):
        anchors = Stack.of([fit.objective.anchor for fit in fits if isinstance(fit.objective, ProximalObjective)])
    device, is_trained, width = fits[0].device, _trained_mask(fits[0]), _width(fits[0])
    optimiser = new_optimiser(tuple(compress(stack.parameters, is_trained)), config)

    inputs = _input_rows(fits)
    select = sample_selector((inputs, np.concatenate([fit.data.labels for fit in fits])), device)
    first_rows = np.cumsum([0, *(len(fit.data) for fit in fits[:-1])])[:, np.newaxis]
    running = [PaddedBatchSampler(len(fit.data), width, config.epochs, fit.config.seed) for fit in fits]
    losses = _StackLosses([logs[index] for index in order], [sampler.sizes for sampler in running])
    while running:
        if len(running) < len(stack):
            stack = stack.first(len(running))
            optimiser.keep(tuple(compress(stack.parameters, is_trained)))
        steps = min(running[-1].left, max(1, WINDOW_VALUES // (len(running) * width * inputs.shape[1])))
        taken = np.stack([sampler.take(steps) for sampler in running], 1)
        samples, labels = select(np.maximum(taken, 0) + first_rows[: len(running)])
        smoothing = UNIFORM_SMOOTHING if objective is uniformly_smoothed else 0.0
        gradients = loss_gradients(labels, upload(taken >= 0, device), classes, smoothing)
        if isinstance(objective, SmoothedCrossEntropy):
            gradients = stack.smoothed(gradients, objective.smoothing)
        window = []
        for batch in zip(samples, gradients, strict=True):
            loss = stack.backward(*batch)
            if anchors is not None and isinstance(objective, ProximalObjective):
                loss += stack.add_proximal_term(anchors, objective.strength)
            window.append(loss)
            optimiser.step()
        losses.add(torch.stack(window))
        running = [sampler for sampler in running if sampler.left]
    has_changed = dict(zip(order, whole.copy_to([fit.module for fit in fits]), strict=True))
    return [has_changed[index] for index in range(len(fits))]


class _StackLosses:
    """Keeps the batches' losses on the device until an epoch of the first model ends, and then logs all models."""

    def __init__(self, logs: Sequence[TrainingLog], batch_sizes: Sequence[NDArray[np.int64]]) -> None:
        self._logs = logs
        self._batch_sizes = batch_sizes
        self._on_device: list[torch.Tensor] = []
        self._unlogged = [np.empty(0)] * len(logs)
        self._steps = 0

    def add(self, losses: torch.Tensor) -> None:
        """Add the losses (steps, models) of the models that are still training."""
        self._on_device.append(losses)
        epoch_steps = len(self._batch_sizes[0])
        ended, self._steps = divmod(self._steps + len(losses), epoch_steps)
        if ended:
            self._log()
        self._logs[0].report_steps(self._steps, epoch_steps)

    def _log(self) -> None:
        values = torch.cat([window.flatten() for window in self._on_device]).double().cpu().numpy()
        for window in self._on_device:
            for model, losses in enumerate(values[: window.numel()].reshape(window.shape).T):
                self._unlogged[model] = np.concatenate((self._unlogged[model], losses))
            values = values[window.numel() :]
        self._on_device.clear()
        for model, (log, sizes) in enumerate(zip(self._logs, self._batch_sizes, strict=True)):
            losses = self._unlogged[model]
            ended = len(losses) // len(sizes) * len(sizes)
            self._unlogged[model] = losses[ended:]
            for mean_loss in (losses[:ended].reshape(-1, len(sizes)) @ sizes / sizes.sum()).tolist():
                log.end_epoch(mean_loss, len(sizes))


def _trained_mask(fit: Fit) -> tuple[bool, ...]:
    """For each of the `dense_parameters`, whether it is trained."""
    trained = set(map(id, fit.trained))
    return tuple(id(tensor) in trained for tensor in dense_parameters(fit.module) or ())


def _width(fit: Fit) -> int:
    """The samples in a batch of a stack, padding included."""
    return min(fit.config.batch_size, max(MIN_WIDTH, 1 << (len(fit.data) - 1).bit_length()))


def _input_rows(fits: Sequence[Fit]) -> Inputs:
    """All inputs as rows. A single dataset, which may be mapped from disk, is not copied."""
    parts = [fit.data.inputs.reshape(len(fit.data), -1) for fit in fits]
    if len({part.dtype for part in parts}) > 1:
        parts = [as_float(part) for part in parts]
    return parts[0] if len(parts) == 1 else np.concatenate(parts)
