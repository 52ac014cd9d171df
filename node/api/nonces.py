"""Signing a transaction again when another one of the same account has used its nonce.

A node's duties and its owner's commands share one account, so the next nonce can be used between reading and sending.
"""

import re
from collections.abc import Callable
from typing import TypeVar

from .methods import Questions

Answer = TypeVar("Answer")

MAX_ATTEMPTS = 8
"""Each lost attempt means that another transaction of the account is in a block, and few are ever concurrent."""

_NONCE_USED = re.compile(r"(transaction \w+ was dropped: )?wrong-nonce: ")
"""How a node's message starts if it refuses or drops a transaction whose nonce a final block has used. No block can
include that transaction any more, so sending a new one cannot pay twice. A nonce that is too high only waits."""

_NONCE_AHEAD = re.compile(r"wrong-nonce: nonce=\d+, expected=(\d+)")


def pending_reason(obstacle: str) -> str:
    """The obstacle of a transaction in the mempool, in words that do not read as a rejection."""
    if ahead := _NONCE_AHEAD.fullmatch(obstacle):
        return f"queued behind the account's earlier transaction (nonce {ahead[1]})"
    return obstacle


def with_unused_nonce(
    reader: Questions, nonce: int, attempt: Callable[[int], Answer], errors: tuple[type[Exception], ...]
) -> Answer:
    """Call `attempt` with a nonce, and again with the account's next one while the nonce turns out to be used.

    Args:
        reader: the running node of the account.
        nonce: for the first attempt.
        attempt: signs and sends a transaction.
        errors: what `attempt` raises, with the node's message, for a refused or dropped transaction.
    """
    for _ in range(MAX_ATTEMPTS - 1):
        try:
            return attempt(nonce)
        except errors as error:
            if not _NONCE_USED.match(str(error)):
                raise
        nonce = reader.account()["next_nonce"]
    return attempt(nonce)
