"""Finds the class scores of a model with its own loss, for accuracy and predicted labels. Imports torch.

Shapes cannot tell scores from an embedding or a regression. The loss can: from undecided scores, a classifier's loss
falls fastest towards each sample's own class.
"""

from collections.abc import Callable, Mapping
from contextlib import ExitStack, suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

import torch
from torch import nn
from torch.nn.modules.loss import _Loss

from .batches import Tree, map_tensors
from .own_hooks import USER_ERRORS

_RESHAPING = ("View", "Squeeze", "Unsqueeze", "Reshape", "UnsafeView", "Select", "Slice", "ToCopy", "Clone", "Clamp")


@dataclass(frozen=True, slots=True)
class ClassScores:
    """The class scores of a model.

    Attributes:
        layer: the path of the module that returns them.
        classes: their number; 2 for a single score.
        are_probabilities: whether they come from a sigmoid or a softmax.
        call: which of that module's calls in a step has the scores that the loss compares with the targets.
    """

    layer: str
    classes: int
    are_probabilities: bool
    call: int = -1


def scores_in(output: Any) -> torch.Tensor | None:
    """The output itself, its entry `logits`, or a tuple's first tensor that is no loss."""
    found = output.get("logits") if isinstance(output, Mapping) else output
    items = found if isinstance(found, tuple | list) else [found]
    return next((one for one in items if isinstance(one, torch.Tensor) and one.ndim), None)


def class_labels(targets: Tree, classes: int) -> torch.Tensor | None:
    """The targets as one class number per sample; None if they are something else."""
    if not isinstance(targets, torch.Tensor) or not targets.ndim or targets.numel() != len(targets):
        return None
    labels = targets.flatten().long()
    return labels if ((labels == targets.flatten()) & (labels >= 0) & (labels < classes)).all() else None


def as_logits(scores: torch.Tensor, *, are_probabilities: bool) -> torch.Tensor:
    """Logits (samples, classes). A single score is that of the second of two classes."""
    scores = scores.detach().float().reshape(len(scores), -1)
    if scores.shape[1] == 1:
        scores = torch.cat([1 - scores if are_probabilities else torch.zeros_like(scores), scores], dim=1)
    return scores.clamp(min=torch.finfo().tiny).log() if are_probabilities else scores


def ends_in_probabilities(scores: torch.Tensor | None) -> bool:
    """Whether a tensor that was computed with gradients comes from a sigmoid or a softmax."""
    return _last_operation(scores) in ("Sigmoid", "Softmax")


def _last_operation(scores: torch.Tensor | None) -> str:
    operation: Any = None if scores is None else scores.grad_fn
    while type(operation).__name__.startswith(_RESHAPING):
        operation = operation.next_functions[0][0]
    return type(operation).__name__.partition("Backward")[0]


def find_scores(
    model: nn.Module, loss: Callable[[], torch.Tensor], targets: Tree, *, is_inside: bool
) -> ClassScores | None:
    """The scores in a model's pass over one batch; None if it is no classifier.

    Args:
        model: the user's, in evaluation mode.
        loss: runs it on the batch.
        targets: the batch's.
        is_inside: whether `forward` computes the loss, so that its output no longer affects it.
    """
    if class_labels(targets, 2**31) is None:
        return None
    with suppress(*USER_ERRORS), torch.enable_grad():
        layer, scores = _last_output(model, loss)
        if len(scores) != len(targets) or scores.shape[2:].numel() != 1:
            return None
        found = ClassScores(layer, max(2, scores[0].numel()), ends_in_probabilities(scores))
        if (labels := class_labels(targets, found.classes)) is None:
            return None
        if is_inside:
            return found if scores[0].numel() > 1 else None
        undecided = torch.full_like(scores, 1 / found.classes if found.are_probabilities else 0)
        gradients = _gradients(model.get_submodule(layer), loss, undecided)
        calls = [at for at, one in enumerate(gradients) if one is not None and _favours_labels(one, labels)]
        # The model's later calls are on other views of the batch. A layer's are later steps, of which the last counts.
        return replace(found, call=calls[-1] - len(gradients) if layer else calls[0]) if calls else None
    return None


def _last_output(model: nn.Module, loss: Callable[[], torch.Tensor]) -> tuple[str, torch.Tensor]:
    """A step may call a part of the model instead of `forward`."""
    last: list[tuple[str, torch.Tensor]] = []

    def note(name: str, _layer: nn.Module, _inputs: object, output: object) -> None:
        if (scores := scores_in(output)) is not None and scores.requires_grad:
            last[:] = [(name, scores)]

    with ExitStack() as hooks:
        for name, layer in model.named_modules():
            if not isinstance(layer, _Loss | torch.jit.ScriptModule):
                hooks.enter_context(layer.register_forward_hook(partial(note, name)))
        loss()
    return last[0]


def _with_scores(output: Tree, scores: torch.Tensor) -> Tree:
    original = scores_in(output)
    return map_tensors(lambda one: scores.clone() if one is original else one, output)


def _gradients(
    layer: nn.Module, loss: Callable[[], torch.Tensor], scores: torch.Tensor
) -> tuple[torch.Tensor | None, ...]:
    """The loss's gradient by each of a layer's outputs, if all of them are these scores."""
    given: list[torch.Tensor] = []

    def replaced(_layer: nn.Module, _inputs: object, output: Tree) -> Tree:
        given.append(scores.clone().requires_grad_())
        return _with_scores(output, given[-1])

    with layer.register_forward_hook(replaced):
        return torch.autograd.grad(loss(), given, allow_unused=True)


def _favours_labels(gradient: torch.Tensor, labels: torch.Tensor) -> bool:
    best = as_logits(-gradient, are_probabilities=False).topk(2)
    return bool(((best.indices[:, 0] == labels) & (best.values[:, 0] > best.values[:, 1])).all())
