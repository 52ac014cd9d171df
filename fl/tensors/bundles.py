"""Several named models in one flat mapping of tensors, for a message that has only one."""

from collections.abc import Mapping
from typing import TypeVar

from .weights import Tensor, Tensors

_Array = TypeVar("_Array")


def bundled(models: Mapping[str, Mapping[str, _Array] | None]) -> dict[str, _Array]:
    """All tensors as `MODEL/NAME`; a model that is None is left out."""
    return {f"{model}/{name}": one for model, tensors in models.items() for name, one in (tensors or {}).items()}


def unbundled(tensors: Tensors) -> dict[str, dict[str, Tensor]]:
    """The inverse of `bundled`."""
    models: dict[str, dict[str, Tensor]] = {}
    for key, tensor in tensors.items():
        model, _, name = key.partition("/")
        models.setdefault(model, {})[name] = tensor
    return models
