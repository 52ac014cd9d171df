"""The frozen tensors of a model that bflnode trains, which every site builds for itself. This imports torch."""

from collections.abc import Collection, Sequence

import torch
from torch import nn

from bflnode.fl.tensors.sketch import OTHER_FROZEN_WEIGHTS, fingerprint, is_same_fingerprint

from .own_head import OwnModelError
from .own_state import find_ties, named_tensors


class FrozenMismatchError(OwnModelError):
    """The model was built with other frozen tensors than the task's."""


def frozen_fingerprint(model: nn.Module, exchanged: Collection[str]) -> tuple[int, ...]:
    """The fingerprint of the parameters and persistent buffers that are not exchanged; empty if there are none."""
    return fingerprint((name, _dense_real(one.detach())) for name, one in frozen_tensors(model, exchanged).items())


def frozen_tensors(model: nn.Module, exchanged: Collection[str]) -> dict[str, torch.Tensor]:
    """The tensors that `frozen_fingerprint` covers."""
    state = model.state_dict(keep_vars=True)
    local = {id(one) for one in state.values()} - {id(state[name]) for name in exchanged}
    tied = {view.name for tie in find_ties(model) for view in tie}
    return {name: tensor for name, tensor in named_tensors(model).items() if id(tensor) in local and name not in tied}


def require_same_frozen(built: Sequence[int], expected: Sequence[int], rounded_tensors: int = 0) -> None:
    """Raise `FrozenMismatchError` unless `is_same_fingerprint`."""
    if not is_same_fingerprint(built, expected, rounded_tensors):
        raise FrozenMismatchError(OTHER_FROZEN_WEIGHTS)


def _dense_real(tensor: torch.Tensor) -> torch.Tensor:
    dense = tensor.dequantize() if tensor.is_quantized else tensor.to_dense()
    return torch.view_as_real(dense.resolve_conj()) if dense.is_complex() else dense
