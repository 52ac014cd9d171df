"""Why two nodes don't see each other: one check for each cause that we know, each with what to do about it.

What belongs here: the checks, of this node and of others by dialling them. They change nothing, and work whether the
node runs or not: a running one is asked over RPC and dialled by a throw-away identity, a stopped one is stood in for by
its own. What a person sees of it is `cli.admin.doctor`'s business.
"""

import errno
import secrets
import socket
from collections.abc import Mapping, Sequence
from dataclasses import replace
from importlib.metadata import version

import trio

from bflnode.consensus.codec.rejection import Rejection
from bflnode.node.api import chain_types
from bflnode.node.config.home import Home
from bflnode.node.config.settings import load_configuration
from bflnode.node.membership.founding.address import stated_address, undialable_address_warnings
from bflnode.node.p2p.about import chain_fault, genesis_digests, oldest_protocol, version_fault
from bflnode.node.p2p.adapters.libp2p_greetings import Greeting, hear_greeting
from bflnode.node.p2p.adapters.libp2p_tcp import FAMILIES
from bflnode.node.p2p.address_book import KeyStatus, MemberNode, read_member_nodes
from bflnode.node.p2p.messages import (
    ABOUT,
    MAX_ABOUT_BYTES,
    MAX_VERSION_LENGTH,
    PROTOCOL_VERSION,
    About,
    AboutAnswer,
    AboutRequest,
)
from bflnode.node.p2p.network import (
    Network,
    NetworkConfig,
    PeerId,
    TransportError,
    UnsupportedProtocolError,
    open_network,
)
from bflnode.node.p2p.transport.addresses import host_and_port, parse_address
from bflnode.node.p2p.transport.hosts import is_loopback, is_wildcard, source_of
from bflnode.node.p2p.transport.listening import check_port_is_free
from bflnode.node.p2p.transport.network_key import load_network_key
from bflnode.node.p2p.transport.peer_identity import peer_id_text
from bflnode.node.p2p.transport.tunnel import ProxyError, open_tunnel
from bflnode.node.runtime.health.findings import Cause
from bflnode.node.support.clock import now_ms
from bflnode.node.sync.peer_access import NOT_A_MEMBER

from .checks import THIS_NODE, Check, CheckResult, InspectedNode, failed, ok, warning
from .machine import machine_checks

CONNECT_TIMEOUT_S = 5.0
"""For TCP: a host that is there answers in a fraction of a second; a firewall that drops packets never does."""

GREETING_TIMEOUT_S = 5.0
ASK_TIMEOUT_S = 10.0
LAST_WORDS_TIMEOUT_S = 1.0
"""For a node that ends the connection to say why."""

MAX_TARGETS = 16
"""Peers looked at; the first ones of a longer list say enough."""

CLOCK_WARNING_MS = 1_000
"""Clocks that NTP keeps differ by some milliseconds."""

PROXY_HINT = "; if this site must use an HTTP proxy, set p2p.proxy"

STOP_COPY = "find the other machine that runs with a copy of this key and stop it: the two would double-sign"


def inspect_node(
    home: Home, running: chain_types.Network | None, findings: Sequence[chain_types.Finding] | None = None
) -> InspectedNode:
    """What is known of a node.

    Args:
        home: an initialised home.
        running: what `net_info` of the running node says; None where it is stopped.
        findings: what its `health` finds wrong; None where it isn't known.

    Raises:
        HomeError: something in the home can't be used.
    """
    configuration = load_configuration(home)
    genesis = home.load_genesis()
    seed = home.load_peer_seed()
    about = About(
        protocol=PROTOCOL_VERSION,
        oldest_protocol=oldest_protocol(genesis.edition),
        version=version("bflnode")[:MAX_VERSION_LENGTH],
        chain_id=genesis.chain_id,
        genesis=genesis_digests(genesis),
        time_ms=now_ms(),
        height=0,
        peers=0,
        max_peers=configuration.p2p.max_peers,
    )
    return InspectedNode(
        home=home,
        configuration=configuration,
        genesis=genesis,
        about=about,
        account=home.load_account(),
        peer_id=PeerId(peer_id_text(seed)),
        peer_seed=seed,
        network_key=load_network_key(home, configuration),
        running=running,
        findings=findings,
    )


