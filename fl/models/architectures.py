"""The architectures a task can name, and the exact tensors each of them has; no torch until a model is built.

An architecture id is `<name>/<channels>x<height>x<width>/<classes>`, for example `mlp/1x8x8/10`. It names
built-in code and is never code itself. Every architecture is a representation layer, which turns a sample
into a code, and a decision layer, which turns the code into one logit a class (BFLN 2024, section 3.2).
`linear` is a decision layer alone: its code is the sample itself. `linear/1x1xD/1` is linear regression.
`trees` are gradient-boosted trees (see `forest`); their id ends in `/<trees>x<depth>`, such as `trees/1x1x9/2/49x6`.
`splines` is `linear` on a table's row and its spline basis; see `fl.formulas.additive`.
`gam` adds a curve for each column of a table and a surface for some pairs of columns; see `gam`.

Here belong the grammar of ids, tensor tables and initial weights. The torch modules are in `networks`.
A node that doesn't train knows sizes, tables and initial weights from here without importing torch;
a test proves that the tables equal the modules' own.
"""

import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from functools import lru_cache
from itertools import pairwise
from math import prod, sqrt
from typing import TYPE_CHECKING

import numpy as np

from bflnode.fl.tensors.weights import DType, Tensor, TensorSpec, TensorTable, expected_size, parse, serialize

from . import forest, gam
from .dimensions import (
    CNN_CHANNELS,
    CNN_KERNEL,
    CONVNET_CHANNELS,
    CONVNET_GRID,
    CONVNET_KERNEL,
    CONVNET_REDUCTION,
    RESNET_CHANNELS,
    SPLINE_KNOTS,
)
from .model_file import without_description
from .roles import TensorRoles, roles_by_name

if TYPE_CHECKING:
    from .networks import Classifier

MAX_CHANNELS = 16
"""Colour images have 3, multispectral ones up to 13."""

MAX_SIDE = 256
"""Pixels: ImageNet's usual side is 224."""

MAX_ROW = 4096
"""Numbers in a row of a table, which is one pixel high: columns with a number for each of their levels."""

MIN_SIDE_CNN = 4
"""Two poolings by two leave at least one pixel."""

MAX_CLASSES = 1000
"""ImageNet's."""

CONVNET = "convnet"
"""The name of three convolutions with GroupNorm."""

NAMES = ("linear", "mlp", "cnn", "resnet18", CONVNET)
"""The names an architecture id can start with."""

SPLINES = "splines"
"""The name of an additive model for tables, which only Newton's method fits."""

ALL_NAMES = (*NAMES, SPLINES, forest.TREES, gam.GAM)
"""With the architectures that are not trained by gradient steps."""

DENSE = ("linear", "mlp")
"""Those of dense layers alone: they learn tables, and can be trained privately."""

OWN = "own"
"""The name of a user's own module; see `own_network`."""

MASKED_BIAS = -(2.0**20)
"""The bias of a class that a personalised export rules out: a model file cannot hold minus infinity."""

CODE_LENGTH_MLP = 64
CODE_LENGTH_CNN = 32
CODE_LENGTH_RESNET = 32
"""The code length of BFLN's public baselines for ten classes."""

CODE_LENGTH_RESNET_MANY = 50
"""The code length of BFLN's public baselines for a hundred classes."""

MANY_CLASSES = 100
"""From so many classes on, ResNet-18 has the longer code."""

_ID = re.compile(r"([a-z][a-z0-9]{0,15})/(N)x(N)x(N)/(N)(?:/(N)x(N))?".replace("N", "[1-9][0-9]{0,3}"))


class UnknownArchitecture(ValueError):
    """An architecture id that is malformed, or names nothing built in."""


@dataclass(frozen=True, slots=True)
class _Start:
    """How a tensor starts: uniform in [centre - bound, centre + bound]; a bound of 0 makes it constant."""

    centre: float = 0.0
    bound: float = 0.0


@dataclass(frozen=True, slots=True)
class _Layer:
    """One tensor with its start."""

    spec: TensorSpec
    start: _Start


