"""Payouts by reputation and Shapley value (Wang et al., section 3.2, eq. 3). BFLN's formula is in `cluster_pay`.

The task's terms split each round's reward into four parts. The included clients' reputation part and the aggregator's
part are paid when the round ends. The Shapley part and the computing centre's part are reserved until the task's
contributions have been evaluated. This module has only the integer arithmetic; callers move the tokens.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from bflnode.consensus.chain.specification import TaskSpecification
from bflnode.consensus.chain.terms import WHOLE, Pay, Terms
from bflnode.consensus.codec.types import Amount

from .cluster_pay import bfln_payout


@dataclass(frozen=True, slots=True)
class RoundPayment:
    """The division of one learning round's reward; all parts add up to it.

    Attributes:
        clients: what each included client gets now, in their order.
        aggregator: what the aggregator gets now: its part, and what rounding left of the others.
        reserved: what is paid when the task is over.
    """

    clients: tuple[Amount, ...]
    aggregator: Amount
    reserved: Amount


@dataclass(frozen=True, slots=True)
class FinalPayment:
    """The division of what was reserved; all parts add up to it.

    Attributes:
        clients: what each client gets, in their order.
        centre: what the computing centre gets: its part, and what rounding left.
        rest: what rounding left where no centre is paid; for the admission pool.
    """

    clients: tuple[Amount, ...]
    centre: Amount
    rest: Amount


def round_payment(terms: Terms, reward: Amount, standings: Sequence[int]) -> RoundPayment:
    """Divide the reward of a settled learning round.

    Args:
        terms: with `Pay.SHAPLEY`.
        reward: of the round.
        standings: each included client's `reputation.reputation_score` with the requester; at least one.
    """
    assert terms.pay is Pay.SHAPLEY, terms.pay
    assert standings
    clients = in_proportion(reward * terms.reputation // WHOLE, standings)
    reserved = reward * (terms.value + terms.centre) // WHOLE
    return RoundPayment(clients, reward - reserved - sum(clients), reserved)


def net_round_pay(specification: TaskSpecification, terms: Terms | None, registered: int = 0) -> int:
    """A participant's micro-tokens per round after fees, with equal shares among the registered or expected ones."""
    clients = max(registered, specification.clients_start)
    if terms is not None and terms.pay is Pay.SHAPLEY:
        return specification.reward * (terms.value + terms.reputation) // WHOLE // clients
    return bfln_payout([0] * clients, specification.reward, specification.rho).clients[0].net


def fallback_pay(terms: Terms, reward: Amount, clients: int) -> Amount:
    """The pay of each client whose model was available, in a learning round that ended without an aggregation.

    Only the clients have worked, so they share the clients' parts of the reward equally. The rest stays in the escrow.
    """
    parts = terms.value + terms.reputation if terms.pay is Pay.SHAPLEY else WHOLE
    return reward * parts // WHOLE // clients


def final_payment(
    terms: Terms, reserved: Amount, shapley_values: Sequence[int] | None, rounds: Sequence[int]
) -> FinalPayment:
    """Divide what all learning rounds of a task have reserved.

    Args:
        terms: with `Pay.SHAPLEY`.
        reserved: by all rounds.
        shapley_values: of each client; None if nobody knows them, and no computing centre is paid.
        rounds: in how many each client's model was included, in the same order. They decide where nobody was worth
            anything: the pot never returns to the requester, who could else have all models for a worthless key.
    """
    parts = terms.value + terms.centre
    centre = 0 if shapley_values is None or not parts else reserved * terms.centre // parts
    has_value = shapley_values is not None and max(shapley_values, default=0) > 0
    clients = in_proportion(reserved - centre, shapley_values if shapley_values is not None and has_value else rounds)
    rest = reserved - centre - sum(clients)
    return FinalPayment(clients, 0, rest) if shapley_values is None else FinalPayment(clients, centre + rest, 0)


def in_proportion(amount: Amount, weights: Sequence[int]) -> tuple[Amount, ...]:
    """Divide an amount by weights, of which negative ones count as 0; alike where no weight is above that.

    Each part is rounded down, so that equal weights get equal parts; fewer micro-tokens than there are parts are left.
    """
    counted = [max(weight, 0) for weight in weights]
    total = sum(counted)
    if not total:
        return (amount // len(weights),) * len(weights) if weights else ()
    return tuple(amount * weight // total for weight in counted)
