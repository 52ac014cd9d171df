"""Signs a transaction, sends it to the running node, and waits for its block."""

import time
from collections.abc import Callable, Sequence

from bflnode.consensus.chain.transaction import Body, Transaction, sign_transaction
from bflnode.consensus.codec.rejection import Rejection
from bflnode.consensus.codec.types import ChainId
from bflnode.node.api.chain_types import Account, Sent
from bflnode.node.api.errors import NOT_FOUND, InspectionError, RpcError
from bflnode.node.api.methods import NodeApi
from bflnode.node.api.nonces import pending_reason, rejection_code, with_unused_nonce
from bflnode.node.chain.unconfirmed import PAYMENTS, IsAttempt, attempts_at, unconfirmed_payments
from bflnode.node.config.home import Home
from bflnode.node.queries.reader import Reader
from bflnode.node.support.formatting import moment
from bflnode.node.support.wait_notices import Notify, long_step, print_to_stderr

from .errors import NodeStoppedError, NotIncludedError, OperationError, StillPendingError
from .waiting import WAIT_S, HaltWatch, halt_text, ignore, on_interrupt

VALID_FOR_MS = 3_600_000
"""A transaction expires after an hour, so its sender knows that no later block can include it.

All releases use this value, so a stored transaction's expiry also gives the time at which it was sent."""

POLL_S = 0.2

_RETRY = "repeat the command, which does not pay twice"
_RETRY_NEW = "repeat the command without --new, so that it does not pay twice"
_INTERRUPTED = "The request may still go through: {}."

MAY_GO_THROUGH = _INTERRUPTED.format(_RETRY)


def require_running(reader: Reader, home: Home) -> None:
    """Only a running node can send; raises `NodeStoppedError`."""
    if not reader.is_running:
        raise NodeStoppedError(f"no node runs on {home.root}: {home.how_to_start}")


