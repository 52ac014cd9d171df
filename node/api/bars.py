"""An account's bar for low reputation: the record, and the sentences that all front ends show."""

from collections.abc import Callable, Sequence
from typing import TypedDict

from bflnode.node.support.formatting import natural_order, short


class Bar(TypedDict):
    """An account that may not register for a requester's tasks. Scores are in points."""

    account: str
    standing: float
    """Its reputation score."""
    earned: float
    """That score without the newcomer credit, which is below `threshold`."""
    threshold: float
    bad: int
    """The number of bad tasks that count against it."""


BAR_EFFECT = (
    "A bar stops only training in this requester's tasks: the account may still validate, aggregate and evaluate, "
    "for fees. Each task that ends without it cancels one bad task."
)


def bar_reason(bar: Bar) -> str:
    """Why an account is barred, in ASCII."""
    credit = "" if bar["standing"] == bar["earned"] else f" ({bar['standing']:g} with the newcomer credit)"
    return f"reputation {bar['earned']:g}{credit} is below {bar['threshold']:g}, after {bar['bad']} bad tasks"


def bars_text(bars: Sequence[Bar], name: Callable[[str], str] = short) -> str:
    """The barred accounts with their reasons, and the effect of a bar; empty without any."""
    accounts: dict[str, list[str]] = {}
    for bar in bars:
        accounts.setdefault(bar_reason(bar), []).append(name(bar["account"]))
    reasons = [f"{', '.join(sorted(names, key=natural_order))}: {reason}." for reason, names in accounts.items()]
    return " ".join([*reasons, BAR_EFFECT]) if bars else ""