@dataclass(frozen=True, slots=True)
class Architecture:
    """A built-in model family with fixed shapes.

    Attributes:
        id: the architecture id.
        name: the first part of the id.
        input_shape: channels, height, width.
        classes: number of logits.
        code_length: dimensions of a representation.
        table: every tensor of the model, BatchNorm's buffers included.
        size_bytes: exact size of a weights file.
        trees: the number of boosted trees; 0 for a neural network.
        depth: the levels of splits in each tree.
    """

    id: str
    name: str
    input_shape: tuple[int, int, int]
    classes: int
    code_length: int
    table: TensorTable
    size_bytes: int
    _layers: tuple[_Layer, ...]
    trees: int = 0
    depth: int = 0

    @property
    def roles(self) -> TensorRoles:
        """The classifier head and BatchNorm's statistics."""
        return roles_by_name(spec.name for spec in self.table.tensors)

    @property
    def _is_stepwise(self) -> bool:
        """Whether it looks its outputs up by the bins of a row's values, so that a rounding error can change them."""
        return self.name in (forest.TREES, gam.GAM)

    def initial_weights(self, seed: int) -> bytes:
        """Weights to start from: the same bytes for a seed on every machine, whatever the version of torch.

        Layers start uniform with the variance torch and torchvision give them: bound 1/sqrt(fan in) for
        linear layers and the small CNN, He et al. 2015 by fan out for ResNet's convolutions (torchvision
        draws these from a normal distribution; a uniform one of the same variance needs no
        logarithm, which differs between platforms in the last bit).

        Args:
            seed: 0 or more.

        Returns:
            Canonical weights.
        """
        generator = np.random.Generator(np.random.PCG64(seed))
        tensors: dict[str, Tensor] = {}
        for layer in self._layers:
            spec, start = layer.spec, layer.start
            if start.bound:
                drawn = start.centre + start.bound * (2.0 * generator.random(spec.shape) - 1.0)
                tensors[spec.name] = drawn.astype(np.float32)
            else:
                tensors[spec.name] = np.full(spec.shape, start.centre, spec.dtype.numpy)
        return serialize(tensors)

    def build(self) -> "Classifier":
        """A torch module of this architecture, whose tensors are not initialised to anything useful."""
        from .networks import build_classifier

        if self._is_stepwise:
            return self.load(self.initial_weights(0))
        return build_classifier(self)

    def load(self, model: bytes | memoryview) -> "Classifier":
        """A torch module with the weights given, which may have the metadata that `bflnode model get` adds.

        Raises:
            InvalidWeights: the bytes are not canonical weights of this architecture.
        """
        from .networks import load_classifier

        tensors = parse(without_description(model), self.table)
        if self.trees:
            from .forest_module import load_forest

            return load_forest(tensors)
        if self.name == gam.GAM:
            from ._gam_module import load_gam

            return load_gam(tensors)
        return load_classifier(self, tensors)

    def load_in_turn(self, models: Iterable[bytes | memoryview]) -> "Iterator[Classifier]":
        """`load` for each model, for inference only. A module is valid until the next is taken, which may reuse it.

        Raises:
            InvalidWeights: as `load` does.
        """
        if self.trees or self.name == gam.GAM or hasattr(self, "with_tensors"):  # not just copies of the tensors
            yield from map(self.load, models)
            return
        from .networks import build_classifier

        classifier = build_classifier(self)
        targets = {name: tensor.numpy() for name, tensor in classifier.state_dict().items()}
        for model in models:
            tensors = parse(without_description(model), self.table)
            for name, target in targets.items():
                target[...] = tensors[name]
            yield classifier

    def dump(self, classifier: "Classifier") -> bytes:
        """The canonical weights of a torch module.

        Raises:
            InvalidWeights: a tensor has a NaN or an infinity.
        """
        return serialize({name: own.numpy(force=True) for name, own in classifier.state_dict(keep_vars=True).items()})