async def examine(node: InspectedNode, addresses: Sequence[str]) -> list[Check]:
    """Make all checks.

    Args:
        node: the node.
        addresses: full multiaddrs of peers; the configured ones and the members' where none are given.
    """
    p2p = node.configuration.p2p
    members = {} if addresses else read_member_nodes(node.home.address_book_file)
    nodes = {
        address: members.get(PeerId(address.rpartition("/")[2]))
        for address in addresses or (*p2p.persistent_peers, *p2p.bootstrap)
    }
    retired = [address for address, member in nodes.items() if member and member.status is not KeyStatus.CURRENT]
    targets = tuple(address for address in nodes if address not in retired)[:MAX_TARGETS]
    checks = [*machine_checks(node), *_listening_checks(node, targets)]
    checks += [ok("address", address, "not dialled: its key was removed or replaced") for address in retired]
    announced = _announced_members(node, members, targets)
    if skipped := len(announced[MAX_TARGETS:]):
        checks.append(ok("address", THIS_NODE, f"members not dialled: {skipped}; `bflnode doctor MULTIADDR` tests one"))
    announced = announced[:MAX_TARGETS]
    identity = secrets.token_bytes(32) if node.running is not None else node.peer_seed
    config = NetworkConfig(
        identity_seed=identity,
        listen=(),
        topics=(),
        pushes=(),
        requests=(ABOUT,),
        network_key=node.network_key,
        proxy=node.proxy,
    )
    async with open_network(config, _Visitor(node.about)) as network:
        if node.running is not None:
            checks += await _own_port_checks(node, network)
        found: dict[str, list[Check]] = {}

        async def look(address: str) -> None:
            found[address] = await _examine_configured(node, network, address, nodes[address])

        async def look_at_member(member: MemberNode) -> None:
            found[member.address] = await _examine_announced(node, network, member)

        async with trio.open_nursery() as nursery:
            for member in announced:
                nursery.start_soon(look_at_member, member)
            for address in targets:
                nursery.start_soon(look, address)
    for address in (*targets, *(member.address for member in announced)):
        checks += found[address]
    return [*checks, *_peer_checks(node, targets), *_own_checks(node)]


class _Visitor:
    """Gives nothing but what it is: the doctor only asks."""

    def __init__(self, about: About) -> None:
        self._about = about

    def on_gossip(self, topic: str, sender: PeerId, data: bytes) -> bool:  # noqa: ARG002 - the network's interface
        """Nothing is joined."""
        return False

    def on_push(self, protocol: str, sender: PeerId, data: bytes) -> None:
        """Nothing is taken."""

    async def on_request(self, protocol: str, sender: PeerId, data: bytes) -> bytes:  # noqa: ARG002 - likewise
        """Say what it is: only ABOUT is spoken."""
        return AboutAnswer(self._about, is_account_online=False).to_bytes()

    async def on_connected(self, peer: PeerId) -> None:
        """Nobody is greeted."""

    async def on_disconnected(self, peer: PeerId) -> None:
        """Nobody is missed."""


# This machine


