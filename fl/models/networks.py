"""The torch modules behind the architectures, and their tensors in and out as numpy arrays.

Importing this imports torch: only `architectures` does so, when a model is built. Tensor tables, sizes and
initial weights are in `architectures`, training in `fl.train`.
"""

import copy
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import lru_cache
from itertools import pairwise
from math import ceil, prod
from typing import Any, TypeVar, cast

import numpy as np
import torch
from torch import nn
from torch.overrides import TorchFunctionMode

from bflnode.fl.tensors.weights import Tensor, Tensors

from .convolution import skipping_padding
from .dimensions import (
    CNN_CHANNELS,
    CNN_KERNEL,
    CONVNET_CHANNELS,
    CONVNET_GRID,
    CONVNET_KERNEL,
    RESNET_CHANNELS,
    SPLINE_KNOTS,
    SPLINE_PEAK,
    Dimensions,
)

PIXEL_MEAN = 0.5
PIXEL_DEVIATION = 0.25
"""Roughly those of photographs scaled to [0, 1]. They are constants, so they reveal nothing about a site's data."""

NORM_GROUPS = 4


class Classifier(nn.Module):
    """A representation layer and a decision layer (BFLN 2024, section 3.2).

    Attributes:
        representation: (batch, channels, height, width) float32 to codes (batch, code length).
        decision: codes to logits (batch, classes).
        own_objective: replaces cross-entropy in training, for a user's model with its own loss.
        max_batch_values: the most input values in one pass of inference; 0 for no limit.
    """

    own_objective: Callable[[nn.Module, torch.Tensor, torch.Tensor], torch.Tensor] | None = None
    max_batch_values = 0

    def __init__(self, representation: nn.Module, decision: nn.Linear) -> None:
        super().__init__()
        self.representation = representation
        self.decision = decision

    def forward(self, inputs: torch.Tensor) -> torch.Tensor:
        """Logits (batch, classes)."""
        logits: torch.Tensor = self.decision(self.representation(inputs))
        return logits


class MlpRepresentation(nn.Module):
    """One hidden layer of rectified units: its activations are the code."""

    def __init__(self, inputs: int, code_length: int) -> None:
        super().__init__()
        self.hidden = nn.Linear(inputs, code_length)

    def forward(self, inputs: torch.Tensor) -> torch.Tensor:
        """Codes (batch, code length)."""
        return torch.relu(self.hidden(inputs.flatten(1)))


class SplineRepresentation(nn.Module):
    """A row followed by each input's spline basis: `fl.formulas.additive.with_basis` in exportable operations."""

    def __init__(self) -> None:
        super().__init__()
        # A natural cubic spline is a + b x + sum c_j (x - knot_j)₊³, with sum c_j = sum c_j knot_j = 0.
        knots = np.array(SPLINE_KNOTS)
        line = np.column_stack([np.ones_like(knots), knots])
        system = np.block([[np.maximum(knots[:, None] - knots, 0) ** 3, line], [line.T, np.zeros((2, 2))]])
        solved = torch.from_numpy(SPLINE_PEAK * np.linalg.inv(system)[:, : len(knots)])
        self.knots = torch.from_numpy(knots)
        self.cubic, self.constant, self.slope = solved[:-2].clone(), solved[-2].clone(), solved[-1].clone()

    def forward(self, inputs: torch.Tensor) -> torch.Tensor:
        """Codes (batch, code length). The cubes cancel, so they are computed in float64."""
        rows = inputs.flatten(1)
        values = rows.clamp(SPLINE_KNOTS[0], SPLINE_KNOTS[-1]).double().unsqueeze(2)
        knots, cubic, constant, slope = (
            one.to(rows.device) for one in (self.knots, self.cubic, self.constant, self.slope)
        )
        beyond = (values - knots).clamp(min=0)
        basis = (beyond * beyond * beyond) @ cubic + values * slope + constant
        return torch.cat([rows, basis.flatten(1).to(rows.dtype)], dim=1)


