"""The privacy budgets and costs in a node's responses, as text. Light to import, because `status` prints them."""

from math import ceil, floor

from bflnode.node.api.chain_types import PendingTask, PrivacyBudget, PrivacySpent

HUNDRED = 100
"""People are told how many of so many guesses are right."""

RELATION = "with the Gaussian mechanism, for adding or removing one row (with an identifier, one person)"

MECHANISM = f"Bounded sums, Newton's method or DP-SGD {RELATION}"
"""Mechanism, neighbouring relation and unit, stated with every epsilon."""

SITE_FIGURES = "members may compute each site's size, means and counts"
"""Secure aggregation does not prevent this: with three sites, one linear model with site intercepts suffices."""

MODEL_RISK = "members may tell who is in the data, and reconstruct images or other records"
"""The risk of training without noise."""

APPROVALS = {
    "manual": "manual: published tasks wait for `bflnode task approve`",
    "automatic": "automatic: the node takes every task that a dataset's policy and the privacy limit allow",
}
"""The approval modes as text."""


def picks_text(right: float) -> str:
    """The bound on membership inference, `right_picks`, as text."""
    cases = ceil(HUNDRED * right)
    return f"membership inference between two records succeeds in at most {cases} of {HUNDRED} cases (guessing: 50)"


def told_text(found: PrivacySpent) -> str:
    """The result of `public_json` as text."""
    spent = f"epsilon {found['epsilon']:.3g} spent at delta {found['delta']:.2g}"
    return f"{spent}, {found['agreed_epsilon']:.3g} including reserved budget"


def public_text(found: PrivacySpent) -> str:
    """`told_text` with its limits: the chain shows neither a task's budget nor the free reuse of a noisy count."""
    return (
        f"{told_text(found)}; estimated from the chain, which adds up all tasks, also those of separate budgets for "
        "different persons. The member's own `bflnode status` has each budget exactly"
    )


def budget_text(found: PrivacyBudget, *, is_brief: bool = False) -> str:
    """A privacy budget as text, with the conditions of the guarantee.

    With `is_brief`, the illustration of epsilon is left out, and the warning about tasks without noise stands alone if
    no other task has used the budget.
    """
    limit = "there is no limit"
    if found["limit"]:
        left = floor(HUNDRED * (found["left_epsilon"] or 0) + 1e-9) / HUNDRED
        limit = f"the limit is {found['limit']:g}, another task may ask for {left:g}"
    estimate = " (partly recovered from the chain, and possibly too high)" * found.get("is_estimate", False)
    text = f"{told_text(found)}{estimate}; {limit}. {MECHANISM}"
    if shared := found.get("shared_noise"):
        text += (
            f". Noise is shared with {', '.join(shared['members'])}: these figures hold unless more than "
            f"{shared['colluders']} of them collude or omit their noise; if all do, epsilon "
            f"{shared['unconditional_epsilon']:.3g} is spent"
        )
    if unprotected := len(found["tasks_without_noise"]):
        tasks = "1 task" if unprotected == 1 else f"{unprotected} tasks"
        if not any(key.strip("0") for key in found["tasks_without_noise"]):
            tasks = "the member file"
        warning = f"NO GUARANTEE for the data that {tasks} used without noise (`bflnode data report`)"
        is_unused = not (found["epsilon"] or found["agreed_epsilon"])
        return warning if is_brief and is_unused else f"{warning}. Other tasks: {text}"
    return text if is_brief else f"{text}. {picks_text(found['right_picks']).capitalize()}"


def cost_text(offer: PendingTask) -> str:
    """The privacy cost of a pending task."""
    text = epsilon_text(offer)
    if "members" in offer:
        text += f", under secure aggregation (registered so far: {', '.join(offer['members']) or 'nobody'})"
    if reason := offer.get("full_noise"):
        text += f", this site adds its full noise because {reason}"
    if shared := offer.get("shared_noise"):
        text += (
            f", with noise shared among {', '.join(shared['members'])} in rounds without any other site: "
            "the task's epsilon rises if more than "
            f"{shared['colluders']} of them collude or omit their noise, to "
            f"{shared['unconditional_epsilon']:.3g} if all do"
        )
    return text


def epsilon_text(offer: PendingTask) -> str:
    """The beginning of `cost_text`: the task's epsilon, and the budget after it."""
    if offer["epsilon"] is None:
        if offer.get("is_exact"):
            return f"publishes EXACT SUMS without differential privacy ({SITE_FIGURES})"
        return f"trains WITHOUT NOISE ({MODEL_RISK})"
    limit = f" of {offer['limit']:g}" if offer["limit"] else ""
    after = f"then {offer['epsilon_after']:.3g}{limit} spent"
    if earlier := offer.get("earlier_key_epsilon"):
        after += f", including epsilon {earlier:.3g} under this member's earlier key"
    if (left := offer.get("tasks_left")) is not None:
        after += f"; that leaves budget for {left or 'no'} more such task{'s' * (left != 1)}"
    return f"epsilon {offer['epsilon']:g} at delta {offer['delta']:.2g} ({after})"