def _listening_checks(node: InspectedNode, targets: Sequence[str]) -> list[Check]:
    p2p = node.configuration.p2p
    undialable = undialable_address_warnings(stated_address(p2p))
    checks = [warning("address", THIS_NODE, *text.rpartition(": ")[::2]) for text in undialable]
    remote = [address for address in targets if not _is_loopback_address(address)]
    is_outbound_only = is_loopback(p2p.host) and not p2p.external_host and remote
    if is_outbound_only and (node.proxy or (node.running and node.running["peers"])):
        checks.append(ok("listening", THIS_NODE, f"on {p2p.host} only: it takes part through outbound connections"))
    elif is_outbound_only:
        text = f"it listens on {p2p.host} only, but has peers elsewhere ({remote[0]}): they cannot dial it"
        checks.append(
            warning("listening", THIS_NODE, text, "run `bflnode start --address ADDRESS`, which sets p2p.host")
        )
    elif is_wildcard(p2p.host) and not p2p.external_host:
        text = f"it listens on all addresses ({p2p.host}) and advertises those of its network interfaces"
        checks.append(ok("listening", THIS_NODE, f"{text}; behind NAT set p2p.external_host"))
    else:
        # A running node may have been given another port; where it really is, its own-port check says.
        where = f"on {p2p.host}" + (f", port {p2p.port}" if node.running is None else "")
        checks.append(ok("listening", THIS_NODE, where))
    if node.running is None and p2p.port:
        try:
            check_port_is_free(p2p.host, p2p.port)
            checks.append(ok("port", THIS_NODE, f"port {p2p.port} is available"))
        except OSError as error:
            advice = "stop the other program, or choose another p2p.port"
            checks.append(failed("port", THIS_NODE, f"port {p2p.port} on {p2p.host}: {error.strerror}", advice))
    return checks


def _is_loopback_address(address: str) -> bool:
    try:
        return is_loopback(host_and_port(address)[0])
    except TransportError:
        return True


async def _own_port_checks(node: InspectedNode, network: Network) -> list[Check]:
    """Whether the running node can be dialled at the addresses that it tells its peers."""
    assert node.running is not None
    checks = []
    for address in node.running["advertised"]:
        name = "own-port"
        try:
            await network.dial(address)
            checks.append(ok(name, THIS_NODE, f"it answers at {address}"))
        except TransportError as error:
            advice = (
                "a router without NAT loopback can cause a false alarm: try it from another machine; otherwise open "
                "the port, or correct p2p.external_host and p2p.external_port"
            )
            is_external = bool(node.configuration.p2p.external_host or node.configuration.p2p.external_port)
            make = warning if is_external else failed
            checks.append(make(name, THIS_NODE, f"it cannot be dialled at {address}: {error}", advice))
    return checks


# Others


def _announced_members(
    node: InspectedNode, members: Mapping[PeerId, MemberNode], targets: Sequence[str]
) -> list[MemberNode]:
    """The members with an address that are not among the targets; the disconnected ones come first."""
    covered = {node.peer_id, *(address.rpartition("/")[2] for address in targets)}
    connected = {peer["node_id"] for peer in node.running["peers"]} if node.running else set()
    nodes = (members[peer] for peer in sorted(members, key=lambda peer: peer in connected) if peer not in covered)
    return [member for member in nodes if member.address and member.status is KeyStatus.CURRENT]


async def _examine_announced(node: InspectedNode, network: Network, member: MemberNode) -> list[Check]:
    """A node can work without a peer that is not configured, so only a second user of its own key is a failure."""
    checks = []
    if member.first_address not in ("", member.address):
        checks.append(ok("address", member.address, f"its member has moved here from {member.first_address}"))
    for check in await examine_peer(node, network, member.address):
        is_tolerable = check.verdict is CheckResult.FAILED and check.name != "key"
        checks.append(replace(check, verdict=CheckResult.WARNING) if is_tolerable else check)
    return checks


async def _examine_configured(
    node: InspectedNode, network: Network, address: str, member: MemberNode | None
) -> list[Check]:
    """Examine a configured address, or the one that its member has announced since."""
    if member is None or member.address == address:
        return await examine_peer(node, network, address)
    if address != member.first_address:
        checks = await examine_peer(node, network, address)
        if not member.address or all(check.verdict is not CheckResult.FAILED for check in checks):
            return checks
    if not member.address:
        return [ok("address", address, "its member no longer accepts connections")]
    moved = ok("address", address, f"its member now announces {member.address}")
    return [moved, *await examine_peer(node, network, member.address)]


