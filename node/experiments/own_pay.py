"""The rows of `payouts.csv` for a method that defines its own pay. No ledger checks them."""

from collections import Counter
from collections.abc import Collection, Mapping
from fractions import Fraction
from typing import TYPE_CHECKING

from bflnode.consensus.codec.types import TOKEN
from bflnode.node.api.learning_types import NO_CLIENT

from .file import RunPlan
from .results import row_start
from .store import Row

if TYPE_CHECKING:
    from bflnode.fl.methods.mechanism import Decision

REJECTED = "rejected"
"""The exclusion of an update that a method's own `screen` has left out."""


def own_payout_rows(
    plan: RunPlan,
    number: int,
    decision: "Decision",
    *,
    clients: Collection[int],
    labels: Mapping[int, int],
    tokens: int,
) -> list[Row]:
    """Divide a round's reward, rounding down. If all weights are 0, only the fee is paid.

    Args:
        plan: the run.
        number: the round.
        decision: the method's weights and fee.
        clients: the clients that trained. Others get a row only if they are paid or aggregated.
        labels: the clusters of the accepted updates, if the method has clusters.
        tokens: the reward.
    """
    if (incentives := decision.incentives) is None:
        return []
    income = int(tokens * TOKEN * Fraction(incentives.fee))
    weights = {client: Fraction(weight) for client, weight in incentives.weights.items() if weight}
    total, sizes, accepted = sum(weights.values()), Counter(labels.values()), set(decision.accepted)
    rows: list[Row] = []
    for client in sorted({*clients, *weights, incentives.aggregator}):
        exclusion = "none" if client in accepted else REJECTED if client in clients else NO_CLIENT
        net = (tokens * TOKEN - income) * weights[client] // total if client in weights else 0
        size = sizes[labels[client]] if client in labels else len(accepted) * (client in accepted)
        earned = income if client == incentives.aggregator else 0
        rows.append((*row_start(plan, number), client, exclusion, labels.get(client), size, net, 0, net, earned, 0))
    return rows
