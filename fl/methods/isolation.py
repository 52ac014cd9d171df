"""Gives each hook of a rule file or package its own arguments, so that it cannot change what another hook reads.

Dictionaries and samples are copied. Models may be large, so all hooks share their arrays, which are read-only.
"""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from copy import copy
from dataclasses import fields, replace
from zlib import crc32

import numpy as np

from bflnode.fl.data.samples import LabelledData
from bflnode.fl.tensors.weights import Tensor, Tensors

from .method import AggregationInput, ClientContext, ClientUpdate, MethodError


def is_built_in(rule: object) -> bool:
    """Whether a method or attack is bflnode's. It edits no argument, and is faster with one object per model."""
    return type(rule).__module__.startswith("bflnode.")


def read_only(tensors: Tensors) -> dict[str, Tensor]:
    """A hook's answer, with copies of the arrays that the hook could still change."""
    return {name: _read_only(tensor) for name, tensor in tensors.items()}


def own_update(update: ClientUpdate) -> ClientUpdate:
    """An update with its own dictionaries."""
    return replace(update, received=dict(update.received), tensors=dict(update.tensors))


def aggregation_input(method: object, gathered: AggregationInput) -> AggregationInput:
    """The argument for one of an aggregator's hooks. Only `state` is shared."""
    if is_built_in(method):
        return gathered
    return replace(
        gathered,
        sent=tuple(map(own_update, gathered.sent)),
        rejected=tuple(map(own_update, gathered.rejected)),
        probe=_own_samples(gathered.probe),
        data=lambda client=None: _own_samples(gathered.data(client)),
    )


def client_context(method: object, local: ClientContext) -> ClientContext:
    """The argument for one of a client's hooks."""
    if is_built_in(method):
        return local
    shard = copy(local.shard)  # `replace` would refuse a recipe's splits of different shapes
    for split in ("train", "test"):
        object.__setattr__(shard, split, _own_samples(getattr(shard, split)))
    return replace(local, shard=shard, received=dict(local.received), kept=dict(local.kept))


@contextmanager
def guarded(rule: object, hooks: str, models: Iterable[Tensors]) -> Iterator[None]:
    """Raise `MethodError` if the body changes the arrays of these models: torch ignores numpy's read-only flag."""
    arrays = {} if is_built_in(rule) else {id(one): one for model in models for one in model.values()}
    before = _checksums(arrays.values())
    yield
    if _checksums(arrays.values()) != before:
        raise MethodError(
            f"{hooks} changed a read-only array of a model in place, which other hooks read too: copy it with "
            "`torch.tensor(array)` instead of `torch.from_numpy` or `torch.as_tensor`"
        )


def models_of(updates: Iterable[ClientUpdate]) -> Iterator[Tensors]:
    """The received and the sent tensors of each update."""
    return (model for update in updates for model in (update.received, update.tensors))


def _checksums(arrays: Iterable[Tensor]) -> list[int]:
    return [crc32(np.ascontiguousarray(array).data) for array in arrays]


def _read_only(tensor: Tensor) -> Tensor:
    if tensor.flags.writeable:
        tensor = tensor.copy()
        tensor.flags.writeable = False
    return tensor


def _own_samples(data: LabelledData) -> LabelledData:
    """A copy without the checks of `LabelledData`. A recipe's lazy inputs are read anew at each access anyway."""
    own = copy(data)
    for name in (field.name for field in fields(data)):
        if isinstance(value := getattr(data, name), np.ndarray):
            object.__setattr__(own, name, value.copy())
    return own