async def examine_peer(node: InspectedNode, network: Network, address: str) -> list[Check]:
    """Look at one peer, step by step until something is wrong."""
    try:
        _, peer = parse_address(address)
        host, port = host_and_port(address)
    except TransportError as error:
        return [
            failed(
                "address", address, str(error), "ask its operator for the listening address in `bflnode status --full`"
            )
        ]
    if peer == node.peer_id:
        return [await _own_address_check(node, host, port, address)]
    checks = _bans_here(node, address, peer, source_of(host))
    reached = await _reach(node, host, port, address)
    checks += reached
    if any(check.verdict is CheckResult.FAILED for check in reached):
        return checks
    return [*checks, *await _ask(node, network, address, peer)]


def _bans_here(node: InspectedNode, address: str, *targets: str) -> list[Check]:
    return [
        failed(
            "banned-here",
            address,
            f"this node has banned it: {ban['reason'] or 'no reason given'}",
            f"`bflnode peers unban {ban['target']}`",
        )
        for ban in (node.running["bans"] if node.running else ())
        if ban["target"] in targets
    ]


async def _own_address_check(node: InspectedNode, host: str, port: int, address: str) -> Check:
    """This node's own peer id: a slip, or a copy of this home that runs while this one is stopped."""
    found = [] if node.running is not None else await _reach(node, host, port, address)
    if not any(check.name == "network-key" and check.verdict is CheckResult.OK for check in found):
        return failed("address", address, "that is this node itself", "name another node")
    text = "a node answers there under this node's own peer id, although this node is stopped"
    return failed("key", address, text, STOP_COPY)


async def _reach(node: InspectedNode, host: str, port: int, address: str) -> list[Check]:
    """Connect as the node does: directly, through the proxy, or through the proxy after a direct attempt."""
    proxy = node.proxy
    if proxy is None or not proxy.applies_to(host, port):
        return await _reach_directly(node, host, port, address)
    direct = await _reach_directly(node, host, port, address) if proxy.is_fallback else []
    if any(check.name in ("network-key", "handshake", "banned-here") for check in direct):
        return direct
    try:
        stream = await open_tunnel(proxy, host, port)
    except ProxyError as error:
        return [*direct, failed("proxy", address, error.text, error.advice)]
    async with stream:
        greeting = await hear_greeting(stream, node.network_key, GREETING_TIMEOUT_S)
    check = _greeting_check(node, address, greeting)
    if check.name == "handshake":
        check = replace(check, advice=f"{check.advice}; or the proxy allows only TLS: have it exempt this peer")
    return [ok("proxy", address, f"the proxy {proxy} connects to port {port}"), check]


async def _reach_directly(node: InspectedNode, host: str, port: int, address: str) -> list[Check]:
    """DNS, TCP and the private network's key."""
    try:
        family = FAMILIES.get(address.split("/")[1], socket.AF_UNSPEC)
        found = await trio.socket.getaddrinfo(host, port, family, socket.SOCK_STREAM)
    except OSError as error:
        text = f"the name {host} cannot be resolved: {error.strerror or error}"
        advice = "check the name, and this machine's DNS; container names resolve only inside their own network"
        return [failed("dns", address, text, advice + PROXY_HINT)]
    resolved = str(found[0][4][0])
    checks = [] if resolved == host else [ok("dns", address, f"{host} is {resolved}")]
    if checks:
        checks += _bans_here(node, address, source_of(resolved))
    try:
        with trio.fail_after(CONNECT_TIMEOUT_S):
            stream = await trio.open_tcp_stream(host, port)
    except trio.TooSlowError:
        advice = "the machine is off or unreachable, or a firewall drops incoming packets: open the port there"
        return [*checks, failed("tcp", address, f"no answer in {CONNECT_TIMEOUT_S:g} s", advice + PROXY_HINT)]
    except OSError as error:
        return [*checks, _unreachable(address, port, error)]
    async with stream:
        greeting = await hear_greeting(stream, node.network_key, GREETING_TIMEOUT_S)
    return [*checks, ok("tcp", address, f"port {port} is open"), _greeting_check(node, address, greeting)]


