"""Divides a settled learning round's reward by the pay rule in the task's terms: `cluster_pay` or `shapley_pay`.

The ledger pays this division, and auditors recompute it from the archived round alone.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from bflnode.consensus.chain.specification import TaskSpecification
from bflnode.consensus.chain.task import RoundClient, SettledClient, SettledRound
from bflnode.consensus.chain.terms import Pay, Terms
from bflnode.consensus.codec.types import Amount

from .cluster_pay import bfln_payout
from .shapley_pay import fallback_pay, round_payment


class Share(NamedTuple):
    """What one client earns, before the aggregator's fee; without an aggregation its cluster is -1.

    `standing` is the client's in the requester's book, where that decides.
    """

    cluster: int
    gross: Amount
    fee: Amount = 0
    standing: int = 0


@dataclass(frozen=True, slots=True)
class Division:
    """How a learning round's reward is divided.

    Attributes:
        shares: by position of the client in the round.
        aggregator: what the aggregator gets.
        reserved: what stays in the escrow until the task is valued.
    """

    shares: Mapping[int, Share]
    aggregator: Amount
    reserved: Amount = 0

    @property
    def paid(self) -> Amount:
        """What leaves the escrow at once."""
        return sum(share.gross - share.fee for share in self.shares.values()) + self.aggregator


def pay_of(terms: Terms | None) -> Pay:
    """A task's pay rule. A task without terms has BFLN's."""
    return Pay.BFLN if terms is None else terms.pay


def pays_by_shapley(terms: Terms | None) -> bool:
    """Whether clients are paid by reputation and Shapley value, instead of by cluster size."""
    return terms is not None and terms.pay is Pay.SHAPLEY


def unchanged_positions(clients: Sequence[RoundClient | SettledClient]) -> frozenset[int]:
    """The clients of a round whose model is unchanged, and earns nothing."""
    return frozenset(position for position, client in enumerate(clients) if client.is_unchanged)


def earning_positions(settled: SettledRound) -> tuple[int, ...]:
    """The clients among whom an aggregated round's reward was divided."""
    included = () if settled.aggregation is None else settled.included
    return tuple(position for position in included if not settled.clients[position].is_unchanged)


def divide(
    specification: TaskSpecification,
    terms: Terms | None,
    included: Sequence[int],
    labels: Sequence[int],
    standings: Sequence[int],
    *,
    unpaid: Collection[int] = (),
) -> Division:
    """Divide the reward of an aggregated learning round.

    Args:
        specification: of the task.
        terms: of the task, None for one that isn't a contract.
        included: positions of the clients that are aggregated.
        labels: their clusters.
        standings: theirs in the requester's book; only read where `pays_by_shapley`.
        unpaid: positions of the clients that earn nothing. The others share the reward as if these were absent; if
            there are no others, it stays in the escrow.
    """
    if not included:  # screening has rejected every vector of a round on sums
        return Division({}, 0)
    entries = list(zip(included, labels, standings, strict=True))
    if idle := {position: Share(label, 0) for position, label, _ in entries if position in unpaid}:
        earning = [entry for entry in entries if entry[0] not in idle]
        division = divide(specification, terms, *zip(*earning, strict=True)) if earning else Division({}, 0)
        return Division({**division.shares, **idle}, division.aggregator, division.reserved)
    if terms is None or terms.pay is Pay.BFLN:
        payout = bfln_payout(labels, specification.reward, specification.rho)
        shares = (Share(client.cluster, client.gross, client.fee) for client in payout.clients)
        return Division(dict(zip(included, shares, strict=True)), payout.aggregator)
    payment = round_payment(terms, specification.reward, standings)
    earned = (
        Share(label, gross, standing=standing)
        for label, gross, standing in zip(labels, payment.clients, standings, strict=True)
    )
    return Division(dict(zip(included, earned, strict=True)), payment.aggregator, payment.reserved)


def divide_alike(specification: TaskSpecification, terms: Terms, paid: Sequence[int]) -> Division:
    """Pay clients of a contract's learning round that nobody has aggregated; the rest stays with the requester."""
    each = fallback_pay(terms, specification.reward, len(paid)) if paid else 0
    return Division({position: Share(-1, each) for position in paid}, aggregator=0)


def expected_division(specification: TaskSpecification, terms: Terms | None, settled: SettledRound) -> Division:
    """What a settled learning round of a task must have paid, from what is archived of it."""
    if settled.aggregation is None:
        paid = [position for position, client in enumerate(settled.clients) if client.gross]
        return Division({}, 0) if terms is None or not paid else divide_alike(specification, terms, paid)
    standings = [settled.clients[position].standing for position in settled.included]
    unpaid = unchanged_positions(settled.clients)
    return divide(specification, terms, settled.included, settled.aggregation.labels, standings, unpaid=unpaid)
