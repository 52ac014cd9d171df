"""Compressed updates in an experiment: the 8-bit files that nodes would reveal, or their decoded models."""

from typing import TYPE_CHECKING

from bflnode.fl.tensors.compression import UpdateFormat, encoded
from bflnode.fl.tensors.weights import serialize

if TYPE_CHECKING:
    from bflnode.fl.methods.method import ClientUpdate


def encoded_update(layout: UpdateFormat, sent: "ClientUpdate") -> bytes:
    """A client's file after compression. As on a node, the base model replaces a zero update."""
    update = encoded(layout, sent.tensors, sent.received)
    return serialize(dict(sent.received)) if layout.is_zero(update) else update
