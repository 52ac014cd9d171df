"""BatchNorm with single samples, and its recalibration after local training. Importing this imports torch.

BatchNorm's running averages assume many steps. A learning round may have five, after which 59 % of the initial variance
is left, and the model predicts at chance although its weights have learned. Private training must not recalibrate:
the statistics would publish the data without noise.
"""

from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any

import numpy as np
import torch
from numpy.typing import NDArray
from torch import nn
from torch.nn.modules.batchnorm import _BatchNorm

from bflnode.fl.models.batches import Tree, load_batches, mixed_precision
from bflnode.fl.models.inference import batch_limit
from bflnode.fl.support.usage import Event, Used, record

MAX_SAMPLES = 1024
"""Samples from which the statistics are estimated: the error of a mean is then 3 % of a standard deviation."""


def recalibrate_on(
    module: nn.Module, forward: Callable[[Tree], object], samples: Any, batch_size: int, seed: int
) -> None:
    """Replace the running statistics by the mean of the batch statistics under the present weights.

    Unlike `torch.optim.swa_utils.update_bn`, this takes any forward pass and keeps the step counters.

    Args:
        module: changed in place; nothing happens if it has no BatchNorm layer. Frozen layers stay as they are.
        forward: runs the module on a batch of the samples, which is on the module's device.
        samples: the training data.
        batch_size: of training. Single samples are trained with the running statistics, which then stay.
        seed: chooses the samples.
    """
    if order := calibration_order(module, len(samples), batch_size, seed):
        estimate_statistics(module, forward, load_batches(samples, order, next(module.parameters()).device))


def calibration_order(
    module: nn.Module, samples: int, batch_size: int, seed: int, *, normalises_single_samples: bool = False
) -> list[NDArray[np.int64]]:
    """Batches of nearly equal size; none if the module needs no recalibration.

    Training on single samples needs it only with `normalises_single_samples`; see `skipping_single_values`.
    """
    has_single_samples = min(samples, batch_size) < 2
    if not _layers(module) or (has_single_samples and not normalises_single_samples):
        return []
    chosen = np.random.default_rng(seed).permutation(samples)[:MAX_SAMPLES]
    if has_single_samples:
        return list(chosen.reshape(-1, 1))
    if batch_limit(module):
        return [batch for batch in np.array_split(chosen, -(-len(chosen) // batch_size)) if len(batch) > 1]
    return np.array_split(chosen, max(1, len(chosen) // batch_size))


def estimate_statistics(
    module: nn.Module,
    forward: Callable[[Tree], object],
    batches: Iterable[Tree],
    enter_training_mode: Callable[[], object] | None = None,
) -> None:
    """`recalibrate_on` for the batches of `calibration_order`. `enter_training_mode` replaces `module.train`."""
    enter_training_mode = enter_training_mode or module.train
    enter_training_mode()
    layers = [layer for layer in _layers(module) if layer.training and layer.track_running_stats]
    if not layers:
        return
    record(Used.EVENT, Event.REESTIMATED_STATISTICS)
    settings = [(layer.momentum, layer.num_batches_tracked) for layer in layers]
    module.eval()  # dropout would inflate the variances, which are for prediction
    for layer in layers:
        layer.training = True
    try:
        with skipping_single_values(module):
            for number, batch in enumerate(batches, 1):
                for layer in layers:
                    layer.momentum, layer.num_batches_tracked = 1 / number, None
                with torch.no_grad(), mixed_precision(next(module.parameters()).device):
                    forward(batch)
    finally:
        enter_training_mode()
        for layer, own in zip(layers, settings, strict=True):
            layer.momentum, layer.num_batches_tracked = own


@contextmanager
def skipping_single_values(module: nn.Module) -> Iterator[None]:
    """A layer uses its running statistics for an input with one value per channel, which torch would refuse.

    A single image or bag has many values per channel, and is normalised as usual.
    """
    skipped: list[nn.Module] = []

    def skip(layer: nn.Module, inputs: tuple[torch.Tensor, ...]) -> None:
        if layer.training and inputs and inputs[0].numel() == inputs[0].shape[1]:
            layer.training = False
            skipped.append(layer)

    def resume(*_: object) -> None:
        while skipped:
            skipped.pop().training = True

    with ExitStack() as hooks:
        for layer in _layers(module):
            hooks.enter_context(layer.register_forward_pre_hook(skip))
            hooks.enter_context(layer.register_forward_hook(resume, always_call=True))
        yield


def set_training_mode(module: nn.Module, batch_size: int) -> None:
    """Training mode of a built-in network: a batch of one sample uses the running statistics. Dropout stays on."""
    module.train()
    for layer in _layers(module) if batch_size == 1 else ():
        layer.training = False


def _layers(module: nn.Module) -> list[_BatchNorm]:
    return [layer for layer in module.modules() if isinstance(layer, _BatchNorm)]
