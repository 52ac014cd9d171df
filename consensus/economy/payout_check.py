"""Payout verification: recomputes a round's payout or a task's Shapley payout from the state's permanent records.

A payout is a mapping of named numbers. The recorded (*stated*) numbers are compared with the recomputed (*due*) ones,
and the first mismatch is reported. Inputs such as reputation scores and losses are stated too, but checking them needs
more than one state: `bflnode.node.audit.payouts` does so by re-executing the blocks.
"""

from collections.abc import Mapping
from typing import NamedTuple, TypeAlias

from bflnode.consensus.chain.specification import TaskSpecification
from bflnode.consensus.chain.task import SettledRound, Task
from bflnode.consensus.chain.terms import LOSS_BYTES, Terms
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.codec.types import AccountId, Amount
from bflnode.consensus.state.tables import SETTLED
from bflnode.consensus.state.task_tables import SHAPLEY_VALUES, VALUATIONS, ShapleyEvaluation
from bflnode.consensus.state.tree import StateReader

from .round_pay import Share, earning_positions, expected_division
from .shapley import approximate_shapley_values, expected_losses, is_complete, unpacked
from .shapley_phases import due_payment, players, unpaid_players, valued_rounds

Numbers: TypeAlias = Mapping[str, int]
"""Numbers of a payout by their names, in the order in which they follow from each other."""


class PayoutMismatch(NamedTuple):
    """A payout's number whose recorded value differs from the recomputed one. None means that a side lacks it."""

    name: str
    due: int | None
    stated: int | None


def first_mismatch(due: Numbers, stated: Numbers) -> PayoutMismatch | None:
    """The first number that is due and stated otherwise."""
    return next(
        (PayoutMismatch(name, value, stated.get(name)) for name, value in due.items() if stated.get(name) != value),
        None,
    )


def stated_round(settled: SettledRound) -> Numbers:
    """What a settled learning round has paid, and by which standings."""
    numbers = {"reward": settled.reward}
    for client in settled.clients:
        name = account_text(client.account)
        numbers |= {f"standing of {name}": client.standing, f"cluster of {name}": client.cluster}
        numbers |= {f"share of {name}": client.gross, f"fee of {name}": client.fee}
    return numbers | {"income of the aggregator": settled.aggregator_income}


def due_round(specification: TaskSpecification, terms: Terms | None, settled: SettledRound) -> Numbers:
    """What a settled learning round had to pay, by the clusters and standings that it states."""
    division = expected_division(specification, terms, settled)
    is_paid = bool(division.shares if settled.aggregation is None else earning_positions(settled))
    numbers = {"reward": specification.reward if is_paid else 0}
    for position, client in enumerate(settled.clients):
        name, share = account_text(client.account), division.shares.get(position, Share(-1, 0))
        numbers |= {f"cluster of {name}": share.cluster, f"share of {name}": share.gross, f"fee of {name}": share.fee}
    return numbers | {"income of the aggregator": division.aggregator}


def stated_values(reader: StateReader, task: Task) -> Numbers:
    """What a task has paid for the worth of models, and by which losses."""
    valuation = _valuation(reader, task)
    numbers = {"losses": len(valuation.losses) // LOSS_BYTES}
    numbers |= {f"loss {place}": loss for place, loss in enumerate(unpacked(valuation.losses), start=1)}
    for key, found in SHAPLEY_VALUES.scan(reader, task.id):
        name = account_text(AccountId(key[len(task.id) :]))
        numbers |= {f"worth of {name}": found.value, f"amount for {name}": found.amount}
    return numbers | {
        "amount for all clients": valuation.pot,
        "income of the computing centre": valuation.centre_income,
    }


def due_values(reader: StateReader, task: Task) -> Numbers:
    """What a task had to pay for the worth of models, by the losses that it states."""
    valuation, valued = _valuation(reader, task), valued_rounds(reader, task)
    rounds = players(valued)
    if valuation.losses and not is_complete(rounds, valuation.losses):
        return {"losses": expected_losses(rounds, valuation.losses)}
    shapley_values = (
        approximate_shapley_values(rounds, valuation.losses, unpaid_players(valued)) if valuation.losses else None
    )
    payment, shares = due_payment(reader, task, reserved(reader, task), shapley_values)
    numbers: dict[str, int] = {}
    for account, share in shares.items():
        name = account_text(account)
        numbers |= {f"worth of {name}": share.value, f"amount for {name}": share.amount}
    return numbers | {
        "amount for all clients": sum(payment.clients),
        "income of the computing centre": payment.centre,
    }


def reserved(reader: StateReader, task: Task) -> Amount:
    """What the settled learning rounds of a task have kept for the worth of models."""
    rounds = (settled for _, settled in SETTLED.scan(reader, task.id))
    return sum(expected_division(task.specification, task.terms, settled).reserved for settled in rounds)


def _valuation(reader: StateReader, task: Task) -> ShapleyEvaluation:
    valuation = VALUATIONS.get(reader, task.id)
    assert valuation is not None, "what was valued is kept for ever"
    return valuation
