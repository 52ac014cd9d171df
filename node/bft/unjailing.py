"""Sends UNJAIL for a validator whose jail period is over and that is able to vote again."""

import logging
from collections.abc import Awaitable, Callable
from pathlib import Path

import trio

from bflnode.consensus.chain.transaction import Body, Transaction, Unjail
from bflnode.consensus.codec.rejection import Rejection
from bflnode.consensus.codec.types import AccountId
from bflnode.consensus.state.tables import stake_of
from bflnode.node.chain.live import Chain
from bflnode.node.keys.signer_messages import SignerError
from bflnode.storage.durable import write_durably

_log = logging.getLogger(__name__)

POLL_S = 2.0
"""How often a jailed validator checks whether it can return."""

STABLE_S, MAX_STABLE_S = 30.0, 3600.0
"""How long the node must be able to return before it does, which also lets an operator's own UNJAIL go first. The time
doubles with each jailing since the start: a validator that returns and does not vote endangers the quorum."""


class Unjailer:
    """Unjails one account.

    Args:
        chain: has its stake.
        account: this node's.
        send: signs and submits a transaction.
        receipt: gets the transaction's id, for `bflnode validator unjail`.
        is_enabled: `signing.auto_unjail`.

    Attributes:
        obstacle: why the validator does not return by itself, with the next step; otherwise empty.
    """

    def __init__(
        self,
        chain: Chain,
        account: AccountId,
        send: Callable[[Body], Awaitable[Transaction]],
        receipt: Path,
        *,
        is_enabled: bool,
    ) -> None:
        self._chain = chain
        self._account = account
        self._send = send
        self._receipt = receipt
        self._is_enabled = is_enabled
        self.obstacle = "" if is_enabled else "run `bflnode validator unjail` then, as signing.auto_unjail is off"

    async def run(self, can_vote: Callable[[], bool], time_ms: Callable[[], int]) -> None:
        """Follow the chain until cancelled; `time_ms` is the chain's time."""
        stable_s = STABLE_S
        while self._is_enabled:
            while self._jailed_until_ms() is None:
                await self._chain.changed.wait()
            since_s, has_tried = trio.current_time(), False
            while (until_ms := self._jailed_until_ms()) is not None:
                if time_ms() < until_ms or not can_vote():
                    since_s = trio.current_time()
                elif trio.current_time() >= since_s + stable_s:
                    await self._unjail()
                    since_s, has_tried = trio.current_time(), True
                await trio.sleep(POLL_S)
            self.obstacle = ""
            if has_tried:
                stable_s = min(2 * stable_s, MAX_STABLE_S)

    def _jailed_until_ms(self) -> int | None:
        """None unless UNJAIL could make the account a validator again."""
        stake = stake_of(self._chain.tree, self._account)
        has_retired = stake.is_tombstoned or stake.bonded < self._chain.genesis.parameters.minimum_stake
        return None if has_retired else stake.jailed_until_ms

    async def _unjail(self) -> None:
        try:
            transaction = await self._send(Unjail())
            write_durably(self._receipt, transaction.id.hex().encode())
        except (Rejection, SignerError, OSError) as error:
            obstacle = f"unjailing failed ({error}); correct that, and the node tries again"
            if obstacle != self.obstacle and self._jailed_until_ms() is not None:
                _log.warning("%s", obstacle)
            self.obstacle = obstacle
        else:
            self.obstacle = ""
            _log.info("the jail period is over: sent UNJAIL as transaction %s", transaction.id.hex()[:12])
