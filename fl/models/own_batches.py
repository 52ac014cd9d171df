"""Splits a user's batch into inputs and targets by the signature of `forward`, and calls the model. Imports torch."""

import inspect
import math
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, Self

import torch
from torch import nn
from torch.nn.utils.rnn import PackedSequence

from bflnode.fl.data.sample_trees import TARGET_NAMES, is_graph

from .batches import Tree

_WHOLE_BATCH_NAMES = ("batch", "sample", "samples")


@dataclass(frozen=True, slots=True)
class Parameters:
    """A function's parameters: their names, how many are required, and how many it takes by position."""

    names: tuple[str, ...] = ("input",)
    required: int = 1
    positional: float = 1
    takes_any_keyword: bool = False

    @classmethod
    def of(cls, function: Callable[..., object]) -> Self:
        """For a module, those of `forward`. A compiled function has no signature, and may take anything."""
        try:
            found = inspect.signature(function.forward if isinstance(function, nn.Module) else function).parameters
        except (TypeError, ValueError):
            return cls((), 0, math.inf, takes_any_keyword=True)
        kinds = {one.kind for one in found.values()}
        named = [one for one in found.values() if one.kind not in (one.VAR_POSITIONAL, one.VAR_KEYWORD)]
        positional = sum(one.kind != one.KEYWORD_ONLY for one in named)
        return cls(
            names=tuple(one.name for one in named),
            required=sum(one.default is one.empty for one in named),
            positional=math.inf if inspect.Parameter.VAR_POSITIONAL in kinds else positional,
            takes_any_keyword=inspect.Parameter.VAR_KEYWORD in kinds,
        )

    def accept(self, count: int) -> bool:
        """Whether the function can be called with so many positional arguments."""
        return self.required <= count <= self.positional

    @property
    def target(self) -> str:
        """The parameter by which a model takes targets; empty if it has none."""
        return next((name for name in TARGET_NAMES if name in self.names[1:]), "")


@dataclass(frozen=True, slots=True)
class Arguments:
    """A model's inputs, if they are not one tensor.

    Attributes:
        positional: for `forward`.
        named: for `forward`.
        unused: the batch's keys that `forward` does not take.
        rows: the order of the outputs that fits the dataset's labels, if `collate` has sorted the batch.
    """

    positional: tuple[Tree, ...]
    named: dict[str, Tree]
    unused: tuple[str, ...] = ()
    rows: torch.Tensor | None = None


@dataclass(frozen=True, slots=True)
class BatchForm:
    """How samples reach a model.

    Attributes:
        forward: the model's parameters.
        collate: the user's own.
        is_whole: whether the user's step takes each batch as it is.
    """

    forward: Parameters = Parameters()
    collate: Callable[[list[Any]], Tree] | None = None
    is_whole: bool = False

    def split(self, batch: Tree) -> tuple[Tree, Tree]:
        """The inputs, as one tensor or as `Arguments`, and the targets or None."""
        if isinstance(batch, Mapping):
            return self._split_mapping(batch)
        if is_graph(batch) and not self.is_whole:
            return self._inputs(batch), getattr(batch, "y", None)
        items = tuple(batch) if _is_sequence(batch) else (batch,)
        if len(items) == 1:
            return self._inputs(items[0]), None
        if len(items) == 2 and (_is_sequence(items[0]) or isinstance(items[0], Mapping)):
            return self._inputs(items[0]), items[1]
        # A model that requires every item, as with teacher forcing, has the last one as its target too.
        count = int(max(1, self.forward.required, min(len(items) - 1, self.forward.positional)))
        inputs = self._inputs(items[0]) if count == 1 else Arguments(items[:count], {})
        return inputs, items[count:] if len(items) - count > 1 else items[-1]

    def _split_mapping(self, batch: Mapping[str, Tree]) -> tuple[Tree, Tree]:
        forward = self.forward
        key = next((name for name in TARGET_NAMES if name in batch), None)
        others = [name for name in batch if name not in forward.names and isinstance(batch[name], torch.Tensor)]
        if key is None and set(batch) == {"image", "mask"} and "mask" in others:
            key = "mask"
        elif key is None and len(others) == 1 < len(batch) and not forward.target:
            key = others[0]
        is_input = key in forward.names[: forward.required]
        inputs = {name: value for name, value in batch.items() if name != key or is_input}
        return self._inputs(inputs), None if key is None else batch[key]

    def _inputs(self, tree: Tree) -> Tree:
        if isinstance(tree, Mapping):
            return self._named_inputs(tree)
        if _is_sequence(tree) and self.forward.accept(len(tree)):
            return Arguments(tuple(tree), {})
        return tree if isinstance(tree, torch.Tensor) else Arguments((tree,), {})

    def _named_inputs(self, tree: Mapping[str, Tree]) -> Tree:
        forward = self.forward
        first = forward.names[0] if forward.names else ""
        named = {name: value for name, value in tree.items() if name in forward.names or forward.takes_any_keyword}
        if len(tree) == 1 and first not in _WHOLE_BATCH_NAMES and named.keys() <= {first}:
            return self._inputs(*tree.values())
        if not named:
            return Arguments((tree,), {})
        return Arguments((), named, tuple(str(name) for name in tree if name not in named))


def call_model(model: nn.Module, inputs: Tree, **more: Tree) -> Any:
    """The model's output for one tensor or for `Arguments`."""
    if isinstance(inputs, Arguments):
        return model(*inputs.positional, **inputs.named | more)
    return model(inputs, **more)


def tree_text(tree: Tree) -> str:
    """The types and shapes of a tree, without any value."""
    if isinstance(tree, torch.Tensor):
        return f"{tree.dtype} {tuple(tree.shape)}".removeprefix("torch.")
    if isinstance(tree, Arguments):
        return tree_text(tree.named or tree.positional)
    if isinstance(tree, Mapping):
        return "{" + ", ".join(f"{name}: {tree_text(value)}" for name, value in tree.items()) + "}"
    return f"[{', '.join(map(tree_text, tree[:8]))}]" if _is_sequence(tree) else type(tree).__name__


def _is_sequence(tree: Tree) -> bool:
    return isinstance(tree, tuple | list) and not isinstance(tree, PackedSequence)
