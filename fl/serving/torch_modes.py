"""Makes a loaded model's predictions independent of the caller's autocast and autograd modes. Imports torch."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Any

import torch
from numpy.typing import NDArray
from torch import nn

from bflnode.fl.models.batches import Tree, map_tensors
from bflnode.fl.support.threads import single_threaded_openmp

_AUTOCAST_DEVICES = ("cpu", "cuda", "mps", "xpu")


@contextmanager
def prediction_mode() -> Iterator[None]:
    """No gradients and no autocast. Inference mode is off as well, because it would prevent `recorded_graph`."""
    with ExitStack() as modes, torch.inference_mode(False), torch.no_grad():
        for device in filter(torch.is_autocast_enabled, _AUTOCAST_DEVICES):
            modes.enter_context(torch.autocast(device, enabled=False))
        yield


@contextmanager
def single_threaded_torch() -> Iterator[None]:
    """Run torch's kernels on the calling thread. `torch.set_num_threads` would also affect the caller's new threads."""
    torch.get_num_threads()  # torch sets a thread's count on first use, which would undo the limit
    with single_threaded_openmp("torch"):
        yield


@contextmanager
def recorded_graph(module: nn.Module) -> Iterator[None]:
    """Within `prediction_mode`, record the autograd graph of a module, also after `requires_grad_(False)`."""
    floats = [one for one in module.parameters() if one.is_floating_point() and not one.is_inference()]
    frozen = [] if any(one.requires_grad for one in floats) else floats
    try:
        for parameter in frozen:
            parameter.requires_grad_(True)
        with torch.set_grad_enabled(True):
            yield
    finally:
        for parameter in frozen:
            parameter.requires_grad_(False)


def without_inference_tensors(inputs: Tree) -> Tree:
    """Within `prediction_mode`, copy the tensors that were made in inference mode: autograd rejects them."""
    found: list[bool] = []

    def copied(tensor: torch.Tensor) -> torch.Tensor:
        found.append(tensor.is_inference())
        return tensor.clone() if found[-1] else tensor

    result = map_tensors(copied, inputs)
    return result if any(found) else inputs


def as_array(outputs: torch.Tensor) -> NDArray[Any]:
    """Outputs from any device, in at least float32: NumPy has no bfloat16."""
    return outputs.to(torch.promote_types(outputs.dtype, torch.float32)).numpy(force=True)
