"""Retired names of `bflnode.node.privacy.guarantee`."""

from typing import cast

from bflnode.consensus.chain.terms import Terms
from bflnode.fl.dp.accounting import cost_at, epsilon_at, right_picks
from bflnode.node.api.chain_types import PrivacyBudget
from bflnode.node.privacy.guarantee import (
    MARGIN,
    WITHOUT_PRIVACY,
    Exposure,
    epsilon_asked,
    is_of_table,
    picks_text,
    public_json,
)


def reason_against(terms: Terms | None, agreed: Exposure, limit: float) -> str:
    """Why an account can't learn a task, or its owner's limit keeps it from that; empty if nothing does.

    Args:
        terms: of the task.
        agreed: with this task.
        limit: `training.epsilon`.
    """
    if not epsilon_asked(terms):
        is_refused = is_of_table(terms) and limit > 0
        return f"{WITHOUT_PRIVACY}; training.epsilon = 0 allows it anyway" if is_refused else ""
    if limit == 0 or agreed.agreed_epsilon <= limit + MARGIN:
        return ""
    return (
        f"it would take the privacy budget to epsilon {agreed.agreed_epsilon:.2g}, and "
        f"training.epsilon is {limit:g}; with more, {picks_text(right_picks(agreed.agreed))}"
    )


def exposure_json(told: Exposure, limit: float) -> PrivacyBudget | None:
    """The same with what the account may still tell, for `status`: its owner's limit is nowhere on the chain."""
    known = public_json(told)
    if known is None:
        return None
    left = max(0.0, cost_at(limit, told.delta) - told.agreed)
    left_epsilon = epsilon_at(left, told.delta) if limit else None
    budget = {**known, "limit": limit or None, "left_epsilon": left_epsilon, "tasks_without_noise": []}
    return cast("PrivacyBudget", budget)
