"""Why a transaction was refused or dropped, in words for its sender and with a next step."""

from bflnode.consensus.codec.rejection import Reason, Rejection
from bflnode.node.chain.decision_file import MORE_TOKENS


def refusal_message(rejection: Rejection) -> str:
    """The message for a refused transaction. Like the rejection's own, it starts with the reason code."""
    if rejection.reason is Reason.INSUFFICIENT_FUNDS:
        return f"{rejection}. {MORE_TOKENS}"
    if rejection.reason is Reason.LAST_VALIDATOR and "minimum" in rejection.values:
        return (
            "last-validator: this is the only validator, and without its minimum stake nobody could make blocks: "
            "unbond less, or wait until another member validates"
        )
    return _task_limit(rejection) or str(rejection)


def drop_message(rejection: Rejection) -> str:
    """The message for a transaction that the mempool had accepted and that a block made invalid."""
    if limit := _task_limit(rejection):
        return limit
    if rejection.reason is Reason.WRONG_NONCE and "nonce" in rejection.values:
        nonce = rejection.values["nonce"]
        return f"wrong-nonce: another transaction of the same account used nonce {nonce} first: repeat the command"
    if "advice" in rejection.values:
        return str(rejection)
    return f"a new block made it invalid ({rejection}): repeat the command if it is still needed"


def awaited_nonce(obstacle: Rejection | None) -> int | None:
    """The nonce of the account's earlier transaction, if a waiting transaction is queued behind it."""
    if obstacle is None or obstacle.reason is not Reason.WRONG_NONCE:
        return None
    expected = obstacle.values.get("expected")
    return expected if isinstance(expected, int) else None


def timeout_message(obstacle: Rejection | None, wait_s: float) -> str:
    """The message for a transaction that waited too long. `obstacle` says why it was not valid yet, if it was not."""
    waited = f"no block included it within {wait_s:g} s"
    if obstacle is None:
        return f"{waited}, though a peer may still have it: check `bflnode health`, then repeat the command"
    if obstacle.reason is Reason.WRONG_NONCE and "expected" in obstacle.values:
        return (
            f"{waited}, because the account's earlier transaction (nonce {obstacle.values['expected']}) is missing: "
            "send that one again or send any other, then repeat the command"
        )
    return f"{waited}, because it was not valid yet ({obstacle}): repeat the command once that has changed"


def _task_limit(rejection: Rejection) -> str | None:
    if (count := rejection.values.get("open_tasks_of_sender")) is not None:
        return (
            f"limit: this account already has {count} open tasks, the maximum: wait until one has ended "
            "(`bflnode task list`) or cancel one (`bflnode task cancel TASK`), then publish again"
        )
    if (count := rejection.values.get("open_tasks")) is not None:
        return (
            f"limit: the chain already has {count} open tasks, the maximum: wait until one has ended "
            "(`bflnode task list`), then publish again"
        )
    return None