class CnnRepresentation(nn.Module):
    """Two convolutions with pooling, and a code layer of rectified units."""

    def __init__(self, input_shape: tuple[int, int, int], code_length: int) -> None:
        super().__init__()
        channels, height, width = input_shape
        padding = CNN_KERNEL // 2
        self.first = nn.Conv2d(channels, CNN_CHANNELS[0], CNN_KERNEL, padding=padding)
        self.second = nn.Conv2d(CNN_CHANNELS[0], CNN_CHANNELS[1], CNN_KERNEL, padding=padding)
        self.code = nn.Linear(CNN_CHANNELS[1] * (height // 4) * (width // 4), code_length)

    def forward(self, inputs: torch.Tensor) -> torch.Tensor:
        """Codes (batch, code length)."""
        hidden = torch.relu(halved(self.first(inputs)))
        hidden = torch.relu(halved(self.second(hidden)))
        return torch.relu(self.code(hidden.flatten(1)))


class ConvNetRepresentation(nn.Module):
    """Three blocks of convolution, max pooling, GroupNorm (Wu and He 2018) and ReLU on standardised pixels.

    Unlike BatchNorm, GroupNorm keeps no statistics of a client's data, which would differ under label skew.
    """

    def __init__(self, channels: int) -> None:
        super().__init__()
        self.convolutions = nn.ModuleList(
            nn.Conv2d(inputs, outputs, CONVNET_KERNEL, padding=CONVNET_KERNEL // 2, bias=False)
            for inputs, outputs in pairwise((channels, *CONVNET_CHANNELS))
        )
        self.norms = nn.ModuleList(nn.GroupNorm(NORM_GROUPS, outputs) for outputs in CONVNET_CHANNELS)

    def forward(self, inputs: torch.Tensor) -> torch.Tensor:
        """Embeddings (batch, code length)."""
        hidden = (inputs - PIXEL_MEAN) / PIXEL_DEVIATION
        for convolution, norm in zip(self.convolutions, self.norms, strict=True):
            hidden = torch.relu(norm(halved(convolution(hidden))))
        # Adaptive pooling would do, but it has no deterministic gradient on a GPU.
        sides = [int(side) for side in hidden.shape[2:]]
        strides = [max(1, side // CONVNET_GRID) for side in sides]
        kernel = [max(1, side - (CONVNET_GRID - 1) * stride) for side, stride in zip(sides, strides, strict=True)]
        return nn.functional.max_pool2d(hidden, kernel, strides).flatten(1)


def halved(inputs: torch.Tensor) -> torch.Tensor:
    """The largest of each 2x2 square, as `max_pool2d(inputs, 2)` gives it.

    On a CPU torch's own kernel is fast in the layout for training alone (`laid_out_for_training`), so predictions take
    maxima.

    Args:
        inputs: (batch, channels, height, width) float32.
    """
    if torch.is_grad_enabled() or inputs.is_cuda or inputs.shape[2] % 2 or inputs.shape[3] % 2:
        return nn.functional.max_pool2d(inputs, 2)
    columns = torch.maximum(inputs[:, :, 0::2], inputs[:, :, 1::2])
    return torch.maximum(columns[..., 0::2], columns[..., 1::2])


@contextmanager
def laid_out_for_training(module: nn.Module, image_size: tuple[int, int] | None = None) -> Iterator[None]:
    """Speed up training on a CPU: small convolutional networks become channels-last, and a ResNet skips its padding.

    Afterwards the usual layout is back: last bits depend on it, and nodes compare what models predict. A channels-last
    ResNet would train another 10 % faster, but with three times the rounding error.

    Args:
        module: changed in place, as are the networks inside it.
        image_size: height and width of the inputs. Without it, a ResNet is left as it is.
    """
    sides = list(image_size or ())  # a user's own model may have any number
    with ExitStack() as undo:
        for part in module.modules():
            if isinstance(part, (CnnRepresentation, ConvNetRepresentation)) and next(part.parameters()).is_cpu:
                part.to(memory_format=torch.channels_last)
                undo.callback(part.to, memory_format=torch.contiguous_format)
            elif image_size and len(sides) == 2 and _is_resnet(part) and next(part.parameters()).is_cpu:
                undo.enter_context(skipping_padding(_resnet_input_sizes(part, image_size)))
        yield


def _resnet_input_sizes(network: nn.Module, image_size: tuple[int, int]) -> dict[nn.Conv2d, list[int]]:
    """The first stage has a quarter of the image's sides, and each later one halves them as it doubles the channels."""
    return {
        layer: [ceil(side / 4 * RESNET_CHANNELS[0] / layer.in_channels) for side in image_size]
        for layer in network.modules()
        if isinstance(layer, nn.Conv2d) and layer.in_channels in RESNET_CHANNELS
    }


def _is_resnet(module: nn.Module) -> bool:
    """By name, because importing torchvision takes 2 s."""
    return (type(module).__module__, type(module).__name__) == ("torchvision.models.resnet", "ResNet")


def build_classifier(architecture: Dimensions) -> Classifier:
    """A module of this architecture; the values of its tensors mean nothing, no random generator is touched."""
    return _copied(_template(architecture), lambda _, own: torch.empty_like(own))


def load_classifier(architecture: Dimensions, tensors: Tensors, device: torch.device | None = None) -> Classifier:
    """A module of this architecture with copies of tensors, which are of its table; by default on the CPU."""
    is_on_cpu = device is None or device.type == "cpu"
    if hasattr(architecture, "with_tensors"):  # a user's own network
        module = cast(Classifier, architecture.with_tensors(tensors))
        return module if is_on_cpu else module.to(device)
    if is_on_cpu:
        return _copied(_template(architecture), lambda name, _: torch.from_numpy(np.array(tensors[name])))

    def uploaded(name: str, _: torch.Tensor) -> torch.Tensor:
        return torch.tensor(np.require(tensors[name], requirements="C"), device=device)

    return _copied(_template(architecture), uploaded)


Module = TypeVar("Module", bound=nn.Module)


def _copied(module: Module, tensor: Callable[[str, torch.Tensor], torch.Tensor], prefix: str = "") -> Module:
    """A module like this with other tensors, made of names and its own; `copy.deepcopy` takes several times as long."""
    result = module.__new__(type(module))
    own = vars(result)
    for name, value in vars(module).items():
        own[name] = value.copy() if isinstance(value, (dict, set)) else value
    for name, parameter in module._parameters.items():
        if parameter is not None:
            result._parameters[name] = nn.Parameter(tensor(prefix + name, parameter))
    for name, buffer in module._buffers.items():
        if buffer is not None:
            result._buffers[name] = tensor(prefix + name, buffer)
    for name, child in module._modules.items():
        if child is not None:
            result._modules[name] = _copied(child, tensor, f"{prefix}{name}.")
    return result


class _SkipInitialisers(TorchFunctionMode):
    def __torch_function__(self, func: Any, _types: Any, args: Any = (), kwargs: Any = None) -> Any:
        if getattr(func, "__module__", "") == nn.init.__name__:
            return args[0] if args else kwargs["tensor"]
        return func(*args, **(kwargs or {}))


@contextmanager
def empty_layers() -> Iterator[None]:
    """Make layers on the meta device, and skip their random initialisers, which import sympy there."""
    with torch.device("meta"), _SkipInitialisers():
        yield


@lru_cache(maxsize=8)
def _template(architecture: Dimensions) -> Classifier:
    """A module to copy, which takes a fraction of the time of making it.

    `Module.to_empty` does the same for the tensors, and imports sympy for it: 0.7 s.
    """
    with empty_layers():
        decision = nn.Linear(architecture.code_length, architecture.classes)
        classifier = Classifier(_representation(architecture), decision)
    for module in classifier.modules():
        for name, parameter in module.named_parameters(recurse=False):
            module.register_parameter(name, nn.Parameter(torch.empty(parameter.shape)))
        for name, buffer in module.named_buffers(recurse=False):
            module.register_buffer(name, torch.empty(buffer.shape, dtype=buffer.dtype))
    return classifier


def has_hooks(module: nn.Module) -> bool:
    """Whether a layer or parameter has a hook or a replaced `forward`, which only PyTorch's eager mode would run."""
    for layer in module.modules():
        if layer._forward_hooks or layer._forward_pre_hooks or layer._backward_hooks or layer._backward_pre_hooks:
            return True
        if "forward" in vars(layer):
            return True
        for tensor in layer._parameters.values():
            if tensor is not None and (tensor._backward_hooks or tensor._post_accumulate_grad_hooks):
                return True
    return False


def get_tensors(module: nn.Module) -> dict[str, Tensor]:
    """Copies of all tensors of a module, by name."""
    return {
        name: tensor.detach().to("cpu", copy=True, memory_format=torch.contiguous_format).numpy()
        for name, tensor in module.state_dict(keep_vars=True).items()
    }


def is_finite(tensor: torch.Tensor) -> bool:
    """Whether all values are finite. A finite sum proves it, in a tenth of the time of `isfinite`."""
    return bool(tensor.sum().isfinite() or tensor.isfinite().all())


def set_tensors(classifier: Classifier, tensors: Tensors) -> None:
    """Copy tensors into a module.

    Raises:
        ValueError: names or shapes aren't exactly its own.
    """
    state: dict[str, torch.Tensor] = classifier.state_dict()
    if {name: tensor.shape for name, tensor in tensors.items()} != {
        name: tuple(own.shape) for name, own in state.items()
    }:
        raise ValueError(
            f"a module with the tensors {', '.join(state)} cannot take {', '.join(tensors)} of these shapes"
        )
    for name, own in state.items():
        array = np.require(tensors[name], requirements=("W", "A", "C"))  # copies only what torch cannot take
        own.copy_(torch.from_numpy(array))


def interpolated(start: nn.Module, end: nn.Module, share: float) -> nn.Module:
    """A module like `end` with the floats `start + share (end - start)`; 1 is `end` itself, 0 predicts as `start` does.

    A tensor that is the same in both stays: there is nothing between two infinities, as in a label prior. Integers are
    those of `end`.

    Raises:
        ValueError: the two have other tensors.
    """
    if share == 1 or start is end:
        return end
    result, before = copy.deepcopy(end), start.state_dict()
    after = result.state_dict()
    if {name: (own.shape, own.dtype) for name, own in before.items()} != {
        name: (own.shape, own.dtype) for name, own in after.items()
    }:
        raise ValueError("the trained model and its base model have different tensors: use an interpolation of 1")
    for name, tensor in after.items():
        if tensor.is_floating_point() and not torch.equal(tensor, before[name]):
            tensor.lerp_(before[name], 1 - share)
    return result


def _representation(architecture: Dimensions) -> nn.Module:
    match architecture.name:
        case "linear":
            return nn.Flatten()
        case "splines":
            return SplineRepresentation()
        case "mlp":
            return MlpRepresentation(prod(architecture.input_shape), architecture.code_length)
        case "cnn":
            return CnnRepresentation(architecture.input_shape, architecture.code_length)
        case "convnet":
            return ConvNetRepresentation(architecture.input_shape[0])
        case "resnet18":
            return _resnet_representation(architecture)
        case unknown:
            raise AssertionError(f"architecture {unknown} has a table but no module")


def _resnet_representation(architecture: Dimensions) -> nn.Module:
    """ResNet-18 of torchvision with the code as its classes; its first layer follows the number of channels."""
    with torch.device("cpu"):  # what modules make when they are imported is no part of a classifier
        from torchvision.models import resnet18  # brings torch's compiler along, 2 s: only for those who need it

    network: nn.Module = resnet18(weights=None, num_classes=architecture.code_length)
    channels = architecture.input_shape[0]
    network.conv1 = nn.Conv2d(channels, RESNET_CHANNELS[0], kernel_size=7, stride=2, padding=3, bias=False)
    return network