def send(
    reader: NodeApi,
    home: Home,
    body: Body,
    *,
    account: Account | None = None,
    wait_s: float | None = WAIT_S,
    notify: Notify = ignore,
    prepare: Callable[[Transaction], None] | None = None,
    is_attempt: IsAttempt | None = None,
    follow: Callable[[Sent], object] | None = None,
    is_new: bool = False,
) -> Sent:
    """Sign a body as the home's account, send it, and wait for its block.

    If an earlier call sent the same payment and then timed out or was interrupted, that payment is resumed at any
    age, and the result has `is_resumed` set and its `sent_ms`. If another transaction of the account uses the nonce
    first, the body is signed again with the next one.

    Args:
        reader: the running node, over RPC or in this process.
        home: with the key.
        body: what to send.
        account: the home's account, for its nonce, if the caller has read it already.
        wait_s: the time-out for the block; None returns without waiting.
        notify: is told of a halted chain, that an earlier payment is resumed, and the reason for a long wait.
        prepare: is called with each newly signed transaction before it is sent, and may raise to prevent that.
        is_attempt: recognises the earlier attempts of a request whose body depends on defaults.
        follow: the caller's last step before it reports the payment, which stays unconfirmed if that step raises.
        is_new: pay even if an equal payment is unconfirmed.

    Raises:
        StillPendingError: no block has the transaction in time.
        OperationError: it was dropped.
        RpcError: the node refused it. A node in this process raises `Rejection` instead.
    """
    own, chain = account or reader.account(), reader.status()
    if chain.get("is_halted"):
        notify(f"{halt_text(chain['advice'], reader.names())}. No block can include the transaction until it continues")
    now_ms = max(chain["head_time_ms"], time.time_ns() // 1_000_000)
    retry, advice = (_RETRY_NEW, _INTERRUPTED.format(_RETRY_NEW)) if is_new else (_RETRY, MAY_GO_THROUGH)
    with attempts_at(home, chain["chain_id"], body, is_attempt, is_new=is_new) as attempts, on_interrupt(advice):

        def attempt(nonce: int) -> Sent:
            key, chain_id = home.load_account_key(), ChainId(bytes.fromhex(chain["chain_id"]))
            transaction = sign_transaction(key, chain_id, body, nonce=nonce, valid_until_ms=now_ms + VALID_FOR_MS)
            if prepare is not None:
                prepare(transaction)
            attempts.add(transaction)
            return submit(reader, transaction, wait_s, notify, retry)

        answer = _resume(reader, attempts.earlier, own["nonce"], now_ms)
        if answer is None:
            try:
                answer = with_unused_nonce(reader, own["next_nonce"], attempt, (RpcError, Rejection, OperationError))
            except RpcError, Rejection:  # refused, and so in no mempool
                if not attempts.earlier:
                    attempts.clear()
                raise
            except StillPendingError as error:
                if isinstance(body, PAYMENTS):
                    error.sent["is_resumed"] = False
                raise
            if isinstance(body, PAYMENTS):
                answer["is_resumed"] = False
        else:
            earlier = f"transaction {answer['id']} at {moment(answer['sent_ms'])}"
            notify(f"an earlier command sent this as {earlier} and got no confirmation: resuming it")
            if wait_s is not None:
                try:
                    answer.update(wait_for_block(reader, answer["id"], wait_s, notify))
                except StillPendingError as error:
                    error.sent = answer
                    raise
        if follow is not None:
            follow(answer)
        if answer["status"] == "included" or not attempts.earlier:
            attempts.clear()
        return answer


def included_payments(reader: NodeApi, home: Home) -> list[Body]:
    """The unconfirmed payments that are in a block. `send` with such a body confirms it, and pays nothing.

    They have changed the balance and the stake already, so a command must not check its request against those.
    """
    sent = unconfirmed_payments(home, reader.status()["chain_id"])
    return [one.body for one in sent if (found := _find(reader, one)) and found["status"] == "included"]


def _resume(reader: NodeApi, earlier: Sequence[Transaction], nonce: int, now_ms: int) -> Sent | None:
    """An earlier transaction that is or may still get in a block. `nonce` is the account's, read before this call."""
    for transaction in earlier:
        found = _find(reader, transaction)
        if found is None and transaction.nonce >= nonce and transaction.valid_until_ms >= now_ms:
            found = submit(reader, transaction, wait_s=None)  # peers may still have it
        if found is not None:
            return {**found, "is_resumed": True, "sent_ms": transaction.valid_until_ms - VALID_FOR_MS}
    return None


def _find(reader: NodeApi, transaction: Transaction) -> Sent | None:
    try:
        found = reader.tx(reference=transaction.id.hex())
    except (RpcError, InspectionError) as error:
        if isinstance(error, RpcError) and error.code != NOT_FOUND:
            raise
        return None
    return {"id": found["id"], "status": found["status"], "height": found["height"]}


def submit(
    reader: NodeApi,
    transaction: Transaction,
    wait_s: float | None = WAIT_S,
    notify: Notify = ignore,
    retry: str = _RETRY,
) -> Sent:
    """Hand a signed transaction to the running node, and wait for its block; raises as `send`."""
    answer = reader.broadcast_tx(transaction=transaction.encoded.hex())
    return answer if wait_s is None else wait_for_block(reader, answer["id"], wait_s, notify, retry)


def wait_for_block(
    reader: NodeApi, identifier: str, wait_s: float = WAIT_S, notify: Notify = ignore, retry: str = _RETRY
) -> Sent:
    """Wait until a block includes a transaction; raises as `send`. Without `notify`, a long wait is printed.

    `retry` is the advice after a time-out or an interrupt.
    """
    deadline, why, halt = time.monotonic() + wait_s, "", HaltWatch(reader)
    report, step = print_to_stderr if notify is ignore else notify, f"transaction {identifier} is waiting for a block"
    with long_step(report, step, lambda: why + halt.text), on_interrupt(_INTERRUPTED.format(retry)):
        while time.monotonic() < deadline:
            try:
                found = reader.tx(reference=identifier)
            except (RpcError, InspectionError) as error:
                dropped = f"transaction {identifier} was dropped: "  # the node starts so too if it knows the reason
                raise NotIncludedError(dropped + str(error).removeprefix(dropped), rejection_code(error)) from error
            if found["status"] == "included":
                return {"id": identifier, "status": "included", "height": found["height"]}
            why = f", {pending_reason(found)}" if found["obstacle"] else ""
            halt.update()
            time.sleep(POLL_S)
    raise StillPendingError(
        f"transaction {identifier} is still pending after {wait_s:g} s{why}. It may still be included: check later "
        f"with `bflnode tx`, or {retry}" + (halt.text or ". `bflnode health` shows whether the chain has halted"),
        {"id": identifier, "status": "waiting"},
    )
