"""The sum of per-unit clipped gradients of a dense classifier: the query to which DP-SGD adds noise.

Adding or removing one unit changes the sum by at most `privacy.CLIP` in L2 norm, even under weights that a malicious
requester chose. Two properties of floating point would break that bound:

- A row can overflow float32, and its NaN would spread to the whole sum. Such a row contributes nothing.
- Kernels round differently for different batch sizes, and chosen weights can amplify a last bit until it reverses a
  gradient. One more row would then change the gradients of others, so batches are padded to a fixed size.

Importing this imports torch.
"""

from collections.abc import Iterator
from dataclasses import dataclass

import numpy as np
import torch
from numpy.typing import NDArray
from torch import nn

from bflnode.fl.data.samples import Inputs, LabelledData, as_float
from bflnode.fl.models.inference import INFERENCE_BATCH
from bflnode.fl.models.networks import Classifier
from bflnode.fl.scoring.evaluation import MAX_SAMPLE_LOSS

from .accounting import CLIP

CHUNK = 4096
"""Rows in a batch without padding."""

MAX_GRADIENT_ELEMENTS = 2**22
"""Elements of per-unit gradients in memory at once, 32 MiB; one gradient if the model is larger."""

Gradients = dict[str, NDArray[np.float64]]
"""By parameter name."""


@dataclass(frozen=True, slots=True)
class _Factors:
    """Per-row gradients in factored form: a dense layer's is the outer product of its input and its output gradient.

    Attributes:
        layers: by layer name, inputs (rows, in) and output gradients (rows, out); finite float64.
        loss: sum over the rows, in nats.
    """

    layers: dict[str, tuple[torch.Tensor, torch.Tensor]]
    loss: float


def clipped_sum(classifier: Classifier, data: LabelledData, *, is_padded: bool = True) -> tuple[Gradients, float]:
    """The sum of the units' gradients, each clipped to `CLIP`, and the sum of the rows' losses; both finite.

    Args:
        classifier: all of its parameters belong to dense layers.
        data: a unit's gradient is the sum over its rows.
        is_padded: False reproduces the last bits of stored experiments. Data with units is always padded.
    """
    total = {name: np.zeros(parameter.shape) for name, parameter in classifier.named_parameters()}
    if data.units is None:
        size = INFERENCE_BATCH if is_padded else CHUNK
        batches = np.split(np.arange(len(data)), range(size, len(data), size))
        parts = (_clip_rows(_factors(classifier, data.take(rows), is_padded=is_padded)) for rows in batches)
    else:
        max_units = MAX_GRADIENT_ELEMENTS // sum(gradient.size for gradient in total.values())
        parts = (_clip_units(classifier, data, rows) for rows in _unit_batches(data.units, max_units))
    losses = 0.0
    for gradients, loss in parts:
        losses += loss
        for name, gradient in gradients.items():
            total[name] += gradient
    return total, losses


def padded(inputs: Inputs) -> NDArray[np.float32]:
    """A batch of exactly `INFERENCE_BATCH` rows: these inputs, then zeros."""
    batch = np.zeros((INFERENCE_BATCH, *inputs.shape[1:]), dtype=np.float32)
    batch[: len(inputs)] = as_float(inputs)
    return batch


def _clip_rows(factors: _Factors) -> tuple[Gradients, float]:
    """Clip each row without forming its gradient (Goodfellow 2015, "Efficient per-example gradient computations")."""
    squares = sum(back.square().sum(1) * (inputs.square().sum(1) + 1) for inputs, back in factors.layers.values())
    scales = (CLIP / torch.as_tensor(squares).sqrt()).clamp(max=1.0)[:, None]
    total = {}
    for name, (inputs, back) in factors.layers.items():
        clipped = back * scales
        total[f"{name}.weight"], total[f"{name}.bias"] = (clipped.T @ inputs).numpy(), clipped.sum(0).numpy()
    return total, factors.loss


def _unit_batches(units: NDArray[np.uint64], max_units: int) -> Iterator[NDArray[np.int64]]:
    """Row indices (units, rows per unit) of equally large units: as many as fit a batch, and at least one."""
    order = np.argsort(units, kind="stable")
    _, starts, sizes = np.unique(units[order], return_index=True, return_counts=True)
    for size in np.unique(sizes).tolist():
        rows = order[starts[sizes == size, None] + np.arange(size)]
        count = max(1, min(max_units, INFERENCE_BATCH // size))
        yield from np.split(rows, range(count, len(rows), count))


def _clip_units(classifier: Classifier, data: LabelledData, rows: NDArray[np.int64]) -> tuple[Gradients, float]:
    """Form each unit's gradient and clip it. A norm from the factors' Gram matrices is wrong when large rows cancel."""
    gradients = {name: np.zeros((len(rows), *parameter.shape)) for name, parameter in classifier.named_parameters()}
    loss = 0.0
    for start in range(0, rows.shape[1], INFERENCE_BATCH):
        part = rows[:, start : start + INFERENCE_BATCH]
        factors = _factors(classifier, data.take(part.ravel()), is_padded=True)
        loss += factors.loss
        for name, pair in factors.layers.items():
            inputs, back = (factor.numpy().reshape(*part.shape, -1) for factor in pair)
            gradients[f"{name}.weight"] += back.transpose(0, 2, 1) @ inputs
            gradients[f"{name}.bias"] += back.sum(axis=1)
    squares = sum(np.square(gradient).reshape(len(rows), -1).sum(axis=1) for gradient in gradients.values())
    scales = CLIP / np.maximum(np.sqrt(squares), CLIP)
    return {name: np.einsum("u,u...->...", scales, gradient) for name, gradient in gradients.items()}, loss


def _factors(classifier: Classifier, batch: LabelledData, *, is_padded: bool) -> _Factors:
    """One forward and backward pass."""
    layers = {name: layer for name, layer in classifier.named_modules() if isinstance(layer, nn.Linear)}
    inputs: dict[nn.Module, torch.Tensor] = {}
    outputs: dict[nn.Module, torch.Tensor] = {}

    def record(layer: nn.Module, arguments: tuple[torch.Tensor, ...], output: torch.Tensor) -> None:
        inputs[layer], outputs[layer] = arguments[0].detach(), output

    hooks = [layer.register_forward_hook(record) for layer in layers.values()]
    logits = classifier(torch.from_numpy(padded(batch.inputs) if is_padded else as_float(batch.inputs)))
    for hook in hooks:
        hook.remove()
    rows, labels = len(batch), torch.full((len(logits),), -1)
    labels[:rows] = torch.from_numpy(batch.labels)
    loss = nn.functional.cross_entropy(logits, labels, reduction="sum", ignore_index=-1)
    backs = torch.autograd.grad(loss, [outputs[layer] for layer in layers.values()])
    pairs = {
        name: (inputs[layer][:rows].double(), back[:rows].double())
        for (name, layer), back in zip(layers.items(), backs, strict=True)
    }
    factors = [factor for pair in pairs.values() for factor in pair]
    has_overflowed = ~torch.stack([factor.sum(1) for factor in factors]).isfinite().all(0)
    for factor in factors:
        factor.masked_fill_(has_overflowed[:, None], 0.0)
    return _Factors(pairs, loss.item() if loss.isfinite() else rows * MAX_SAMPLE_LOSS)
