"""Running a model forward without gradients, and the torch settings that make it repeatable.

Here belongs what training, prototypes and evaluation share of torch. Importing this imports torch.
"""

import copy
import os
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from math import prod
from typing import Any

import numpy as np
import torch
from numpy.typing import NDArray
from torch import nn

from bflnode.fl.data.samples import Inputs, LabelledData, Labels
from bflnode.fl.support.devices import current_batching
from bflnode.fl.support.usage import Event, Used, record

from .batches import Tree, full_precision, load_batches, mixed_precision
from .networks import Classifier

INFERENCE_BATCH = 256
"""Samples in one forward pass. Results differ in the last bits between batch sizes, so it is the same everywhere."""

MAX_DEVICE_OUTPUTS = 2**24
"""The output values that wait on a GPU before they are copied to the host, which has to wait for that: 64 MiB."""

SURELY_FINITE = 2.0**100
"""What adds up to less by magnitude is finite in any order, with room for what a kernel pools or scales in between.

float32 ends at 2^128; in models trained on digits no such sum is beyond 2^4."""

_DEBUG_MODES = ("default", "warn", "error")
"""By the number that `torch.get_deterministic_debug_mode` gives."""

_determinism = "error"

_keeps_kernels = ContextVar("keeps_kernels", default=False)


def allow_nondeterministic_kernels() -> None:
    """From now on, only warn of a kernel without a deterministic form: users' models may need one."""
    global _determinism
    _determinism = "warn"


def _set_determinism(mode: str) -> None:
    """`torch.set_deterministic_debug_mode`, without its import of torch's compiler, which takes 2 s."""
    torch._C._set_deterministic_algorithms(mode != "default", warn_only=mode == "warn")


@contextmanager
def own_model_kernels(device: str) -> Iterator[None]:
    """On a GPU, keep `repeatable_torch` from choosing deterministic kernels for the enclosed work on a user's model.

    Even when it only warns, that mode replaces kernels: an upsampling layer takes 7 to 13 times the memory. Nobody
    repeats a site's training, whose seed is secret, and the passes that validators compare run on the CPU.
    """
    token = _keeps_kernels.set(torch.device(device).type != "cpu")
    try:
        yield
    finally:
        _keeps_kernels.reset(token)


@contextmanager
def repeatable_torch(threads: int) -> Iterator[None]:
    """Set torch to give the same bits on each run on one machine, and put its settings back afterwards.

    The settings belong to the process: one training or inference at a time. Memory that a kernel is about to write is
    not filled first, which would take up to a quarter of an inference: kernels read only what they have written.

    Args:
        threads: of the CPU kernels; results differ in the last bits between numbers of threads.
    """
    threads_before = torch.get_num_threads()
    deterministic_before = _DEBUG_MODES[torch.get_deterministic_debug_mode()]
    filling: Any = torch.utils.deterministic  # a module with a property, which types can't say
    fill_before = filling.fill_uninitialized_memory
    os.environ.setdefault("CUBLAS_WORKSPACE_CONFIG", ":4096:8")  # without it deterministic CUDA refuses to run
    torch.set_num_threads(threads)
    if not _keeps_kernels.get():
        _set_determinism(_determinism)
    filling.fill_uninitialized_memory = False
    try:
        yield
    finally:
        torch.set_num_threads(threads_before)
        _set_determinism(deterministic_before)
        filling.fill_uninitialized_memory = fill_before


def representations(classifier: Classifier, inputs: Inputs) -> NDArray[np.float32]:
    """The codes (samples, code length) of inputs, in batches of `INFERENCE_BATCH`.

    Not finite where a model's own weights overflow.
    """
    return forward_in_batches(classifier, classifier.representation, inputs)


def may_overflow(classifier: Classifier, inputs: Inputs) -> bool:
    """Whether some order of its sums may take a representation of these inputs beyond what float32 can hold.

    Kernels add up in orders of their own: 2e38 + 2e38 - 2e38 - 2e38 is 0 for one processor and infinite for another.
    So magnitudes are added up, in float64, for each layer by itself on what it is given here.
    """
    classifier.eval()
    layers = [layer for layer in classifier.representation.modules() if [*layer.parameters(recurse=False)]]
    magnitudes = {layer: _magnitudes(layer) for layer in layers}
    largest: list[float] = []

    def look(layer: nn.Module, arguments: tuple[torch.Tensor, ...], _: torch.Tensor) -> None:
        values = arguments[0].abs().amax(dim=0, keepdim=True).double()
        largest.extend((values.max().item(), magnitudes[layer](values).max().item()))
        if isinstance(layer, nn.GroupNorm):  # it sums squares, and kernels may scale before they subtract the mean
            scaled = values.max() * layer.weight.abs().max() / layer.eps**0.5
            largest.extend((values.square().sum().item(), scaled.item()))

    hooks = [layer.register_forward_hook(look) for layer in layers]
    forward_in_batches(classifier, classifier.representation, inputs)
    for hook in hooks:
        hook.remove()
    return not all(value <= SURELY_FINITE for value in largest)


