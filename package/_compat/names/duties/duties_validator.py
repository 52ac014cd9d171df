"""Retired names of `bflnode.node.duties.validator`."""

from typing import TypeAlias

from bflnode.consensus.chain.sum_terms import SumTerms
from bflnode.fl.tensors.compression import UpdateFormat
from bflnode.fl.tensors.weights import TensorTable
from bflnode.node.workers.round_schemes import outside_tolerance

Format: TypeAlias = TensorTable | UpdateFormat | SumTerms
"""The file format of revealed updates: whole models, compressed updates or vectors."""


def differing(ours: bytes, theirs: bytes, clients: int, tolerance: int) -> set[int]:
    """Positions of both clients of each similarity that is further from ours than the tolerance."""
    return {at for wrong in outside_tolerance(ours, theirs, clients, tolerance) for at in (wrong.first, wrong.second)}
