"""Finds and verifies the classifier head of a user's own module. Importing this imports torch.

A requester may have no data, so the head is found without any. Each site then verifies it on a real batch.
"""

import copy
from collections.abc import Mapping
from contextlib import ExitStack, suppress
from functools import partial
from typing import Any

import torch
from torch import nn

from bflnode.fl.data.manifest import MAX_HEAD_CLASSES

from .batches import Tree
from .own_batches import Parameters, call_model, tree_text

_OWN_LOSS = "for any other model, define loss(outputs, targets)"


class OwnModelError(ValueError):
    """A user's model or data that bflnode cannot train. The message may quote a label, so it is for the data owner."""


class NoHeadError(OwnModelError):
    """The model has no plain, trainable `Linear` at its end."""


def find_head(model: nn.Module, named: object = None) -> str:
    """The path of the `Linear` that is named, or else runs last; if the model cannot be traced, is defined last."""
    layers = _linear_layers(model)
    if not layers:
        raise NoHeadError(f"the model has no torch.nn.Linear as its classifier head: end it with one, or {_OWN_LOSS}")
    if named is not None and (not isinstance(named, str) or named not in layers):
        examples = ", ".join(map(repr, list(layers)[-3:]))
        raise OwnModelError(f"HEAD is {named!r}, which names no torch.nn.Linear of the model: it has {examples}")
    name = named if isinstance(named, str) else _last_called(model, list(layers))
    head = layers[name]
    if head.out_features < 2:
        raise OwnModelError(f"the head {name!r} has one output: give it one per class, also for two, or {_OWN_LOSS}")
    if not all(isinstance(one, nn.Parameter) and one.requires_grad for one in (head.weight, *head.parameters())):
        raise NoHeadError(f"the head {name!r} is frozen or reparametrised: make it a plain, trainable Linear")
    return name


def is_large_head(model: nn.Module, name: str) -> bool:
    """Whether a head has more classes than a task can state, so that the model trains like one without a head."""
    return _linear_layers(model)[name].out_features > MAX_HEAD_CLASSES


def logits_of(output: Any) -> torch.Tensor:
    """The logits in a classifier's output: a tensor, a mapping's `logits` or `out`, or a tuple's first item."""
    found = output.get("logits", output.get("out")) if isinstance(output, Mapping) else output
    if isinstance(found, tuple | list) and found:
        found = found[0]
    if not isinstance(found, torch.Tensor):
        raise OwnModelError(f"the model returns a {type(output).__name__}: return a tensor of logits")
    return found


def verify_head(model: nn.Module, name: str, batch: Tree) -> None:
    """Raise `OwnModelError` unless the model's output is the head's, or its log-softmax.

    Every `Linear` is made to return distinct values, so that a head which starts at zero cannot pass by accident.
    """
    layers, random = _linear_layers(model), torch.Generator().manual_seed(0)
    outputs: dict[str, torch.Tensor] = {}

    def mark(layer_name: str, _layer: nn.Module, _inputs: object, output: torch.Tensor) -> torch.Tensor:
        values = torch.linspace(-1, 1, output.shape[-1]) + torch.rand(output.shape, generator=random)
        outputs[layer_name] = values.to(output.device, output.dtype)
        return outputs[layer_name].clone()

    with ExitStack() as hooks:
        for layer_name, layer in layers.items():
            hooks.enter_context(layer.register_forward_hook(partial(mark, layer_name)))
        logits = logits_of(call_model(model, batch))
    if logits.ndim != 2 or (isinstance(batch, torch.Tensor) and len(logits) not in batch.shape[:2]):
        raise OwnModelError(
            f"the model's output has the shape {tuple(logits.shape)} for the inputs {tree_text(batch)}: "
            f"flatten or pool before the head to return (samples, classes), or {_OWN_LOSS}"
        )
    sources = [layer_name for layer_name, output in outputs.items() if _gives_same_probabilities(output, logits)]
    if not sources:
        raise OwnModelError(
            f"the model's output is not that of its head {name!r}: remove any softmax, activation or pooling after "
            f"the head, or {_OWN_LOSS}"
        )
    if name not in sources:
        raise OwnModelError(
            f'the logits come from {sources[0]!r}, not {name!r}: set HEAD = "{sources[0]}" in recipe.py'
        )


def copied_model(model: nn.Module, shared: dict[int, Any]) -> nn.Module:
    """A deep copy with replacements by id. It detaches computed attributes, such as those of `weight_norm`."""
    attributes = (one for layer in model.modules() for one in vars(layer).values() if isinstance(one, torch.Tensor))
    result = copy.deepcopy(model, shared | {id(one): one.detach().clone() for one in attributes if not one.is_leaf})
    for parameter in result.parameters():
        if not parameter.is_leaf:  # a scripted module's copy would send its gradients to the original
            parameter.detach_().requires_grad_()
    return result


def _linear_layers(model: nn.Module) -> dict[str, nn.Linear]:
    return {
        name: layer
        for name, layer in model.named_modules()
        if isinstance(layer, nn.Linear) and Parameters.of(layer).accept(1)
    }


def _last_called(model: nn.Module, names: list[str]) -> str:
    if len(names) > 1:
        with suppress(Exception):  # tracing runs the user's code on proxies, which fails in many ways
            traced = copied_model(model, {id(one): one for one in model.parameters()}).eval()
            nodes = torch.fx.Tracer().trace(traced).nodes
            return [str(node.target) for node in nodes if node.op == "call_module" and node.target in names][-1]
    return names[-1]


def _gives_same_probabilities(output: torch.Tensor, logits: torch.Tensor) -> bool:
    if output.numel() != logits.numel() or output.shape[-1] != logits.shape[-1]:
        return False
    expected, tolerance = output.reshape(logits.shape).float(), max(1e-4, 8 * torch.finfo(output.dtype).eps)
    return torch.allclose(expected.log_softmax(1), logits.float().log_softmax(1), atol=tolerance)
