"""Penalties for protocol violations, which callers detect. `scores` has their decay, and `bans` a ban's duration."""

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
    """Charges protocol violations to peers' scores, and bans and disconnects a peer with too many.

    Args:
        own: this node's id. It is never penalised, since the node also receives its own gossip.
        refused: counts violations by reason, for `status`.
        send_away: schedules the end of a banned peer's session, and tells the peer why.

    Attributes:
        may_ban: False once the node is leaving the network, when failures are not a peer's fault.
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
