"""Published models of other projects as models of the network to start from.

ResNet-18 comes from torchvision, timm and those who keep their names, trained on ImageNet's thousand classes. A network
has other classes and a short code, so of the published last layer remain the directions in which photographs differ
most. Images go from 0 to 1 here; that they were normalised before is made part of the first layer. Files of the network
itself are in `weights`.
"""

import numpy as np
import safetensors
from numpy.typing import NDArray

from bflnode.fl.tensors.weights import DType, Tensor, parse, serialize

from .architectures import Architecture, architecture
from .model_file import ModelFileError, read_tensors

MEANS = np.array([0.485, 0.456, 0.406])
DEVIATIONS = np.array([0.229, 0.224, 0.225])
"""Of ImageNet's colours, by which all of these models normalise."""

GREY = 1
"""Channels of an image whose colours are all the same."""

LENGTH = 3.0
"""Codes are so many times as long as published logits are spread, which makes them 5 to 8 long. From shorter ones
private training learns too slowly, since it cuts each gradient to a length."""

GRID = 2**16
"""Directions are rounded to this part of 1. Their last digits depend on the processor, and founders of a network find
them each for itself."""

_ROOT = "representation."
_FIRST, _NORMALISED, _LAST = "conv1.weight", "bn1.running_mean", "fc.weight"
"""Published tensors that change."""


def adopted(content: bytes, chosen: Architecture) -> bytes | None:
    """Canonical weights whose representation is a published model's; None if it isn't one for this architecture.

    The decision layer knows nothing yet.

    Args:
        content: a safetensors file.
        chosen: ResNet-18 of colour or grey images.
    """
    channels = chosen.input_shape[0]
    found = _published(content) if chosen.name == "resnet18" and channels in (GREY, len(MEANS)) else None
    if found is None:
        return None
    scaled = found[_FIRST] / DEVIATIONS[:, None, None]
    changed = {
        _FIRST: scaled if channels > GREY else scaled.sum(axis=1, keepdims=True),
        _NORMALISED: found[_NORMALISED] + np.einsum("ocyx,c->o", scaled, MEANS),
        _LAST: _projection(found[_LAST], chosen),
        "fc.bias": np.zeros(chosen.code_length),
    }
    tensors: dict[str, Tensor] = {}
    for spec in chosen.table.tensors:
        tensor = (found | changed).get(spec.name.removeprefix(_ROOT), np.zeros(spec.shape))
        tensors[spec.name] = tensor.astype(spec.dtype.numpy)
    return serialize(tensors)


def _published(content: bytes) -> dict[str, NDArray[np.float64]] | None:
    """The tensors of a ResNet-18 of colour images, whatever its classes."""
    try:
        found = {name: tensor.astype(np.float64) for name, tensor in read_tensors(content).items()}
    except (safetensors.SafetensorError, ModelFileError):
        return None
    parts = (spec for spec in architecture("resnet18/3x32x32/2").table.tensors if spec.name.startswith(_ROOT))
    shapes = {spec.name.removeprefix(_ROOT): spec.shape for spec in parts if spec.dtype is DType.F32}
    shapes |= {name: (*found.get(name, np.empty(0)).shape[:1], *shapes[name][1:]) for name in (_LAST, "fc.bias")}
    is_whole = all(name in found and found[name].shape == shape for name, shape in shapes.items())
    return found if is_whole and all(np.isfinite(tensor).all() for tensor in found.values()) else None


def _projection(decision: NDArray[np.float64], chosen: Architecture) -> NDArray[np.float64]:
    """The embedding layer. A checkpoint with few classes has too few directions; the other rows start at random."""
    directions = _directions(decision, chosen.code_length)
    if len(directions) == chosen.code_length:
        return directions
    drawn = parse(chosen.initial_weights(0), chosen.table)[_ROOT + _LAST]
    return np.concatenate([directions, drawn[len(directions) :].astype(np.float64)])


def _directions(decision: NDArray[np.float64], count: int) -> NDArray[np.float64]:
    """What tells most of the published classes apart, (count, features); the longest part of each is positive."""
    _, sizes, directions = np.linalg.svd(decision - decision.mean(axis=0), full_matrices=False)
    found = LENGTH * sizes[:count, None] * directions[:count] / np.sqrt(len(decision))
    longest = np.abs(found).argmax(axis=1, keepdims=True)
    rounded: NDArray[np.float64] = np.round(found * np.sign(np.take_along_axis(found, longest, axis=1)) * GRID) / GRID
    return rounded