def _unreachable(address: str, port: int, error: OSError) -> Check:
    causes = [*getattr(error, "exceptions", ()), error, error.__cause__]
    if isinstance(error.__cause__, BaseExceptionGroup):
        causes += error.__cause__.exceptions
    numbers = {cause.errno for cause in causes if isinstance(cause, OSError)}
    if errno.ECONNREFUSED in numbers:
        advice = "the node is stopped or listens elsewhere: compare with `bflnode status --full` on that machine"
        return failed("tcp", address, f"connection refused: nothing listens on port {port}", advice)
    if numbers & {errno.EHOSTUNREACH, errno.ENETUNREACH}:
        advice = f"check the address, and this machine's network{PROXY_HINT}"
        return failed("tcp", address, "there is no route to it", advice)
    return failed("tcp", address, f"no connection: {error}", "check the address, and this machine's network")


def _greeting_check(node: InspectedNode, address: str, greeting: Greeting) -> Check:
    """Whether both nodes are in the same private network, or in none."""
    name = "network-key"
    has_key = node.network_key is not None
    match greeting:
        case Greeting.OPEN if has_key:
            advice = "give it the pre-shared key (`bflnode init --network-key`), or unset p2p.private_key_file here"
            return failed(name, address, "it is in an open network, but this node has a pre-shared key", advice)
        case Greeting.OPEN:
            return ok(name, address, "both are in an open network")
        case Greeting.SAME_KEY:
            return ok(name, address, "both have the same pre-shared key")
        case Greeting.CLOSED:
            advice = "it may have banned this machine's address, or have too many connections from it: ask its operator"
            return failed("handshake", address, "it closes connections from this machine immediately", advice)
        case Greeting.SILENT:
            text = f"the port is open, but there was no response in {GREETING_TIMEOUT_S:g} s"
            return failed("handshake", address, text, "it is not a bflnode, or it hangs: check its log")
        case Greeting.OTHER if has_key:
            text = "its pre-shared key differs from this node's, or it is not a bflnode"
            advice = "compare p2p.private_key_file on both nodes; a restored backup may have an outdated key"
            return failed(name, address, text, advice)
        case Greeting.OTHER:
            text = "it is in a private network, and this node has no pre-shared key; or it is not a bflnode"
            return failed(name, address, text, "ask its operator for the key, and set p2p.private_key_file")