def _magnitudes(layer: nn.Module) -> nn.Module:
    """The layer that adds up the magnitudes of what this one adds up, if it is given magnitudes."""
    result = copy.deepcopy(layer).double()
    with torch.no_grad():
        for name, tensor in result.state_dict().items():
            if name == "running_mean":
                tensor.copy_(-tensor.abs())  # it is subtracted
            elif name != "running_var":
                tensor.abs_()
    return result


def logits(module: nn.Module, inputs: Inputs) -> NDArray[np.float64]:
    """The logits (samples, classes) that a module gives for inputs, `finite`, in batches of `INFERENCE_BATCH`."""
    return finite(forward_in_batches(module, module, inputs))


def finite(found: NDArray[np.float32]) -> NDArray[np.float64]:
    """Logits of which NaN counts as 0 and infinity as the largest float32.

    So a hostile model, whose own weights overflow, has an accuracy and a loss like any other.
    """
    return np.nan_to_num(found, nan=0.0).astype(np.float64)


def strict_logits(module: nn.Module, data: LabelledData) -> NDArray[np.float64]:
    """Like `logits`, with the rule of `as_errors`."""
    found = forward_in_batches(module, module, data.inputs)
    return finite(found) if data.targets is not None else as_errors(found, data.labels)


def as_errors(found: NDArray[np.float32], labels: Labels) -> NDArray[np.float64]:
    """`finite` logits in which a sample without a finite largest logit is misclassified, with the largest loss.

    This is the rule of an experiment's scores. Minus infinity for some classes is a prediction: priors mask with it.
    """
    values = finite(found)
    if len(broken := np.flatnonzero(~np.isfinite(found.max(axis=1)))):
        record(Used.EVENT, Event.NON_FINITE)
        values[broken] = 0.0
        values[broken, labels[broken]] = np.finfo(np.float32).min
    return values


def inference_batch(module: nn.Module, inputs: Inputs) -> int:
    """`INFERENCE_BATCH`, or fewer samples if a user's model has large inputs, and at most `batch_limit`."""
    size = min(INFERENCE_BATCH, batch_limit(module) or INFERENCE_BATCH)
    max_values = _max_batch_values(module)
    return min(size, max(1, max_values // prod(inputs.shape[1:]))) if max_values else size


def batch_limit(module: nn.Module) -> int:
    """The task's batch size, if it bounds the module's passes; otherwise 0.

    A built-in network on the CPU has no bound: its memory is known, and small batches would slow it down.
    """
    size = current_batching().batch_size
    return size if size and (_max_batch_values(module) or next(module.parameters()).is_cuda) else 0


def _max_batch_values(module: nn.Module) -> int:
    return next((part.max_batch_values for part in module.modules() if isinstance(part, Classifier)), 0)


def forward_in_batches(
    module: nn.Module, layer: nn.Module, inputs: Inputs, chosen: NDArray[np.int64] | None = None
) -> NDArray[np.float32]:
    """The outputs of a part of a module, or of the module itself, in evaluation mode, for all or the chosen inputs."""
    size = inference_batch(module, inputs)
    parts = [slice(start, start + size) for start in range(0, len(inputs if chosen is None else chosen), size)]
    order = parts if chosen is None else [chosen[part] for part in parts]
    return forward_batches(module, layer, load_batches(inputs, order, next(module.parameters()).device))


def forward_batches(module: nn.Module, layer: nn.Module, batches: Iterable[Tree]) -> NDArray[np.float32]:
    """`forward_in_batches` for batches that are on the module's device."""
    device = next(module.parameters()).device
    module.eval()
    on_host: list[torch.Tensor] = []
    on_device: list[torch.Tensor] = []
    with torch.no_grad():  # a user's model may cache tensors, and those of `inference_mode` would break training
        for batch in batches:
            if on_device and device.type != "cpu" and len(on_device) * on_device[0].numel() > MAX_DEVICE_OUTPUTS:
                on_host.append(torch.cat(on_device).cpu())
                on_device.clear()
            with mixed_precision(device):
                output = layer(batch)
            # A view, such as the first token's embedding, would keep the whole activation in memory.
            on_device.append(full_precision(output).clone())
        last = torch.cat(on_device).cpu()
        return (torch.cat([*on_host, last]) if on_host else last).numpy()
