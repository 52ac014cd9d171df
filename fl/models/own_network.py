"""Presents a user's own `torch.nn.Module` as an `Architecture`, so that the code for built-in networks runs it.

Tensors keep the user's names. A model file holds the trained parameters and the buffers. It omits frozen parameters,
the statistics of frozen normalisation layers, and the second name of a tied tensor. Importing this imports torch.
"""

import copy
import inspect
import random
import warnings
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Self, cast

import numpy as np
import torch
from numpy.typing import NDArray
from torch import nn
from torch.nn.modules.batchnorm import _NormBase

from bflnode.fl.tensors.weights import Tensors, expected_size, serialize, table_of

from .architectures import OWN, Architecture
from .frozen import frozen_fingerprint
from .inference import allow_nondeterministic_kernels, as_tensor
from .networks import Classifier, set_tensors
from .own_head import OwnModelError, find_head, logits_of, verify_head
from .roles import TensorRoles

__all__ = ["OwnClassifier", "OwnModelError", "OwnNetwork", "own_network", "seeded"]

Loss = Callable[[Any, torch.Tensor], torch.Tensor]
"""The mean loss of a batch, from the model's outputs and the targets."""


class OwnClassifier(Classifier):
    """A user's module with the interface of a built-in one. Its `state_dict` has only the exchanged tensors.

    With the user's own loss it has no head, and returns the module's output as it is.

    Attributes:
        model: an instance of the user's class.
    """

    max_batch_values = 2**21

    def __init__(self, model: nn.Module, head: str | None, names: tuple[str, ...], loss: Loss | None) -> None:
        nn.Module.__init__(self)
        self.model = model
        self._head, self._names = head, names
        self.own_objective = None if loss is None else partial(_objective, loss)

    def __getattr__(self, name: str) -> Any:
        """`decision` and `representation` are views: as children, they would list each tensor twice."""
        if name not in ("decision", "representation"):
            return super().__getattr__(name)
        if self._head is None:
            raise OwnModelError("a model with its own loss has no classifier head: use a method that needs none")
        head = self.model.get_submodule(self._head)
        return head if name == "decision" else _FeatureExtractor(self.model, head)

    def forward(self, inputs: torch.Tensor) -> torch.Tensor:
        """Logits (batch, classes)."""
        output: torch.Tensor = self.model(inputs)
        return output if self._head is None else logits_of(output)

    def train(self, mode: bool = True) -> Self:
        """Frozen normalisation layers stay in evaluation mode, so that their statistics never move."""
        super().train(mode)
        for layer in _frozen_norms(self.model) if mode else ():
            layer.eval()
        return self

    def state_dict(self, *_: Any, destination: Any = None, prefix: str = "", keep_vars: bool = False) -> Any:
        """The exchanged tensors, by the user's names."""
        state, result = self.model.state_dict(keep_vars=keep_vars), {} if destination is None else destination
        result.update({prefix + name: state[name] for name in self._names})
        return result


class _FeatureExtractor(nn.Module):
    """Runs the whole model, and returns the head's input."""

    def __init__(self, model: nn.Module, head: nn.Module) -> None:
        super().__init__()
        self.model, self.head = model, head

    def forward(self, inputs: torch.Tensor) -> torch.Tensor:
        seen: list[torch.Tensor] = []
        with self.head.register_forward_pre_hook(lambda _, arguments: seen.append(arguments[0])):
            self.model(inputs)
        return seen[-1].flatten(1)

    def parameters(self, recurse: bool = True) -> Iterator[nn.Parameter]:
        in_head = {id(one) for one in self.head.parameters()}
        return (one for one in super().parameters(recurse) if one.requires_grad and id(one) not in in_head)