async def _ask(node: InspectedNode, network: Network, address: str, peer: PeerId) -> list[Check]:
    """Shake hands, and compare versions, chains and clocks."""
    try:
        await network.dial(address)
        asked_ms = now_ms()
        request = AboutRequest(node.about, node.account).to_bytes()
        answer = await network.request(
            peer, ABOUT, request, timeout_s=ASK_TIMEOUT_S, max_response_bytes=MAX_ABOUT_BYTES
        )
        received_ms = now_ms()
        found = AboutAnswer.from_bytes(answer, max_bytes=MAX_ABOUT_BYTES)
    except UnsupportedProtocolError:
        text = "it does not identify itself: a bflnode that is too old, or other software"
        return [failed("version", address, text, "update the other node")]
    except TransportError as error:
        return [await _handshake_failure(network, address, peer, error)]
    except Rejection as rejection:
        return [failed("version", address, f"it sent invalid node information: {rejection}", "it is not a bflnode")]
    return _compare(node, address, found, (asked_ms + received_ms) // 2)


async def _handshake_failure(network: Network, address: str, peer: PeerId, error: TransportError) -> Check:
    with trio.move_on_after(LAST_WORDS_TIMEOUT_S):
        while network.last_words(peer) is None:  # noqa: ASYNC110 - it may come within a moment, or never
            await trio.sleep(0.05)
    words = network.last_words(peer)
    if words is not None:
        name = "banned-there" if words.startswith("banned") else "refused"
        return failed(name, address, f"it refuses this node: {words}", "ask its operator")
    if "peer id" in str(error).lower():
        text = "the node at this address has a different peer id"
        return failed("peer-id", address, text, "copy the address from `bflnode status --full` on the intended node")
    return failed("handshake", address, str(error), "look at its log")


def _compare(node: InspectedNode, address: str, found: AboutAnswer, clock_ms: int) -> list[Check]:
    ours, theirs = node.about, found.about
    checks = []
    fault = version_fault(ours, theirs)
    if fault is None:
        checks.append(ok("version", address, f"protocol {theirs.protocol}, version {theirs.version}"))
    else:
        text, _, advice = fault.rpartition(": ")
        checks.append(failed("version", address, text, advice))
    fault = chain_fault(ours, theirs)
    if fault is None:
        checks.append(ok("chain", address, f"the same chain, at height {theirs.height}"))
    else:
        text, _, advice = fault.rpartition(": ")
        checks.append(failed("chain", address, text, advice))
    checks.append(_clock_check(node, address, theirs.time_ms - clock_ms))
    if theirs.peers >= theirs.max_peers:
        text = f"it is full: it has {theirs.peers} peers of at most {theirs.max_peers}"
        checks.append(
            warning("full", address, text, "its operator may raise p2p.max_peers, or keep this node as a peer")
        )
    if found.is_account_online and node.running is None:
        text = "this account is online there, although this node is stopped"
        checks.append(failed("key", address, text, STOP_COPY))
    return checks


def _clock_check(node: InspectedNode, address: str, offset_ms: int) -> Check:
    tolerance_ms = node.genesis.parameters.clock_tolerance_ms
    text = f"its clock is {abs(offset_ms) / 1000:.1f} s {'ahead of' if offset_ms > 0 else 'behind'} this machine's"
    advice = "synchronise both clocks with NTP (`timedatectl status`)"
    if abs(offset_ms) > tolerance_ms:
        tolerated = f"more than the chain tolerates ({tolerance_ms / 1000:g} s)"
        return failed("clock", address, f"{text}, {tolerated}: one node rejects the other's blocks", advice)
    if abs(offset_ms) > CLOCK_WARNING_MS:
        return warning("clock", address, text, advice)
    return ok("clock", address, "the clocks agree")


# What the running node knows


def _peer_checks(node: InspectedNode, targets: Sequence[str]) -> list[Check]:
    if node.running is None:
        return []
    info = node.running
    connected = {peer["node_id"] for peer in info["peers"]}
    checks = []
    for refusal in info["refusals"]:
        is_unserved = not refusal["by_us"] and NOT_A_MEMBER in refusal["reason"]
        if is_unserved or refusal["node_id"] not in connected:
            who = "this node refused it" if refusal["by_us"] else "it refused this node"
            text = f"{who}: {refusal['reason']}"
            is_wanted = any(address.endswith(refusal["node_id"]) for address in targets)
            make = warning if refusal["by_us"] and not is_wanted else failed
            checks.append(
                make("refused", refusal["node_id"], text, "fix the reported cause; the node retries regularly")
            )
    if connected:
        checks.append(ok("peers", THIS_NODE, f"{len(connected)} connected"))
    elif targets:
        advice = "see the findings for each peer"
        checks.append(failed("peers", THIS_NODE, "no peer is connected", advice))
    else:
        advice = "give it one: `bflnode start --peer MULTIADDR`, p2p.bootstrap, or p2p.mdns on a local network"
        advice += "; a network's founder adds members with `bflnode invite NAME`"
        checks.append(warning("peers", THIS_NODE, "no peer is connected, and none is configured", advice))
    return checks


def warning_checks(warnings: Sequence[chain_types.Finding]) -> list[Check]:
    """The running node's warnings, none of which fails the examination."""
    return [warning(one["cause"], one["whose"], one["text"], one["remedy"]) for one in warnings]


def _own_checks(node: InspectedNode) -> list[Check]:
    """What the running node finds wrong with itself, but for what was looked at here."""
    if node.findings is None:
        return []
    if not node.findings:
        return [ok("blocks", THIS_NODE, "no block is late, and the node is participating normally")]
    checks = []
    for finding in node.findings:
        if finding["cause"] in (Cause.NO_PEERS, Cause.DISK):
            continue
        make = warning if finding["cause"] == Cause.SYNCING else failed
        advice = "; ".join(filter(None, (finding["remedy"], finding["goes_on"])))
        checks.append(make(finding["cause"], finding["whose"], finding["text"], advice))
    return checks
