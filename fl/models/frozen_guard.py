"""Chooses the frozen tensors that sites send, and notices when training changes another one. Imports torch.

All copies of a model share the storage of the frozen parameters that are not sent. So a change is found by checksums
from the time when the model was built, and not by comparing two copies.
"""

from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path
from typing import Any, Self

import torch
from torch import nn

from .frozen import frozen_tensors
from .frozen_names import DECLARATION, NOT_LITERAL, declared_names, is_declared, refusal_text
from .own_head import OwnModelError
from .own_state import is_sendable

CHUNK_WORDS = 2**20
"""The words of a tensor that are hashed at once, which takes 16 MiB of its device's memory."""

CHUNK_MULTIPLIER = 0x2545F4914F6CDD1D
"""Makes a checksum depend on the order of the chunks. It is odd, so multiplying by it loses no bit."""


@dataclass(frozen=True, slots=True)
class FrozenGuard:
    """A model's frozen tensors. The default guards none.

    Attributes:
        entries: the recipe's `SEND_FROZEN`.
        sent: the tensors that are exchanged only because of that list.
        checksums: of the tensors in the `state_dict` that are not exchanged, as they were built.
    """

    entries: tuple[str, ...] = ()
    sent: frozenset[str] = frozenset()
    checksums: Mapping[str, int] = field(default_factory=dict)

    @classmethod
    def of(cls, model: nn.Module, entries: tuple[str, ...], sent: frozenset[str], exchanged: Collection[str]) -> Self:
        """The guard for a newly built model."""
        # These renormalise the rows that they read, in prediction too, so the delivered model loses nothing.
        exempt = {id(one.weight) for one in model.modules() if isinstance(one, nn.Embedding) and one.max_norm}
        tensors = frozen_tensors(model, exchanged)
        guarded = {name: tensor for name, tensor in tensors.items() if id(tensor) not in exempt}
        return cls(entries, sent, _checksums(guarded))

    def __deepcopy__(self, _: object) -> Self:
        return self

    def require_unchanged(self, model: nn.Module) -> None:
        """Raise `OwnModelError` if a tensor that is not exchanged differs from the built one."""
        if not self.checksums:
            return
        state = model.state_dict()
        present = _checksums({name: state[name] for name in self.checksums if name in state})
        changed = [name for name, built in self.checksums.items() if present.get(name) != built]
        if not changed:
            return
        for name in changed:
            if name not in state or not is_sendable(state[name]):
                raise OwnModelError(
                    f"training changes {name}: to send it, make it a dense tensor of finite real numbers"
                )
        parameters = [name for name, _ in model.named_parameters()]
        frozen = [name for name in parameters if name in self.checksums]
        trained = [name for name in parameters if name not in self.checksums and name not in self.sent]
        raise OwnModelError(refusal_text(changed, frozen, trained, self.entries))

    @contextmanager
    def restoring(self, model: nn.Module) -> Iterator[None]:
        """Afterwards, undo any change of the sent frozen tensors."""
        state = model.state_dict()
        saved = {name: state[name].clone() for name in self.sent}
        try:
            yield
        finally:
            state = model.state_dict()
            for name, values in saved.items():
                state[name].data.copy_(values)  # through `data`, which leaves a recorded graph valid


def declared_entries(code: Any) -> tuple[str, ...]:
    """A recipe's `SEND_FROZEN`; raises `OwnModelError` unless it is the list that an approval shows."""
    entries = getattr(code, DECLARATION, ())
    is_list = isinstance(entries, tuple | list) and all(isinstance(one, str) for one in entries)
    file = getattr(code, "__file__", None)
    if not is_list or (entries and file and tuple(entries) != declared_names(Path(file))):
        raise OwnModelError(NOT_LITERAL)
    return tuple(entries)


def declared_tensors(model: nn.Module, entries: tuple[str, ...]) -> set[int]:
    """The ids of the named tensors that can be sent; raises `OwnModelError` for an entry without any."""
    state, found = model.state_dict(keep_vars=True), set[int]()
    for entry in entries:
        named = [one for name, one in state.items() if is_declared(name, [entry]) and isinstance(one, torch.Tensor)]
        if not named:
            raise OwnModelError(f"{DECLARATION} has {entry!r}, which is not in the model's state_dict: remove it")
        if not (sendable := [one for one in named if is_sendable(one)]):
            raise OwnModelError(f"{DECLARATION} has {entry!r}: to send it, make it dense, real and finite")
        found.update(map(id, sendable))
    return found


def _checksums(tensors: Mapping[str, torch.Tensor]) -> dict[str, int]:
    """The checksum of each tensor. Only these numbers leave the device, in one transfer."""
    sums = [_checksum(tensor.detach()) for tensor in tensors.values()]
    values = torch.stack([value.to(sums[0].device) for value in sums]).tolist() if sums else []
    return dict(zip(tensors, values, strict=True))


def _checksum(values: torch.Tensor) -> torch.Tensor:
    """A multilinear hash of the bits, modulo 2^64, which is exact and so the same on every device.

    A version counter would miss changes through `tensor.data`.
    """
    if values.layout != torch.strided:
        sparse = values.to_sparse().coalesce()
        return _checksum(sparse.indices()) ^ _checksum(sparse.values())
    dense = values.int_repr() if values.is_quantized else values.resolve_conj()
    flat = dense.contiguous().as_strided((dense.numel(),), (1,))  # a single value keeps any stride in `reshape`
    words = flat.view({1: torch.uint8, 2: torch.int16}.get(flat.element_size(), torch.int32))
    total = words.new_zeros((), dtype=torch.int64)
    scratch = total.new_empty(min(len(words), CHUNK_WORDS))  # on a CPU, page faults would take most of the time
    for chunk in torch.split(words, CHUNK_WORDS):
        products = scratch[: len(chunk)].copy_(chunk).mul_(_coefficients(chunk.device)[: len(chunk)])
        total = total * CHUNK_MULTIPLIER + products.sum()
    return total


@cache
def _coefficients(device: torch.device) -> torch.Tensor:
    """Fixed random odd numbers, so that a change of one word always changes the sum."""
    generator = torch.Generator().manual_seed(0)
    return (torch.randint(2**62, (CHUNK_WORDS,), generator=generator, device="cpu") | 1).to(device)