@dataclass(frozen=True, slots=True, kw_only=True)
class OwnNetwork(Architecture):
    """The architecture of a user's module. `input_shape` has any length, and is empty while it is unknown.

    Attributes:
        builder: makes a new module.
        template: built with seed 0. Every loaded module is a copy that shares its frozen parameters.
        names: the exchanged tensors, in the module's order.
        head: the path of the classifier head; None with `loss`, and `classes` is 1 then.
        loss: the user's own.
        label_names: the user's `CLASSES`; possibly none.
        frozen: the fingerprint of the template's tensors that are not exchanged.
        is_channels_last: whether modules use that memory layout, which is faster for convolutions.
    """

    builder: Callable[[], nn.Module]
    template: nn.Module
    names: tuple[str, ...]
    head: str | None
    loss: Loss | None
    label_names: tuple[str, ...]
    frozen: tuple[int, ...]
    is_channels_last: bool = False

    @property
    def class_names(self) -> tuple[str, ...]:
        """The names of the head's outputs; possibly none."""
        return () if self.head is None else self.label_names

    @property
    def head_tensors(self) -> tuple[str, ...]:
        """The names of the head's weight and, if it has one, its bias."""
        return _head_tensors(self.template, self.head)

    @property
    def roles(self) -> TensorRoles:
        """The classifier head, and all buffers as statistics."""
        buffers = frozenset(name for name, _ in self.template.named_buffers())
        return TensorRoles(frozenset(self.head_tensors), buffers.intersection(self.names))

    def initial_weights(self, seed: int) -> bytes:
        """The weights that the user's code builds from a seed; they may depend on the version of torch."""
        return serialize(self.initial_tensors(seed))

    def initial_tensors(self, seed: int) -> Tensors:
        """`initial_weights` as tensors, in the module's order."""
        return _arrays(_built(self.builder, seed) if seed else self.template, self.names)

    def build(self) -> OwnClassifier:
        """A module with the template's weights."""
        frozen = (one for one in self.template.parameters() if not one.requires_grad)
        shared = {id(one): nn.Parameter(one.detach(), requires_grad=False) for one in frozen}
        try:
            model = copy.deepcopy(self.template, shared)
        except (RuntimeError, TypeError) as error:
            raise OwnModelError(f"copy.deepcopy fails for the model: repair that, or define train ({error})") from error
        for layer in _convolutions(model) if self.is_channels_last else ():
            layer.weight.data = layer.weight.data.to(memory_format=torch.channels_last)
        return OwnClassifier(model, self.head, self.names, self.loss)

    def with_tensors(self, tensors: Tensors) -> OwnClassifier:
        """A module with copies of the tensors; those that do not belong to it are left out."""
        for spec in self.table.tensors:
            if spec.name not in tensors or tensors[spec.name].shape != spec.shape:
                raise OwnModelError(f"the weights lack {spec.name} of shape {spec.shape}: use the task's own recipe")
        classifier = self.build()
        set_tensors(classifier, {name: tensors[name] for name in self.names})
        return classifier

    def dump(self, classifier: Classifier) -> bytes:
        """The canonical weights; raises `OwnModelError` if they would not reproduce the module."""
        state, built = cast(OwnClassifier, classifier).model.state_dict(), self.template.state_dict()
        for name, buffer in self.template.named_buffers():
            if name in built and name not in self.names and not _is_equal(state[name].cpu(), buffer):
                raise OwnModelError(f"training changes the buffer {name}: to send it, make it finite float32 or int64")
        return Architecture.dump(self, classifier)

    def checked(self, inputs: NDArray[Any]) -> "OwnNetwork":
        """The network for inputs like these, after a trial on the first two; raises `OwnModelError`."""
        batch, classifier = as_tensor(inputs[:2]), replace(self, is_channels_last=False).build().eval()
        shape = tuple(batch.shape[1:])
        if self.head is not None and self.input_shape not in ((), shape):
            raise OwnModelError(f"a sample has the shape {shape}, but the model takes {self.input_shape}: resize it")
        with seeded(0), torch.no_grad(), ExitStack() as hooks:
            for layer in self.template.modules():
                if not isinstance(layer, torch.jit.ScriptModule):
                    hooks.enter_context(layer.register_forward_pre_hook(_refuse_template))
            try:
                classifier(batch.clone())
            except (RuntimeError, IndexError, AssertionError, TypeError) as error:
                raise OwnModelError(
                    f"the model fails on {batch.dtype} inputs of shape {tuple(batch.shape)} ({error}): "
                    "adapt the model, or give it other data"
                ) from error
            if self.head is not None:
                verify_head(classifier.model, self.head, batch.clone())
        return replace(self, input_shape=cast(Any, shape), is_channels_last=self._allows_channels_last(batch))

    def _allows_channels_last(self, batch: torch.Tensor) -> bool:
        """A model that calls `view` on a feature map does not."""
        if not _convolutions(self.template):
            return False
        try:
            with seeded(0), torch.no_grad():
                replace(self, is_channels_last=True).build().train()(batch[[0, -1]])
        except (RuntimeError, ValueError):
            return False
        return True


def own_network(code: Any, settings: Mapping[str, object] | None = None, architecture_id: str = "") -> OwnNetwork:
    """The network of an imported recipe.py, or of any object with its attributes; raises `OwnModelError`."""
    for name in ("get_weights", "set_weights"):
        if hasattr(code, name):
            raise OwnModelError(f"{name} needs the recipe's own train: remove it, since frozen parameters are not sent")
    builder, loss, named = code.build_model, getattr(code, "loss", None), getattr(code, "HEAD", None)
    if settings and "settings" in inspect.signature(builder).parameters:
        builder = partial(builder, settings=dict(settings))
    if loss is not None and (not callable(loss) or named is not None):
        raise OwnModelError("loss must be a function of outputs and targets, and rules out HEAD: remove one of them")
    allow_nondeterministic_kernels()
    template = _built(builder, 0)
    head = find_head(template, named) if loss is None else None
    classes, code_length = (1, 0) if head is None else cast(nn.Linear, template.get_submodule(head)).weight.shape
    names = _exchanged_names(template, head)
    table = table_of(_arrays(template, names))
    return OwnNetwork(
        id=architecture_id or OWN,
        name=OWN,
        input_shape=_declared(code, "INPUT_SHAPE", int),
        classes=classes,
        code_length=code_length,
        table=table,
        size_bytes=expected_size(table),
        _layers=(),
        builder=builder,
        template=template,
        names=names,
        head=head,
        loss=loss,
        label_names=_class_names(code, None if head is None else classes),
        frozen=frozen_fingerprint(template, names),
    )


