"""The inviting node's side of DIAL_BACK: it tests whether an invited site accepts connections at its address."""

import ipaddress
import logging
import secrets
from dataclasses import dataclass, replace

import trio

from bflnode.consensus.codec.records import Record
from bflnode.consensus.codec.rejection import Reason, Rejection
from bflnode.consensus.codec.types import AccountId, Milliseconds, Unsigned
from bflnode.node.config.home import Home
from bflnode.node.config.proxy import authority
from bflnode.node.membership.decisions.record_folder import RecordFolder
from bflnode.node.membership.founding.member import is_host
from bflnode.node.p2p.network import Network, NetworkConfig, PeerId, TransportError, open_network
from bflnode.node.p2p.transport.hosts import host_part, is_loopback, plain_host
from bflnode.node.support.clock import now_ms

from .invitation import REACHED, DialBackRequest, Host, JoinStep
from .issuing import invitation_key
from .join_client import SilentHandlers
from .server import InvitationServer

_log = logging.getLogger(__name__)

MAX_REQUEST_BYTES = 512
"""A JOIN request, a host name and a port."""

MAX_ATTEMPTS = 8
"""Per invitation: enough to correct an address and a firewall, and too few to scan the inviter's network."""

TIMEOUT_S = 10.0
"""The holder says no hello, so its connection ends after `HELLO_TIMEOUT_S`. The response must come earlier."""

MAX_PORT = 65_535


@dataclass(frozen=True, slots=True)
class DialBackResult(Record):
    """The last test for an invitation. `host` is empty for a site that accepts no connections."""

    account: AccountId
    host: Host
    port: Unsigned
    time_ms: Milliseconds
    attempts: Unsigned
    is_reached: bool

    @property
    def text(self) -> str:
        """The result, for the inviting member."""
        if not self.host:
            return "none (outbound connections only)"
        return f"{authority(self.host, self.port)} ({'reached' if self.is_reached else 'NOT reached'} when it joined)"


def _results(home: Home) -> RecordFolder[DialBackResult]:
    return RecordFolder(home.invitations / "dial-backs", DialBackResult)


def dial_back_result(home: Home, account: AccountId | None) -> DialBackResult | None:
    """The last test of an account that this member has invited, if any."""
    results = (result for result in _results(home).all().values() if result.account == account)
    return max(results, key=lambda result: result.time_ms, default=None)


class DialBack:
    """Serves the sites whose join request is pending. `config` is that of the node's own network."""

    def __init__(self, home: Home, reception: InvitationServer, network: Network, config: NetworkConfig) -> None:
        self._results = _results(home)
        self._reception = reception
        self._network = network
        self._config = config

    async def answer(self, sender: PeerId, data: bytes) -> bytes:
        """Dial the sender at its address. The response gives no cause of a failure, which would reveal open ports.

        Raises:
            Rejection: the invitation is not valid for this key, or its attempts are used up.
        """
        request = DialBackRequest.from_bytes(data, max_bytes=MAX_REQUEST_BYTES)
        if request.join.step is not JoinStep.APPLY:
            raise Rejection(Reason.MALFORMED, fault="a dial-back needs a join request")
        if request.port > MAX_PORT or (request.host and not is_host(request.host)):
            raise Rejection(Reason.MALFORMED, fault="the address is not an IP address or host name")
        if not await self._reception.answer(sender, request.join.to_bytes()):
            raise Rejection(Reason.BARRED, fault="this site is admitted already")
        key = invitation_key(request.join.proof)
        result = await trio.to_thread.run_sync(self._count_attempt, key, request)
        if not request.host:
            return b""
        try:
            await self._dial(sender, request)
        except TransportError as error:
            _log.warning("an invited site cannot be dialled at its address: %s", error)
            return b""
        await trio.to_thread.run_sync(self._record_success, key, result)
        return REACHED

    def _count_attempt(self, key: str, request: DialBackRequest) -> DialBackResult:
        with self._results.locked():
            earlier = self._results.get(key)
            attempts = 1 + (earlier.attempts if earlier else 0)
            if attempts > MAX_ATTEMPTS:
                raise Rejection(Reason.LIMIT, fault=f"an invitation allows {MAX_ATTEMPTS} tests")
            result = DialBackResult(request.join.account, request.host, request.port, now_ms(), attempts, False)
            self._results.save(key, result)
        return result

    def _record_success(self, key: str, result: DialBackResult) -> None:
        with self._results.locked():
            if self._results.get(key) == result:
                self._results.save(key, replace(result, is_reached=True))

    async def _dial(self, sender: PeerId, request: DialBackRequest) -> None:
        """The handshake proves the sender's peer key, which the invited account has signed.

        It takes a temporary identity, because the node's own network would reuse the sender's connection.
        """
        is_same_machine = is_loopback(plain_host(self._network.remote_address(sender) or ""))
        if not may_dial(request.host, is_same_machine=is_same_machine):
            raise TransportError(f"{request.host} is not the address of another machine")
        address = f"{host_part(request.host)}/tcp/{request.port}/p2p/{sender}"
        config = replace(
            self._config, identity_seed=secrets.token_bytes(32), listen=(), topics=(), pushes=(), requests=()
        )
        async with open_network(config, SilentHandlers()) as network:
            with trio.move_on_after(TIMEOUT_S):
                await network.dial(address)
                return
        raise TransportError(f"{address} did not answer in {TIMEOUT_S:g} s")


def may_dial(host: str, *, is_same_machine: bool) -> bool:
    """Whether a host can be an invited site's address."""
    host = plain_host(host)
    if is_loopback(host):
        return is_same_machine
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return True
    return not (address.is_unspecified or address.is_link_local or address.is_multicast)
