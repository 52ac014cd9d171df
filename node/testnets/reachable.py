"""The host's side of a testnet that guests on other machines join (`testnet up --address`).

Its genesis has no admission key, so nodes serve only members, and only a decision adds one. Every later node therefore
joins by invitation, also on this machine. `membership.invitations.testnet_owner` approves the requests.
"""

import re
import secrets
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

from bflnode.consensus.chain.genesis import NO_ADMISSION_KEY
from bflnode.consensus.codec.keys import account_text
from bflnode.node.config.home import KEY_MODE, Home, HomeError, replace_key_file
from bflnode.node.config.settings import PeerToPeer, change_settings, load_configuration
from bflnode.node.membership.founding.address import address_fault
from bflnode.node.membership.founding.founding_file import founding_text
from bflnode.node.membership.founding.joining import Joining
from bflnode.node.membership.invitations.invitation import Role
from bflnode.node.membership.invitations.issuing import issue
from bflnode.node.p2p.transport.hosts import NAME_RULE, NOBODY, host_part, host_to_listen_on, is_loopback
from bflnode.node.p2p.transport.peer_identity import peer_id_text
from bflnode.node.support.clock import now_ms
from bflnode.storage.durable import is_present, write_durably
from bflnode.storage.errors import disk_errors
from bflnode.storage.home_lock import running_pid

from .folder import Testnet, TestnetOptions, save_testnet

LOCAL_INVITATION_MS = 365 * 24 * 3_600_000
"""A node from `testnet add` uses its invitation at its first start, which may be much later."""

GUEST_WAIT_S = 72 * 3_600
"""How long the task of own data waits for the first guest: the default lifetime of an invitation."""

_HOST_PART = re.compile(r"^/[^/]+/[^/]+")


def check_address(options: TestnetOptions) -> None:
    """Raise `HomeError` if the options have an address that guests could not dial."""
    if options.address and (options.address == NOBODY or address_fault(options.address)):
        rule = f", since {NAME_RULE}" * (NAME_RULE in (address_fault(options.address) or ""))
        raise HomeError(
            f"guests cannot dial {options.address!r}{rule}: give --address with this machine's IP address or host "
            "name, without a port"
        )


def local_host(address: str) -> str:
    """The loopback address at which a testnet's nodes dial each other, whatever happens to its public address."""
    if is_loopback(address) and address != "localhost":
        return address
    return "::1" if ":" in address else PeerToPeer().host


def awaiting_guest(agreed: Mapping[str, Any], nodes: int) -> dict[str, Any]:
    """The settings of a single task, which would otherwise end before the owner has sent an invitation."""
    return {"participants": nodes + 1, **agreed, "times": {"registration": GUEST_WAIT_S, **agreed.get("times", {})}}


def without_admission_key(joinings: Sequence[Joining]) -> list[Joining]:
    """Rewrite the genesis file that all founders have checked, and have not yet taken."""
    first = joinings[0]
    founded = replace(first.founded, genesis=replace(first.founded.genesis, admission_key=NO_ADMISSION_KEY))
    first.path.write_text(founding_text(founded, first.network_key), encoding="utf-8")
    return [replace(joining, founded=founded) for joining in joinings]


def open_to_guests(testnet: Testnet) -> None:
    """Give each node the pre-shared key and the list of requesters, and only then the address. RPC is unchanged."""
    first = testnet.homes[0].network_key_file
    key = first.read_text("ascii") if is_present(first) else f"{secrets.token_hex(32)}\n"
    for home in testnet.homes:
        if not is_present(home.network_key_file):
            replace_key_file(home.network_key_file, key)
            change_settings(home, {"p2p": {"private_key_file": home.network_key_file.name}})
    limit_requesters(testnet)
    _store_address(testnet)


def limit_requesters(testnet: Testnet) -> None:
    """Let the owner's nodes, with the guests from its folder, work unasked only for each other and for the series."""
    homes = (*testnet.homes, *testnet.guests.values())
    owned = [account_text(home.load_account()) for home in homes]
    owned.append(account_text(homes[0].load_genesis().tasks[0].requester))
    for home in homes:
        chosen = load_configuration(home).tasks.requesters
        change_settings(home, {"tasks": {"requesters": list(dict.fromkeys((*chosen, *owned)))}})


def move_to(testnet: Testnet, address: str) -> Testnet:
    """Replace the address of a reachable testnet whose nodes are stopped; raises `HomeError`."""
    moved = replace(testnet, options=replace(testnet.options, address=address))
    check_address(moved.options)
    with disk_errors(testnet.directory, "storing the address"):
        _store_address(moved)
        save_testnet(moved)
    return moved


def _store_address(testnet: Testnet) -> None:
    address = testnet.options.address
    local = local_host(address)
    listening = {"host": local if is_loopback(address) else host_to_listen_on(address), "external_host": address}
    for home in (*testnet.homes, *testnet.guests.values()):
        peers = [_HOST_PART.sub(host_part(local), peer) for peer in load_configuration(home).p2p.persistent_peers]
        change_settings(home, {"p2p": {"persistent_peers": peers, **(listening if home in testnet.homes else {})}})


def node_address(home: Home, host: str) -> str:
    """The multiaddr of a testnet's node at one of this machine's addresses."""
    return f"{host_part(host)}/tcp/{load_configuration(home).p2p.port}/p2p/{peer_id_text(home.load_peer_seed())}"


def invite_locally(testnet: Testnet, home: Home, name: str) -> None:
    """Store an invitation in a new home on this machine. Its node then asks a running validator, or else the first."""
    validators = testnet.homes[: testnet.options.validators]
    inviter = next((one for one in validators if running_pid(one.root) is not None), validators[0])
    role = Role(name, inviter.load_genesis().parameters.admission_amount, stake=0, has_vote=False)
    address = node_address(inviter, local_host(testnet.options.address))
    invitation = issue(inviter, role, [address], now_ms() + LOCAL_INVITATION_MS)
    write_durably(home.invitation_file, invitation.to_text().encode(), mode=KEY_MODE)
