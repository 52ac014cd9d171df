"""Amounts, ids, percentages and times as people read and write them."""

import re
from collections.abc import Sequence
from datetime import UTC, datetime

from bflnode.consensus.codec.types import MAX_SUPPLY, TOKEN, Amount

DECIMALS = 6
"""Decimals of a token: one micro-token is the least amount."""

MAX_DIGITS = len(str(MAX_SUPPLY // TOKEN))
"""Most digits before the point."""

SHORT_ID = 12
"""Digits of an id in tables: enough to tell thousands apart, and commands take them as they are."""


def tokens_text(amount: Amount) -> str:
    """An amount in tokens and in micro-tokens."""
    return f"{plain_tokens(amount)} tokens ({amount} micro-tokens)"


def plain_tokens(amount: Amount) -> str:
    """An amount in tokens, with all decimals, without a unit."""
    return f"{amount // TOKEN}.{amount % TOKEN:0{DECIMALS}d}"


def parse_tokens(text: str) -> Amount:
    """Read an amount in tokens, exactly.

    Raises:
        ValueError: with what is wrong, in words for a person.
    """
    whole, point, fraction = text.partition(".")
    if not (whole + fraction).isascii() or not (whole + fraction).isdigit() or (point and not fraction):
        raise ValueError(f"{text!r} is not an amount of tokens: write one like 2 or 0.25")
    if len(fraction) > DECIMALS:
        raise ValueError(f"{text!r} has {len(fraction)} decimals: a token has only {DECIMALS}")
    if len(whole) > MAX_DIGITS:
        raise ValueError(
            f"{text[:40]!r} exceeds the maximum supply: no chain has over {plain_tokens(MAX_SUPPLY)} tokens"
        )
    return int(whole or "0") * TOKEN + int(fraction.ljust(DECIMALS, "0"))


def short(identifier: str | None) -> str:
    """The first digits of an id."""
    return "-" if identifier is None else identifier[:SHORT_ID]


def percent(fraction: float | None) -> str:
    """An accuracy."""
    return "-" if fraction is None else f"{100 * fraction:.1f} %"


def listed(parts: Sequence[object]) -> str:
    """Names or numbers in a sentence; there is one at least."""
    *others, last = map(str, parts)
    return f"{', '.join(others)} and {last}" if others else last


def moment(time_ms: int | None) -> str:
    """A time in UTC."""
    if time_ms is None:
        return "-"
    return datetime.fromtimestamp(time_ms / 1000, UTC).strftime("%Y-%m-%d %H:%M:%S UTC")


def duration(milliseconds: int) -> str:
    """A length of time."""
    seconds = milliseconds / 1000
    if seconds < 120:
        return f"{seconds:.1f} s"
    if seconds < 7200:
        return f"{seconds / 60:.1f} min"
    return f"{seconds / 3600:.1f} h" if seconds < 172_800 else f"{seconds / 86_400:.1f} days"


def split_credentials(url: str) -> tuple[str, str]:
    """The `user:password` of a URL as written, and the URL without it. A password may contain `@` and `/`."""
    scheme = found[0] if (found := re.match(r"\w+://", url)) else ""
    credentials, _, address = url.removeprefix(scheme).rpartition("@")
    return credentials, scheme + address


def without_password(url: str) -> str:
    """A URL for messages, without its `user:password@`."""
    return split_credentials(url)[1]
