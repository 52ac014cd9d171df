"""What a running node says about its peers: who is connected, who was refused or is banned, and the traffic with them.

What belongs here: reading the network's parts, and the two things that a person may change there: banning and
unbanning. JSON-RPC is `server`'s business, texts for terminals are `commands.operations.peers`'.
"""

from typing import TYPE_CHECKING, cast

from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.store.tables import current_validators
from bflnode.node.api import chain_types
from bflnode.node.api.errors import ParameterError
from bflnode.node.p2p.protection.bans import FOR_EVER_MS, Ban, BanError, check_target

if TYPE_CHECKING:
    from bflnode.node.runtime.node import Node

MAX_BAN_S = 100 * 365 * 86_400
"""A hundred years; longer is for ever."""


def network_information(node: "Node") -> chain_types.Network:
    """What `net_info` answers."""
    validators = current_validators(node.chain.tree)
    peers: list[chain_types.Peer] = [
        {
            "node_id": str(peer.id),
            "account": account_text(peer.account),
            "height": peer.height,
            "version": peer.version,
            "is_validator": peer.account in validators,
            "is_source": peer.id in node.follower.sources,
            "is_follower": node.feed.is_follower(peer.id),
            "addresses": list(peer.addresses),
            "ip": node.network.remote_address(peer.id),
            "outbound": node.network.dialled_address(peer.id) is not None,
            "clock_offset_ms": peer.clock_offset_ms,
        }
        for peer in node.peers.all()
    ]
    return {
        "node_id": str(node.network.peer_id),
        "listening": list(node.network.addresses),
        "advertised": list(node.peers.advertised),
        "n_peers": len(peers),
        "max_peers": node.peers.capacity,
        "peers": peers,
        "known_addresses": len(node.peers.discovery.book),
        "refusals": [
            {"node_id": str(refusal.peer), "at_ms": refusal.at_ms, "by_us": refusal.by_us, "reason": refusal.reason}
            for refusal in node.peers.refusals()
        ],
        "bans": [ban_line(ban) for ban in node.network.banned()],
        "network": cast(chain_types.Traffic, node.network.statistics()),
    }


def ban_line(ban: Ban) -> chain_types.Ban:
    """A ban as JSON: a ban for ever has no end."""
    until_ms = None if ban.until_ms >= FOR_EVER_MS else ban.until_ms
    return {"target": ban.target, "until_ms": until_ms, "reason": ban.reason, "count": ban.count}


async def ban_peer(node: "Node", target: str, seconds: int | None, reason: str) -> chain_types.Ban:
    """Ban a peer or an address.

    Raises:
        ParameterError: it is neither, or the duration makes no sense.
    """
    if seconds is not None and not 0 < seconds <= MAX_BAN_S:
        raise ParameterError(
            f"a ban lasts 1 to {MAX_BAN_S} seconds, not {seconds}; omit the duration for a permanent ban"
        )
    duration_ms = None if seconds is None else seconds * 1000
    return ban_line(await node.network.ban(_target(target), duration_ms=duration_ms, reason=reason))


def unban_peer(node: "Node", target: str) -> chain_types.Unban:
    """End a ban.

    Raises:
        ParameterError: neither a peer nor an address.
    """
    return {"target": target, "was_banned": node.network.unban(_target(target))}


def _target(text: str) -> str:
    try:
        return check_target(text)
    except BanError as error:
        raise ParameterError(str(error)) from error
