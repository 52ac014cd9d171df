"""What the verbs that send a transaction share: sign it, hand it to the running node, wait for its block."""

import time
from collections.abc import Sequence
from typing import TYPE_CHECKING

import click

from .options import NOT_READY, UNREACHABLE, CommandError, Function, home_option, json_option
from .output import emit

if TYPE_CHECKING:
    from bflnode.consensus.chain.transaction import Body, Transaction
    from bflnode.node.api import chain_types
    from bflnode.node.config.home import Home
    from bflnode.node.queries.reader import Reader

VALID_FOR_MS = 3_600_000
"""What no block has taken for an hour is void: its sender can be sure that it won't come later."""

WAIT_S = 60.0
"""How long is waited for the block; blocks come within seconds."""

POLL_S = 0.2


def sending_options(function: Function) -> Function:
    """What every verb has that sends a transaction."""
    wait = click.option(
        "--wait/--no-wait", default=True, show_default=True, help="Wait until a block includes the transaction."
    )
    return wait(home_option(json_option(function)))


def require_running(reader: "Reader", home: "Home") -> None:
    """Only a running node can send; raises `CommandError`."""
    if not reader.is_running:
        raise CommandError(f"no node runs on {home.root}: {home.how_to_start}", UNREACHABLE)


def send(reader: "Reader", home: "Home", body: "Body", own: "chain_types.Account", *, wait: bool) -> "chain_types.Sent":
    """Sign a body as the home's account, hand it in, and wait for its block.

    If an earlier command sent the same payment and then timed out or was interrupted, that payment is resumed. If
    another transaction of the account uses the nonce first, the body is signed again with the next one.

    Args:
        reader: of the running node.
        home: with the key.
        body: what to send.
        own: what the node answered about the account, for its nonce.
        wait: whether to wait for the block.

    Raises:
        CommandError: the transaction was dropped, or no block has it in time.
        RpcError: the node refused it.
    """
    from bflnode.consensus.chain.transaction import sign_transaction
    from bflnode.consensus.codec.types import ChainId
    from bflnode.node.api.errors import RpcError
    from bflnode.node.api.nonces import with_unused_nonce

    from .unconfirmed import attempts_at

    chain = reader.status()
    now_ms = max(chain["head_time_ms"], time.time_ns() // 1_000_000)
    with attempts_at(home, chain["chain_id"], body) as attempts:

        def attempt(nonce: int) -> "chain_types.Sent":
            key, chain_id = home.load_account_key(), ChainId(bytes.fromhex(chain["chain_id"]))
            transaction = sign_transaction(key, chain_id, body, nonce=nonce, valid_until_ms=now_ms + VALID_FOR_MS)
            attempts.add(transaction)
            return hand_in(reader, transaction, wait=wait)

        answer = _resume(reader, attempts.earlier, own["nonce"], now_ms)
        if answer is None:
            try:
                answer = with_unused_nonce(reader, own["next_nonce"], attempt, (RpcError, CommandError))
            except RpcError:  # refused, and so in no mempool
                if not attempts.earlier:
                    attempts.clear()
                raise
        else:
            click.echo(
                f"an earlier command sent this as transaction {answer['id']} and got no confirmation: resuming it. "
                "To pay a second time, repeat the command once it is confirmed.",
                err=True,
            )
            if wait:
                answer = wait_for_block(reader, answer["id"])
        if answer["status"] == "included" or not attempts.earlier:
            attempts.clear()
        return answer


def _resume(reader: "Reader", earlier: "Sequence[Transaction]", nonce: int, now_ms: int) -> "chain_types.Sent | None":
    """An earlier transaction that is or may still get in a block. `nonce` is the account's, read before this call."""
    from bflnode.node.api.errors import RpcError

    for transaction in earlier:
        try:
            found = reader.tx(reference=transaction.id.hex())
        except RpcError as error:
            from bflnode.node.rpc.server import NOT_FOUND  # slow to import, and rarely needed

            if error.code != NOT_FOUND:
                raise
            if transaction.nonce >= nonce and transaction.valid_until_ms >= now_ms:  # peers may still have it
                return hand_in(reader, transaction, wait=False)
        else:
            return {"id": found["id"], "status": found["status"], "height": found["height"]}
    return None


def hand_in(reader: "Reader", transaction: "Transaction", *, wait: bool) -> "chain_types.Sent":
    """Hand a signed transaction to the running node, and wait for its block; raises as `send`."""
    answer = reader.broadcast_tx(transaction=transaction.encoded.hex())
    return wait_for_block(reader, answer["id"]) if wait else answer


def wait_for_block(reader: "Reader", identifier: str) -> "chain_types.Sent":
    """Wait until a block includes a transaction; raises `CommandError`."""
    from bflnode.node.api.errors import RpcError

    deadline, obstacle = time.monotonic() + WAIT_S, None
    while time.monotonic() < deadline:
        try:
            found = reader.tx(reference=identifier)
        except RpcError as error:
            dropped = f"transaction {identifier} was dropped: "  # the node starts so too if it knows the reason
            raise CommandError(dropped + str(error).removeprefix(dropped)) from error
        if found["status"] == "included":
            return {"id": identifier, "status": "included", "height": found["height"]}
        obstacle = found["obstacle"]
        time.sleep(POLL_S)
    why = f", {obstacle}" if obstacle else ""
    raise CommandError(
        f"transaction {identifier} is still pending after {WAIT_S:g} s{why}: check later with `bflnode tx`, or repeat "
        "the command, which does not pay twice",
        NOT_READY,
    )


def emit_sent(answer: "chain_types.Sent", as_json: bool) -> None:
    """Say what became of a transaction."""
    emit(answer, as_json, _render_sent)


def _render_sent(answer: "chain_types.Sent") -> None:
    if answer["status"] == "included":
        click.echo(f"transaction {answer['id']} is in block {answer['height']}")
    else:
        click.echo(f"transaction {answer['id']} is waiting for a block: check the outcome with `bflnode tx ID`")
