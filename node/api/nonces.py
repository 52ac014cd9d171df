"""Signing a transaction again when another one of the same account has used its nonce.

A node's duties and its owner's commands share one account, so the next nonce can be used between reading and sending.
"""

from collections.abc import Callable
from typing import TypeVar

from bflnode.consensus.codec.rejection import Reason

from .chain_types import WaitingTransaction
from .errors import RpcError
from .methods import NodeApi

Answer = TypeVar("Answer")

MAX_ATTEMPTS = 8
"""Each lost attempt means that another transaction of the account is in a block, and few are ever concurrent."""


def pending_reason(found: WaitingTransaction) -> str:
    """The obstacle of a transaction in the mempool, in words that do not read as a rejection; empty without one."""
    if (nonce := found.get("awaited_nonce")) is not None:
        return f"queued behind the account's earlier transaction (nonce {nonce})"
    return found["obstacle"] or ""


def rejection_code(error: Exception) -> str | None:
    """The code of the rejection for which a transaction was refused or dropped; None if the error has none."""
    if isinstance(error, RpcError):
        code = error.data.get("reason") if isinstance(error.data, dict) else None
    else:
        code = getattr(error, "reason", None)
    return code if isinstance(code, str) else None


def _is_nonce_used(error: Exception) -> bool:
    """Whether a final block has used the transaction's nonce, so that sending a new one cannot pay twice.

    A nonce that is too high is no error: its transaction waits.
    """
    return rejection_code(error) == Reason.WRONG_NONCE.value


def with_unused_nonce(
    reader: NodeApi, nonce: int, attempt: Callable[[int], Answer], errors: tuple[type[Exception], ...]
) -> Answer:
    """Call `attempt` with a nonce, and again with the account's next one while the nonce turns out to be used.

    Args:
        reader: the running node of the account.
        nonce: for the first attempt.
        attempt: signs and sends a transaction.
        errors: the errors of `attempt` for a refused or dropped transaction; see `rejection_code`.
    """
    for _ in range(MAX_ATTEMPTS - 1):
        try:
            return attempt(nonce)
        except errors as error:
            if not _is_nonce_used(error):
                raise
        nonce = reader.account()["next_nonce"]
    return attempt(nonce)
