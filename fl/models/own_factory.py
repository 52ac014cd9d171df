"""Makes instances of a user's module. Importing this imports torch.

An instance comes from the user's own builder, because `copy.deepcopy` drops hooks and attributes of tensors, separates
shared memory, and leaves closures pointing at the original.
"""

from collections.abc import Callable, Collection, Iterator
from contextlib import chdir
from pathlib import Path
from typing import Any

import numpy as np
import torch
from torch import nn

from bflnode.fl.support.seeding import seeded

from .own_head import OwnModelError, copied_model
from .own_state import find_ties, named_tensors, restore_ties

MAX_REBUILT_FROZEN_BYTES = 2**27
"""A model with a larger frozen base is copied: building it would load that base again, several times per round."""


class ModelFactory:
    """Gives modules that equal a template and train independently of it.

    It copies the template if the builder does not give such modules, as one that returns the same object does not.
    `train.own_comparison` refuses a model whose copy trains differently.

    Attributes:
        template: built with seed 0.
        ties: its tensors that share memory.
    """

    def __init__(self, builder: Callable[[], object]) -> None:
        self._builder = builder
        self._folder = Path.cwd()
        self.template = self.built(0)
        self.ties = find_ties(self.template)
        frozen_bytes = sum(tensor.nbytes for tensor in self.template.parameters() if not tensor.requires_grad)
        self._copies = frozen_bytes > MAX_REBUILT_FROZEN_BYTES

    def built(self, seed: int) -> nn.Module:
        """The builder's own result, on the CPU; raises `OwnModelError`."""
        with seeded(seed), chdir(self._folder), torch.inference_mode(False), torch.enable_grad():
            model = self._builder()
        if not isinstance(model, nn.Module):
            kind = type(model).__name__
            raise OwnModelError(f"build_model returns a {kind}: return a torch.nn.Module, or define train")
        for name, parameter in model.named_parameters():
            if parameter.requires_grad and parameter.dtype != torch.float32:
                raise OwnModelError(f"{name} is {parameter.dtype}: return model.float(), or define train")
        if not any(parameter.requires_grad for parameter in model.parameters()):
            raise OwnModelError("the model has no trainable parameter: unfreeze at least its last layer")
        return model.cpu()

    def new(self, shared: Collection[str] = ()) -> nn.Module:
        """A module whose frozen parameters `shared` use the template's memory; raises `OwnModelError`."""
        if not self._copies:
            model = self.built(0)
            if _is_independent_equal(model, self.template, shared):
                for name in shared:
                    model.get_parameter(name).data = self.template.get_parameter(name).detach()
                return model
            self._copies = True
        return self._copied(shared)

    def differs_only_in(self, model: nn.Module, names: Collection[str]) -> bool:
        """Whether a module equals the template once it has the template's values of these tensors, which it gets."""
        state, originals = model.state_dict(), self.template.state_dict()
        for name in names:
            state[name].copy_(originals[name])
        tensors = named_tensors(self.template)
        if not all(_is_equal(tensor, tensors.get(name)) for name, tensor in named_tensors(model).items()):
            return False
        pairs = _attribute_pairs(model, self.template)
        # A hook computes a tensor with a graph anew in each forward pass, as for pruning or weight normalisation.
        return all(getattr(value, "grad_fn", None) or _is_equal(value, original) for value, original in pairs)

    def _copied(self, shared: Collection[str]) -> nn.Module:
        frozen = map(self.template.get_parameter, shared)
        replacements = {id(tensor): nn.Parameter(tensor.detach(), requires_grad=False) for tensor in frozen}
        try:
            model = copied_model(self.template, replacements)
        except (RuntimeError, TypeError) as error:
            raise OwnModelError(f"copy.deepcopy fails for the model: repair that, or define train ({error})") from error
        for original, parameter in zip(self.template.parameters(), model.parameters(), strict=True):
            if type(original) is nn.Parameter:  # a subclass may define how it is copied
                vars(parameter).update(vars(original))
            for hook in (original._backward_hooks or {}).values():
                parameter.register_hook(hook)  # type: ignore[no-untyped-call]  # torch leaves it unannotated
            for hook in (original._post_accumulate_grad_hooks or {}).values():
                parameter.register_post_accumulate_grad_hook(hook)  # type: ignore[no-untyped-call]  # likewise
        restore_ties(model, self.ties)
        return model


def _is_independent_equal(model: nn.Module, template: nn.Module, shared: Collection[str]) -> bool:
    """Whether the two have equal values in separate tensors. A builder's own random generator makes them differ."""
    tensors = named_tensors(model)
    originals = named_tensors(template)
    if tensors.keys() != originals.keys():
        return False
    for name, tensor in tensors.items():
        original = originals[name]
        is_frozen = isinstance(tensor, nn.Parameter) and not tensor.requires_grad
        has_memory = tensor.layout == torch.strided and tensor.numel()
        if tensor is original or (has_memory and not is_frozen and tensor.data_ptr() == original.data_ptr()):
            return False
        if name not in shared and not _is_equal(tensor, original):
            return False
    return all(_is_equal(value, original) for value, original in _attribute_pairs(model, template))


def _attribute_pairs(model: nn.Module, template: nn.Module) -> Iterator[tuple[Any, Any]]:
    """Yield each plain attribute of each layer, with the template's."""
    for layer, other in zip(model.modules(), template.modules(), strict=False):
        for key, value in vars(layer).items():
            yield value, vars(other).get(key)


def _is_equal(value: Any, other: Any) -> bool:
    """Compares numbers, arrays and lists of them. Other objects count as equal."""
    if isinstance(value, torch.Tensor) and value.layout == torch.strided:
        if not isinstance(other, torch.Tensor) or (value.shape, value.dtype) != (other.shape, other.dtype):
            return False
        return torch.equal(value, other) or bool(((value == other) | value.isnan()).all())
    if isinstance(value, list | tuple):
        return type(other) is type(value) and len(value) == len(other) and all(map(_is_equal, value, other))
    if isinstance(value, int | float | np.number | np.ndarray):
        return bool(np.array_equal(value, other))
    return True
