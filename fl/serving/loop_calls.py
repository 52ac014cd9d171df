"""Prediction and export of a module that a recipe trains in its own loop. These functions run in the recipe's process.

The module gets its inputs as they are, since only the loop knows how it prepares them.
"""

from collections.abc import Mapping
from typing import Any

import numpy as np
import torch
from torch import nn
from torch.utils.data import DataLoader

from bflnode.fl.models.own_batches import Parameters
from bflnode.fl.models.own_head import OwnModelError
from bflnode.fl.models.own_scores import as_logits, ends_in_probabilities, scores_in
from bflnode.fl.tensors.bundles import unbundled
from bflnode.fl.tensors.weights import Tensors
from bflnode.fl.train.loop_check import LoopSite

from .export.own_model import own_file
from .export.program import EXAMPLES

Response = tuple[dict[str, Any], Tensors]

_STATE_SHAPE = "state the shape of one input as INPUT_SHAPE (`input_shape=` in a notebook), or export a state-dict"


class _OneOutput(nn.Module):
    """A module whose output is one tensor. Of a mapping, as Hugging Face's models return, that is `logits`."""

    def __init__(self, model: nn.Module, *, has_classes: bool) -> None:
        super().__init__()
        self.model, self._has_classes = model, has_classes

    def forward(self, inputs: torch.Tensor) -> torch.Tensor:
        output = self.model(inputs)
        found = scores_in(output) if self._has_classes or isinstance(output, Mapping) else output
        if not isinstance(found, torch.Tensor):
            raise OwnModelError(
                f"the model returns a {type(output).__name__}, not one tensor: use `bflnode.load_model`"
            )
        return found


def predict(
    site: LoopSite, tensors: Tensors, *, as_classes: bool, has_bytes: bool, has_probabilities: bool = False
) -> Response:
    """The outputs of the bundled `model` for the bundled `samples`, which were uint8 if `has_bytes`."""
    parts = unbundled(tensors)
    module = _OneOutput(site.model(parts["model"]), has_classes=as_classes)
    inputs = torch.from_numpy(parts["samples"]["inputs"])
    inputs = inputs.to(torch.uint8) if has_bytes else _in_model_type(inputs, module)
    batches = torch.split(inputs, site.config.batch_size)
    with torch.no_grad():
        outputs = torch.cat([module(batch.to(site.config.device)).cpu() for batch in batches])
    if as_classes:
        with torch.enable_grad():
            are_probabilities = has_probabilities or ends_in_probabilities(module(inputs[:2].to(site.config.device)))
        outputs = as_logits(outputs, are_probabilities=are_probabilities)
    return {}, {"outputs": outputs.float().numpy() if outputs.is_floating_point() else outputs.numpy()}


def state_dict(site: LoopSite, tensors: Tensors) -> Response:
    """All tensors of the user's class, including those that are not exchanged."""
    return {}, {name: one for name, one in site.model(tensors).state_dict().items() if hasattr(one, "detach")}


def export(site: LoopSite, tensors: Tensors, *, form: str, about: dict[str, Any]) -> Response:
    """A program's file, padded into an int64 array. It stores its example, so that has no value of a real sample."""
    samples, model = None if site.path is None else site.samples("train"), site.model(tensors)
    first = None if samples is None else _first_input(samples, next(iter(Parameters.of(model).names), ""))
    if first is None and not about["input_shape"]:
        raise OwnModelError(f"no training sample shows the model's input: {_STATE_SHAPE}")
    shape = tuple(about["input_shape"]) or (() if first is None else tuple(first.shape))
    module = _OneOutput(model, has_classes=bool(about["classes"]))
    example = _working_example(module, shape, first)
    content = own_file(module, example, "outputs", form, about)
    return {"size_bytes": len(content)}, {"file": np.frombuffer(content + bytes(-len(content) % 8), "<i8")}


def _working_example(module: nn.Module, shape: tuple[int, ...], first: torch.Tensor | None) -> torch.Tensor:
    """Zeros of the samples' type, or else of the model's, or else token numbers."""
    zeros, failures = torch.zeros(EXAMPLES, *shape), []
    types = [] if first is None or first.is_floating_point() else [first.dtype]
    for example in (*map(zeros.to, types), _in_model_type(zeros, module), zeros.long()):
        try:
            with torch.no_grad():
                module(example)
        except (RuntimeError, TypeError, IndexError) as error:
            failures.append(error)
        else:
            return example
    raise OwnModelError(f"the model fails on inputs of shape {shape} ({failures[0]}): {_STATE_SHAPE}")


def _first_input(samples: Any, parameter: str) -> torch.Tensor | None:
    """The first sample, its first item, or its entry for the first `parameter` of `forward`, if that is an array."""
    if isinstance(samples, DataLoader):
        samples = samples.dataset
    if isinstance(samples, Mapping | tuple):  # columns
        samples = samples.get(parameter, [None]) if isinstance(samples, Mapping) else samples[0]
    first = next(iter(samples))
    if isinstance(first, Mapping):
        first = first.get(parameter)
    elif isinstance(first, tuple | list):
        first = first[0]
    return torch.as_tensor(first) if isinstance(first, torch.Tensor | np.ndarray) else None


def _in_model_type(inputs: torch.Tensor, module: nn.Module) -> torch.Tensor:
    """Floats travel as float32, whatever the model's precision."""
    own = next((one.dtype for one in module.parameters() if one.is_floating_point()), torch.float32)
    return inputs.to(own) if inputs.is_floating_point() else inputs