def _declared(code: Any, name: str, kind: type) -> Any:
    values = getattr(code, name, ())
    if not isinstance(values, tuple | list) or not all(isinstance(one, kind) for one in values):
        raise OwnModelError(f"{name} is {values!r}: make it a list of {kind.__name__}, or rename it")
    return tuple(values)


def _class_names(code: Any, classes: int | None) -> tuple[str, ...]:
    if type(count := getattr(code, "CLASSES", None)) is int and classes in (None, count):
        return ()
    names: tuple[str, ...] = _declared(code, "CLASSES", str)
    if names and classes not in (None, len(names)):
        raise OwnModelError(f"CLASSES has {len(names)} names, but the head has {classes} outputs: make them agree")
    return names


@contextmanager
def seeded(seed: int) -> Iterator[None]:
    """Seed the global CPU generators, and afterwards restore their state, which may be secret."""
    with ExitStack() as restore:
        restore.callback(random.setstate, random.getstate())
        restore.callback(np.random.set_state, np.random.get_state())
        restore.callback(torch.set_rng_state, torch.get_rng_state())
        random.seed(seed)
        np.random.seed(seed % 2**32)
        torch.default_generator.manual_seed(seed % 2**64)
        yield


def _built(builder: Callable[[], object], seed: int) -> nn.Module:
    with seeded(seed):
        model = builder()
    if not isinstance(model, nn.Module):
        raise OwnModelError(f"build_model returns a {type(model).__name__}: return a torch.nn.Module, or define train")
    for name, parameter in model.named_parameters():
        if isinstance(parameter, nn.UninitializedParameter):
            raise OwnModelError(f"{name} has no shape yet: call the model once in build_model")
        if parameter.requires_grad and parameter.dtype != torch.float32:
            raise OwnModelError(f"{name} is {parameter.dtype}: return model.float(), or define train")
    if not any(parameter.requires_grad for parameter in model.parameters()):
        raise OwnModelError("the model has no trainable parameter: unfreeze at least its last layer")
    return model.cpu()


def _head_tensors(model: nn.Module, head: str | None) -> tuple[str, ...]:
    if head is None:
        return ()
    return tuple(name for name, _ in model.get_submodule(head).named_parameters(head, recurse=False))


def _exchanged_names(model: nn.Module, head: str | None) -> tuple[str, ...]:
    state = model.state_dict(keep_vars=True)
    exchanged = {
        id(one) for one in model.buffers() if one.dtype in (torch.float32, torch.int64) and one.isfinite().all()
    }
    exchanged -= {id(one) for layer in _frozen_norms(model) for one in layer.buffers()}
    exchanged |= {id(one) for one in model.parameters() if one.requires_grad}
    first_names: dict[int, str] = {}
    for name in (*_head_tensors(model, head), *state):  # a tensor that is tied to the head has the head's name
        first_names.setdefault(id(state[name]), name)
    return tuple(name for name, one in state.items() if id(one) in exchanged and first_names[id(one)] == name)


def _arrays(model: nn.Module, names: tuple[str, ...]) -> Tensors:
    state = model.state_dict()
    return {name: state[name].numpy() for name in names}


def _frozen_norms(model: nn.Module) -> list[nn.Module]:
    layers = (layer for layer in model.modules() if isinstance(layer, _NormBase) and layer.affine)
    return [layer for layer in layers if not any(one.requires_grad for one in layer.parameters())]


def _convolutions(model: nn.Module) -> list[nn.Conv2d]:
    return [layer for layer in model.modules() if isinstance(layer, nn.Conv2d)]


def _is_equal(first: torch.Tensor, second: torch.Tensor) -> bool:
    return first.shape == second.shape and torch.allclose(first, second, rtol=0, atol=0, equal_nan=True)


def _refuse_template(layer: nn.Module, _: object) -> None:
    if any(one.requires_grad for one in layer.parameters()):
        raise OwnModelError(
            f"a copy of the model still calls the original's {type(layer).__name__}, which would never be trained: "
            "reach layers through self in a method, not through a lambda or a global variable"
        )


def _objective(loss: Loss, module: nn.Module, inputs: torch.Tensor, targets: torch.Tensor) -> torch.Tensor:
    outputs = module(inputs)
    if isinstance(loss, nn.Module):
        loss.to(inputs.device)
    try:
        with warnings.catch_warnings():
            warnings.filterwarnings("error", "Using a target size")  # torch would broadcast, and fit a constant
            value: object = loss(outputs, targets)
    except (UserWarning, RuntimeError, ValueError, IndexError, AssertionError) as error:
        raise OwnModelError(
            f"loss fails on outputs of shape {tuple(getattr(outputs, 'shape', ()))} and {targets.dtype} targets of "
            f"shape {tuple(targets.shape)}: {error}"
        ) from error
    if not isinstance(value, torch.Tensor) or value.numel() != 1:
        raise OwnModelError("loss does not return a tensor with one number: return the mean over the batch")
    return value.reshape(())
