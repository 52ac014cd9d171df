"""The address of a node in `start`: asking for it, changing it, and having the inviting node test it."""

import sys
from contextlib import suppress
from typing import TYPE_CHECKING

import click

from .advice import with_home
from .output import notify, printable

if TYPE_CHECKING:
    from bflnode.node.config.home import Home

_CHANGE = "`bflnode stop`, then `bflnode start --background --address ADDRESS`"


def _say(text: str) -> None:
    notify(printable(with_home(text)))


def ask_address(*, may_prompt: bool) -> str | None:
    """Ask a validator that joins without `--address`; without a prompt, only warn."""
    from bflnode.node.membership.founding.address import address_fault

    if not (may_prompt and sys.stdin.isatty()):
        _say(
            "warning: without --address, other nodes cannot dial this validator, and the chain may halt when the node "
            f"that relays for it stops. To add an address, run {_CHANGE}."
        )
        return None
    notify("Other validators need to dial this node. If this site allows no inbound connections, answer none.")
    while fault := address_fault(address := click.prompt("This machine's IP address or host name", err=True).strip()):
        notify(fault)
    return str(address)


def change_address(home: "Home", address: str, host: str | None, port: int | None) -> None:
    """Store an address, and say how the other members learn it."""
    from bflnode.node.config.settings import load_configuration
    from bflnode.node.membership.founding.address import is_foreign, store_address
    from bflnode.node.p2p.transport.hosts import NOBODY, host_part, is_link_local
    from bflnode.node.p2p.transport.peer_identity import peer_id_text

    has_changed = store_address(home, address, host, port)
    p2p = load_configuration(home).p2p
    port = p2p.external_port or p2p.port
    if p2p.external_host not in ("", address):
        notify(f"warning: BFLNODE_P2P__EXTERNAL_HOST overrides --address with {p2p.external_host}: unset it.")
        return
    if is_foreign(address) and not is_link_local(address):  # `warn_of_lost_address` explains that
        _say(f"warning: {address} is not an address of this machine. It works only if TCP port {port} is forwarded.")
    if not has_changed:
        return
    if address == NOBODY:
        notify("Stored: this node has no address. It needs another member that accepts connections.")
        return
    notify(f"Stored the address {address}. This node announces it to the members that it can dial.")
    if port and not home.invitation_file.exists():
        multiaddr = f"{host_part(address)}/tcp/{port}/p2p/{peer_id_text(home.load_peer_seed())}"
        notify("If no other member has an address, each must stop its node and run this once:")
        notify(f"  bflnode start --background --peer {multiaddr}")
    if home.invitations.exists():
        _say("If `bflnode invite` lists unused invitations, issue them again: they have the old address.")


def warn_of_lost_address(home: "Home", *, is_confirmed: bool) -> None:
    """Warn if the machine no longer has the home's address, unless the owner has just confirmed it."""
    from bflnode.node.config.home import HomeError
    from bflnode.node.membership.founding.address import lost_address_warnings, record_local_address

    with suppress(HomeError):  # the node reports a damaged file, and may run with its flags
        record_local_address(home, is_confirmed=is_confirmed)
        for warning in lost_address_warnings(home):
            _say(f"warning: {warning}.")


def keep_proxy(home: "Home") -> None:
    """Store the proxy with which a site has joined. HTTPS_PROXY is only a fallback, so it is not made a setting."""
    from bflnode.node.config.proxy import choose_proxy
    from bflnode.node.config.settings import load_configuration
    from bflnode.node.membership.founding.address import store_proxy

    if note := store_proxy(home):
        notify(note)
    with suppress(ValueError):  # the node warns of an unusable variable
        if (proxy := choose_proxy(load_configuration(home).p2p.proxy)) and proxy.is_fallback:
            notify(f"{proxy.source} is not stored. If this site needs it, set p2p.proxy in {home.configuration_file}.")


def request_dial_back(home: "Home") -> None:
    """Have the inviting node test the address of a stopped home that awaits admission, and print the result."""
    from bflnode.node.config.home import HomeError
    from bflnode.node.config.proxy import authority
    from bflnode.node.config.settings import load_configuration
    from bflnode.node.membership.founding.address import stated_address
    from bflnode.node.membership.invitations.applicant import stored_invitation
    from bflnode.node.membership.invitations.join_client import ask_inviter
    from bflnode.node.p2p.network import TransportError
    from bflnode.node.p2p.transport.hosts import NOBODY, host_part, is_wildcard

    invitation, p2p = stored_invitation(home), load_configuration(home).p2p
    address, port = stated_address(p2p), p2p.external_port or p2p.port
    if invitation is None or is_wildcard(address):
        return
    if address == NOBODY:
        with suppress(HomeError):  # there is nothing to test: this only informs the inviter
            ask_inviter(home, invitation, lambda client: client.dial_back("", 0))
        return
    if not p2p.port:
        _say("warning: the address was not tested, because the port changes at each start: choose one with --port.")
        return
    listen, place = (f"{host_part(p2p.host)}/tcp/{p2p.port}",), authority(address, port)
    try:
        is_reached = ask_inviter(home, invitation, lambda client: client.dial_back(address, port), listen)
    except (HomeError, TransportError) as error:
        _say(f"warning: the address {place} was not tested: {error}.")
        return
    if is_reached:
        _say(f"The inviting node reached this node at {place}.")
    else:
        _say(
            f"warning: the inviting node could not reach this node at {place}. Open or forward TCP port {port}, or "
            f"correct the address. To test again, run {_CHANGE}."
        )
