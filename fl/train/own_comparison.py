"""Compares an optimiser step of the module that bflnode trains with one of the builder's own. Imports torch."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace

import torch
from torch import nn

from bflnode.fl.models.batches import Tree, cloned
from bflnode.fl.models.own_network import OwnClassifier, OwnModelError, OwnNetwork
from bflnode.fl.models.own_state import named_tensors
from bflnode.fl.support.devices import FIXED_BATCHING, batching
from bflnode.fl.support.seeding import seeded

from .objectives import cross_entropy

TOLERANCE = 1e-4
"""Relative to a tensor's largest value. Both steps run the same kernels, so they are usually equal bit for bit."""

LEARNING_RATE = 0.01

SCALE, SHIFT = 1.1, 0.01
"""Move the weights, as received ones have moved. Code that still reads the template's then gives another result."""


@dataclass(frozen=True, slots=True)
class _Step:
    gradients: dict[str, torch.Tensor]
    tensors: dict[str, torch.Tensor]


def compare_step(network: OwnNetwork, batch: tuple[Tree, Tree]) -> None:
    """Raise `OwnModelError` if the two differ on a batch on the CPU. The message quotes no value.

    A model that differs from itself, or that cannot take the step here, is accepted.
    """
    network = replace(network, is_channels_last=False)  # dropout draws in the order of memory
    try:
        trained = _step(network.build(shares_frozen=False), batch)
        plain = _plain_step(network, batch)
        if not (name := _difference(trained, plain)) or _difference(plain, _plain_step(network, batch)):
            return
    except Exception:  # noqa: BLE001 - it may need a GPU or a larger batch; training reports any real failure
        return
    raise OwnModelError(
        f"bflnode's copy of the model trains {name} differently than the result of build_model does: let build_model "
        "make a new model in each call, and reach its tensors through self, not through a closure or a global "
        "variable; or define train"
    )


def _plain_step(network: OwnNetwork, batch: tuple[Tree, Tree]) -> _Step:
    model = network.factory.built(0)
    with _restored(model):  # it may be the template
        return _step(network.wrapped(model), batch)


def _step(module: OwnClassifier, batch: tuple[Tree, Tree]) -> _Step:
    """One step of the user's optimiser, or else of gradient descent."""
    parameters = {name: tensor for name, tensor in module.model.named_parameters() if tensor.requires_grad}
    for parameter in parameters.values():
        parameter.data.mul_(SCALE).add_(SHIFT)
    inputs, targets = cloned(batch)
    targets = targets if module.own_objective else targets.flatten().long()
    with seeded(0), batching(FIXED_BATCHING), torch.enable_grad():
        optimiser = module.train().start_trial(LEARNING_RATE)

        def backward() -> torch.Tensor:
            optimiser.zero_grad()
            loss = cross_entropy(module, inputs, targets)
            torch.autograd.backward(loss)
            return loss.detach()

        if optimiser.needs_closure:
            optimiser.step_with(backward)
        else:
            backward()
        gradients = {name: _values(tensor.grad) for name, tensor in parameters.items() if tensor.grad is not None}
        if optimiser.optimisers and not optimiser.needs_closure:
            optimiser.step()
        for name, gradient in () if optimiser.optimisers else gradients.items():
            parameters[name].data.sub_(gradient, alpha=LEARNING_RATE)
    return _Step(gradients, {name: _values(tensor) for name, tensor in module.state_dict().items()})


def _values(tensor: torch.Tensor) -> torch.Tensor:
    return tensor.detach().to_dense().float().nan_to_num()


def _difference(step: _Step, other: _Step) -> str:
    """The name of a tensor that the steps treat differently; empty if there is none."""
    if unshared := step.gradients.keys() ^ other.gradients.keys():
        return min(unshared)
    # A gradient that should be 0, such as that of a bias before BatchNorm, is rounding noise, which Adam magnifies.
    noise = TOLERANCE * max((gradient.norm().item() for gradient in step.gradients.values()), default=0)
    for name, gradient in step.gradients.items():
        if (gradient - other.gradients[name]).norm() > noise:
            return name
    for name, tensor in step.tensors.items():
        is_compared = step.gradients[name] == other.gradients[name] if name in step.gradients else True
        if ((tensor - other.tensors[name]) * is_compared).norm() > TOLERANCE * LEARNING_RATE * (1 + tensor.norm()):
            return name
    return ""


@contextmanager
def _restored(model: nn.Module) -> Iterator[None]:
    """Afterwards, the module has its present attributes, trained parameters and buffers, and no gradients."""
    attributes = [(vars(layer), dict(vars(layer)), dict(layer._buffers)) for layer in model.modules()]
    tensors = named_tensors(model).values()
    changing = [tensor for tensor in tensors if tensor.requires_grad or not isinstance(tensor, nn.Parameter)]
    values = [(tensor, tensor.detach().clone()) for tensor in changing]
    try:
        yield
    finally:
        for present, earlier, buffers in attributes:
            present.clear()
            present.update(earlier)
            present["_buffers"].update(buffers)
        for tensor, value in values:
            tensor.data.copy_(value)
        model.zero_grad()
