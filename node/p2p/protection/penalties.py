"""What a misdeed costs a peer, and what follows: it is counted, and who has too many is banned and sent away.

What a misdeed is, those say who see it. How a score fades is in `scores`, how long a ban holds in `bans`.
"""

import logging
from collections import Counter
from collections.abc import Callable

from bflnode.consensus.codec.rejection import Reason
from bflnode.node.p2p.transport.streams import PeerId

from .bans import Bans
from .scores import Scores

logger = logging.getLogger(__name__)

REFUSAL_COST = 1.0
BYTES_COST = 16 * 1024
"""A refused message costs 1, and 1 more for each 16 KiB: large garbage is more work."""

VIOLATION_COST = 30.0
"""Malformed frames and negotiations, false signatures: an honest node never sends them. Four in a row ban."""


class PeerPenalties:
    """Judges peers by what they did.

    Args:
        own: this node's id: gossip that it publishes comes to itself first, and is nobody's misdeed.
        scores: of all peers.
        bans: where a ban is entered.
        refused: counts misdeeds by reason, for `status`.
        send_away: ends the session with a banned peer, soon, and tells it why.

    Attributes:
        may_ban: until the network is left: what breaks then is no peer's fault.
    """

    def __init__(
        self,
        own: PeerId,
        scores: Scores,
        bans: Bans,
        refused: Counter[str],
        send_away: Callable[[PeerId, str], None],
    ) -> None:
        self.may_ban = True
        self._own = own
        self._scores = scores
        self._bans = bans
        self._refused = refused
        self._send_away = send_away

    def charge(self, peer: PeerId, why: str, cost: float = VIOLATION_COST, reason: Reason = Reason.MALFORMED) -> None:
        """Count a misdeed; one too many bans the peer."""
        if peer == self._own:
            return
        self._refused[reason.value] += 1
        logger.debug("%s is penalised %.1f for %s", peer, cost, why)
        if peer not in self._bans and self._scores.charge(peer, cost) and self.may_ban:
            ban = self._bans.punish(peer, why)
            logger.warning("%s is banned until %s: %s", peer, ban.end, why)
            self._send_away(peer, f"banned: {why}")