@lru_cache(maxsize=64)
def architecture(architecture_id: str) -> Architecture:
    """The architecture an id names.

    Args:
        architecture_id: `<name>/<channels>x<height>x<width>/<classes>`, no leading zeros.

    Raises:
        UnknownArchitecture: the id is malformed, out of range or names no architecture; the message says which.
    """
    match = _ID.fullmatch(architecture_id)
    if match is None or (match[6] and match[1] != forest.TREES):
        raise UnknownArchitecture(
            f"{architecture_id[:80]!r} is not an architecture id: write <name>/<channels>x<height>x<width>/<classes>, "
            f"for example mlp/1x8x8/10; names are {', '.join(NAMES)}"
        )
    name = match[1]
    input_shape = (int(match[2]), int(match[3]), int(match[4]))
    classes = int(match[5])
    if name not in ALL_NAMES:
        raise UnknownArchitecture(f"there is no architecture {name!r}; names are {', '.join(ALL_NAMES)}")
    _refuse_out_of_range(name, input_shape, classes)
    body: tuple[_Layer, ...]
    trees = depth = 0
    match name:
        case forest.TREES:
            trees, depth = int(match[6] or forest.DEFAULT_TREES), int(match[7] or forest.DEFAULT_DEPTH)
            body, code_length = _forest_layers(input_shape, classes, trees, depth), forest.score_count(classes)
        case gam.GAM:
            body, code_length = _gam_layers(input_shape, classes), input_shape[2] + forest.score_count(classes)
        case "linear":
            body, code_length = (), prod(input_shape)
        case "splines":
            body, code_length = (), prod(input_shape) * (1 + len(SPLINE_KNOTS))
        case "mlp":
            body, code_length = _mlp_layers(input_shape), CODE_LENGTH_MLP
        case "cnn":
            body, code_length = _cnn_layers(input_shape), CODE_LENGTH_CNN
        case "convnet":
            regions = prod(min(CONVNET_GRID, side // CONVNET_REDUCTION) for side in input_shape[1:])
            body, code_length = _convnet_layers(input_shape[0]), CONVNET_CHANNELS[-1] * regions
        case _:
            code_length = CODE_LENGTH_RESNET_MANY if classes >= MANY_CLASSES else CODE_LENGTH_RESNET
            body = _resnet_layers(input_shape[0], code_length)
    # Without a layer below it the best start for a decision is none: every class alike.
    decision = _linear("decision", code_length, classes, None if body and name in NAMES else _Start())
    layers = tuple(sorted((*body, *decision), key=lambda layer: layer.spec.name))
    table = TensorTable(tuple(layer.spec for layer in layers))
    return Architecture(
        id=architecture_id,
        name=name,
        input_shape=input_shape,
        classes=classes,
        code_length=code_length,
        table=table,
        size_bytes=expected_size(table),
        _layers=layers,
        trees=trees,
        depth=depth,
    )


def _refuse_out_of_range(name: str, input_shape: tuple[int, int, int], classes: int) -> None:
    channels, height, width = input_shape
    if channels > MAX_CHANNELS:
        raise UnknownArchitecture(f"{channels} channels, at most {MAX_CHANNELS} are supported")
    is_row = channels == height == 1 and name in (*DENSE, SPLINES, forest.TREES, gam.GAM)
    if name == SPLINES and not is_row:
        raise UnknownArchitecture("splines are for tables: give a schema, or choose another architecture")
    if is_row and width > MAX_ROW:
        raise UnknownArchitecture(f"rows of {width} numbers, at most {MAX_ROW} are supported")
    if max(height, width) > MAX_SIDE and not is_row:
        raise UnknownArchitecture(f"images of {height}x{width} pixels, at most {MAX_SIDE}x{MAX_SIDE} are supported")
    if min(height, width) < (least := {"cnn": MIN_SIDE_CNN, CONVNET: CONVNET_REDUCTION}.get(name, 1)):
        raise UnknownArchitecture(f"images of {height}x{width} pixels, {name} needs {least}x{least}")
    is_regression = is_row and name in ("linear", SPLINES, forest.TREES, gam.GAM) and classes == 1
    if not 2 <= classes <= MAX_CLASSES and not is_regression:
        raise UnknownArchitecture(f"{classes} classes, between 2 and {MAX_CLASSES} are supported")


def _forest_layers(input_shape: tuple[int, int, int], classes: int, trees: int, depth: int) -> tuple[_Layer, ...]:
    if input_shape[:2] != (1, 1):
        raise UnknownArchitecture("trees are for tables: give a schema, or choose another architecture")
    if classes > forest.MAX_CLASSES:
        raise UnknownArchitecture(f"trees take at most {forest.MAX_CLASSES} classes, not {classes}: merge some")
    if trees > forest.MAX_TREES or depth > forest.MAX_DEPTH:
        most = f"{forest.MAX_TREES} of depth {forest.MAX_DEPTH}"
        raise UnknownArchitecture(f"{trees} trees of depth {depth}, at most {most} are supported")
    return tuple(_Layer(spec, _Start()) for spec in forest.forest_tensors(input_shape[2], classes, trees, depth))


def _gam_layers(input_shape: tuple[int, int, int], classes: int) -> tuple[_Layer, ...]:
    if input_shape[:2] != (1, 1):
        raise UnknownArchitecture("gam is for tables: give a schema, or choose another architecture")
    if classes > gam.MAX_CLASSES:
        raise UnknownArchitecture(f"gam takes at most {gam.MAX_CLASSES} classes, not {classes}: merge some")
    return tuple(_Layer(spec, _Start()) for spec in gam.gam_tensors(input_shape[2], classes))


def _mlp_layers(input_shape: tuple[int, int, int]) -> tuple[_Layer, ...]:
    """One hidden layer, which is the code."""
    return _linear("representation.hidden", prod(input_shape), CODE_LENGTH_MLP)


def _cnn_layers(input_shape: tuple[int, int, int]) -> tuple[_Layer, ...]:
    """Two convolutions, each with a pooling by two, and a code layer."""
    channels, height, width = input_shape
    first, second = CNN_CHANNELS
    pixels = (height // 4) * (width // 4)
    return (
        *_convolution("representation.first", channels, first, CNN_KERNEL),
        *_convolution("representation.second", first, second, CNN_KERNEL),
        *_linear("representation.code", second * pixels, CODE_LENGTH_CNN),
    )


def _convnet_layers(channels: int) -> tuple[_Layer, ...]:
    """Three convolutions without bias, each with a GroupNorm."""
    layers: list[_Layer] = []
    for block, (inputs, outputs) in enumerate(pairwise((channels, *CONVNET_CHANNELS))):
        weight, _ = _convolution(f"representation.convolutions.{block}", inputs, outputs, CONVNET_KERNEL)
        layers += (weight, *_scale_and_shift(f"representation.norms.{block}", outputs))
    return tuple(layers)


def _resnet_layers(channels: int, code_length: int) -> tuple[_Layer, ...]:
    """ResNet-18 as torchvision has it (He et al. 2016); its last layer gives the code."""
    root = "representation"
    layers = [_resnet_convolution(f"{root}.conv1", channels, RESNET_CHANNELS[0], 7)]
    layers += _batch_norm(f"{root}.bn1", RESNET_CHANNELS[0])
    inputs = RESNET_CHANNELS[0]
    for stage, outputs in enumerate(RESNET_CHANNELS, start=1):
        for block in range(2):
            path = f"{root}.layer{stage}.{block}"
            layers.append(_resnet_convolution(f"{path}.conv1", inputs, outputs, 3))
            layers += _batch_norm(f"{path}.bn1", outputs)
            layers.append(_resnet_convolution(f"{path}.conv2", outputs, outputs, 3))
            layers += _batch_norm(f"{path}.bn2", outputs)
            if inputs != outputs:
                layers.append(_resnet_convolution(f"{path}.downsample.0", inputs, outputs, 1))
                layers += _batch_norm(f"{path}.downsample.1", outputs)
            inputs = outputs
    layers += _linear(f"{root}.fc", RESNET_CHANNELS[-1], code_length)
    return tuple(layers)


def _linear(path: str, inputs: int, outputs: int, start: _Start | None = None) -> tuple[_Layer, ...]:
    start = start or _Start(bound=1.0 / sqrt(inputs))
    return (
        _Layer(TensorSpec(f"{path}.weight", DType.F32, (outputs, inputs)), start),
        _Layer(TensorSpec(f"{path}.bias", DType.F32, (outputs,)), start),
    )


def _convolution(path: str, inputs: int, outputs: int, kernel: int) -> tuple[_Layer, ...]:
    start = _Start(bound=1.0 / sqrt(inputs * kernel * kernel))
    return (
        _Layer(TensorSpec(f"{path}.weight", DType.F32, (outputs, inputs, kernel, kernel)), start),
        _Layer(TensorSpec(f"{path}.bias", DType.F32, (outputs,)), start),
    )


def _resnet_convolution(path: str, inputs: int, outputs: int, kernel: int) -> _Layer:
    """No bias (BatchNorm has one); variance 2 / fan out, as torchvision's."""
    start = _Start(bound=sqrt(6.0 / (outputs * kernel * kernel)))
    return _Layer(TensorSpec(f"{path}.weight", DType.F32, (outputs, inputs, kernel, kernel)), start)


def _scale_and_shift(path: str, channels: int) -> tuple[_Layer, ...]:
    """The parameters of a normalisation layer."""
    return (
        _Layer(TensorSpec(f"{path}.weight", DType.F32, (channels,)), _Start(centre=1.0)),
        _Layer(TensorSpec(f"{path}.bias", DType.F32, (channels,)), _Start()),
    )


def _batch_norm(path: str, channels: int) -> tuple[_Layer, ...]:
    ones, zeros = _Start(centre=1.0), _Start()
    return (
        *_scale_and_shift(path, channels),
        _Layer(TensorSpec(f"{path}.running_mean", DType.F32, (channels,)), zeros),
        _Layer(TensorSpec(f"{path}.running_var", DType.F32, (channels,)), ones),
        _Layer(TensorSpec(f"{path}.num_batches_tracked", DType.I64, ()), zeros),
    )
