"""Checks and casts the models that hooks return, so that a mistake is reported with the hook's name."""

from collections.abc import Iterable, Mapping

import numpy as np
import torch

from bflnode.fl.tensors.arithmetic import saturated
from bflnode.fl.tensors.weights import Tensor, Tensors
from bflnode.fl.train.clipping import clipped, variances
from bflnode.fl.train.fitting import DivergenceError

from .method import ClientUpdate, MethodError


def checked_tensors(answer: object, hook: str, expected: Tensors) -> dict[str, Tensor]:
    """A hook's model as float32 and int64 arrays. `expected` gives shapes, and the types to which others are cast.

    Raises:
        MethodError: the answer is no dictionary of numeric tensors, or a shape is wrong.
    """
    if not isinstance(answer, Mapping):
        raise MethodError(
            f"{hook} returned a model of type {type(answer).__name__}: give a dictionary of tensors by name, such as "
            "`update.with_delta(vector)`"
        )
    tensors = {}
    for name, value in answer.items():
        array = _array(value)
        if not isinstance(name, str) or array is None:
            raise MethodError(f"{hook} returned a {type(value).__name__} as tensor {name!r}: give named numeric arrays")
        model = expected.get(name, array)
        if array.shape != model.shape:
            raise MethodError(f"{hook} returned tensor {name} with the shape {array.shape}: give {model.shape}")
        if array.dtype not in (np.float32, np.int64):
            array = saturated(array) if model.dtype.kind == "f" else np.nan_to_num(array).astype(np.int64)
        tensors[name] = array
    return tensors


def require_finite(tensors: Tensors, hook: str, inputs: Iterable[ClientUpdate], mistake: Exception) -> None:
    """Raise `mistake` for NaN or infinity, or `DivergenceError` if the hook's inputs had already left all bounds."""
    if all(np.isfinite(tensor).all() for tensor in tensors.values()):
        return
    for model in (model for update in inputs for model in (update.received, update.tensors)):
        if any(tensor is not model[name] for name, tensor in clipped(model, variances(model)).items()):
            raise DivergenceError(f"{hook} gave NaN or infinity for models with weights beyond 2^20")
    raise mistake


def _array(value: object) -> Tensor | None:
    if isinstance(value, torch.Tensor):
        value = (value.float() if value.dtype == torch.bfloat16 else value).numpy(force=True)
    try:
        array = np.asarray(value)
    except (TypeError, ValueError):
        return None
    return array if array.dtype.kind in "biuf" else None
