"""Weak subjectivity: protects a node that was offline for long against a long-range attack.

Validators whose stake has unbonded can sign a fork from any block at which they voted, and lose nothing. A node whose
last block is older than the trusting period therefore cannot rely on their signatures alone:

    peers have finalised the next block    the operator names a trusted recent block, and the node syncs to it
    no peer has it after `LISTEN_S`        the whole network was offline, and the node takes part in consensus
"""

from collections.abc import Callable
from datetime import UTC, datetime

import trio

from bflnode.consensus.chain.finality import verify_final
from bflnode.consensus.lightclient.verifier import ANY_AGE_MS, Trust, trusting_period_ms
from bflnode.consensus.state.tables import current_validators
from bflnode.node.chain.live import Chain
from bflnode.node.p2p.messages import FinalBlock
from bflnode.node.support.clock import now_ms

DAY_MS = 86_400_000

SHORTEST_BOND_MS = DAY_MS
"""Where stake is free sooner, nobody could notice a forgery in time: such networks are for trying things out."""

LISTEN_S = 10.0
"""How long a node that was away waits for somebody who has the next block, before it takes part in deciding it."""


class WeakSubjectivityCheck:
    """Decides from the age of the last block whether the node may follow peers' blocks, or take part in consensus.

    Attributes:
        problem: a message with the step that the operator must take; None if there is none.
    """

    def __init__(self, chain: Chain, trusted: Trust | None = None, wall_ms: Callable[[], int] = now_ms) -> None:
        """Judge by the age of a chain's last block.

        Args:
            chain: this node's.
            trusted: a block that its operator knows the network to have.
            wall_ms: the wall clock.
        """
        self.problem: str | None = None
        self._chain = chain
        self._trusted = trusted
        self._wall_ms = wall_ms
        self._bond_ms = chain.genesis.parameters.unbonding_ms
        self._period_ms = trusting_period_ms(self._bond_ms) if self._bond_ms >= SHORTEST_BOND_MS else ANY_AGE_MS
        self._had_blocks = chain.height > 0
        self._listens_until_s = trio.current_time() + LISTEN_S

    @property
    def is_long(self) -> bool:
        """Whether it is too long to go by signatures; who began its chain just now was never there before."""
        return self._had_blocks and self._wall_ms() - self._chain.tip_time_ms > self._period_ms

    @property
    def may_agree(self) -> bool:
        """Whether it may take part in deciding the next block."""
        if self._trusted is not None and self._chain.height < self._trusted.height:
            return False
        return not self.is_long or (self.problem is None and trio.current_time() >= self._listens_until_s)

    def may_follow(self, final: FinalBlock) -> bool:
        """Whether the next block may be one that others decided; where not, `problem` says what to do.

        Raises:
            Rejection: it isn't final, so nobody has decided it.
        """
        header, trusted, fault = final.block.header, self._trusted, None
        if trusted is not None and header.height <= trusted.height:
            if header.height == trusted.height and header.id != trusted.block_id:
                fault = (
                    f"peers have block {header.id.hex()} at height {header.height}, not the trusted one: check "
                    "sync.state_sync; if it is right, the last blocks here are forged: move data/chain aside and start "
                    "again"
                )
        elif self.is_long:
            fault = self._question()
        if fault is not None:
            verify_final(self._chain.genesis.chain_id, current_validators(self._chain.tree), header, final.commit)
        self.problem = fault
        return fault is None

    @property
    def last_unquestioned(self) -> int | None:
        """Once `may_follow` has accepted the next block: the last height that needs no further call; None for all.

        Blocks only get younger, so only the trusted block and its successor can change the answer.
        """
        trusted = self._trusted
        return trusted.height - 1 if trusted is not None and self._chain.height < trusted.height else None

    def _question(self) -> str:
        now_ms = self._wall_ms()
        clock = datetime.fromtimestamp(now_ms / 1000, UTC).strftime("%Y-%m-%d %H:%M UTC")
        return (
            f"the last block here is {(now_ms - self._chain.tip_time_ms) // DAY_MS} days old, and peers are ahead. "
            f"The unbonding period is only {self._bond_ms // DAY_MS} days: former validators could have signed a "
            "forged history (a long-range attack). Look up the last block of a node that you trust (`bflnode chain "
            f"head`), and start with `--state-sync HEIGHT:HASH`. If the date is not {clock}, set the clock"
        )
