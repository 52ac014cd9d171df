"""Compressed updates in an experiment: the 8-bit files that nodes would reveal, or their decoded models."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

from bflnode.fl.tensors.compression import DecodedModel, UpdateFormat, compress, encoded, residual_table
from bflnode.fl.tensors.weights import parse, serialize

from .store import RunFolder

if TYPE_CHECKING:
    from bflnode.fl.methods.method import Sent


@dataclass(frozen=True, slots=True)
class Residuals:
    """The clients' rounding errors, before edition 8. They are checkpointed under the numbers after the clients'.

    Attributes:
        folder: has the files.
        kept: the round of each file, which is updated.
        clients: their number in the experiment.
        number: the learning round that is played.
    """

    folder: RunFolder
    kept: dict[int, int]
    clients: int
    number: int


def encoded_update(layout: UpdateFormat, sent: "Sent") -> bytes:
    """A client's file after compression. As on a node, the base model replaces a zero update."""
    update = encoded(layout, sent.tensors, sent.received)
    return serialize(dict(sent.received)) if layout.is_zero(update) else update


def compressed_updates(layout: UpdateFormat, sent: "Mapping[int, Sent]", residuals: Residuals) -> "dict[int, Sent]":
    """The clients' models after compression with error feedback, and decoding."""
    return {
        client: replace(sent[client], tensors=dict(DecodedModel(layout, update, sent[client].received)))
        for client, update in _compressed(layout, sent, residuals)
    }


def _compressed(
    layout: UpdateFormat, sent: "Mapping[int, Sent]", residuals: Residuals
) -> Iterator[tuple[int, memoryview]]:
    for client, entry in sent.items():
        key, before = residuals.clients + client, None
        if key in residuals.kept:
            before = parse(residuals.folder.kept(key, residuals.kept[key]), residual_table(layout))
        update, error = compress(layout, entry.tensors, entry.received, before)
        residuals.folder.put_kept(key, residuals.number, serialize(error))
        residuals.kept[key] = residuals.number
        yield client, update
