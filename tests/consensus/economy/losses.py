"""Losses that a computing centre might find."""

from collections.abc import Mapping

from bflnode.consensus.chain.task import Task
from bflnode.consensus.chain.terms import LOSS_BYTES
from bflnode.consensus.codec.types import AccountId
from bflnode.consensus.economy.shapley import coalitions, packed
from bflnode.consensus.economy.shapley_phases import players, valued_rounds
from bflnode.consensus.state.tree import StateReader


def planted_losses(reader: StateReader, task: Task, gains: Mapping[AccountId, int]) -> bytes:
    """The losses of clients each of whom gains so much in each of its rounds, whoever else is there."""
    rounds, losses = players(valued_rounds(reader, task)), b""
    while len(found := coalitions(rounds, losses)) * LOSS_BYTES != len(losses):
        members = [[account for at, account in enumerate(rounds[one.round]) if one.members >> at & 1] for one in found]
        losses = packed(1_000_000 - sum(gains[account] for account in group) for group in members)
    return losses
