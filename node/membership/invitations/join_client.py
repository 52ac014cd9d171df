"""The holder's side of JOIN, over a node's network or over a temporary one."""

import secrets
from collections.abc import Awaitable, Callable
from typing import TypeVar

import trio

from bflnode.consensus.chain.genesis import MAX_GENESIS_TEXT, MAX_PAST_BYTES
from bflnode.consensus.chain.transaction import ActionKind, Decide
from bflnode.consensus.codec.keys import AccountKey
from bflnode.consensus.codec.rejection import Reason, Rejection
from bflnode.node.chain.decision_file import DecisionFile
from bflnode.node.config.home import Home, HomeError
from bflnode.node.config.settings import load_configuration
from bflnode.node.keys.async_signing import asked
from bflnode.node.p2p.messages import DIAL_BACK, HELLO, JOIN, hello_payload
from bflnode.node.p2p.network import (
    MAX_ANSWER_BYTES,
    Network,
    NetworkConfig,
    PeerId,
    RemoteRefusal,
    TransportError,
    open_network,
)
from bflnode.node.p2p.transport.tunnel import usable_proxy

from .invitation import PAGE_BYTES, REACHED, DialBackRequest, Invitation, JoinMessage, JoinStep, JoinTerms

Result = TypeVar("Result")

REQUEST_TIMEOUT_S = 20.0

ATTEMPTS = 2
"""Per address and request: a node closes a connection without a hello after some seconds."""

MAX_GENESIS_BYTES = MAX_GENESIS_TEXT + 2 * MAX_PAST_BYTES
"""The largest genesis file of a continued network."""

KEY_REMOVED = "a decision has removed this key, so the site needs a new home"
"""The inviter's refusal of a removed or replaced key. Holders compare this text, also with that of released nodes."""


class KeyRemovedError(HomeError):
    """The inviting node reports that this home's key is barred. The attempt has not used up the invitation."""


class InviterUnreachableError(HomeError):
    """The inviting node did not answer. The invitation may still be valid."""


class JoinClient:
    """Asks the inviting node. Methods raise `HomeError` if it refuses, and `InviterUnreachableError`."""

    def __init__(self, network: Network, invitation: Invitation, key: AccountKey) -> None:
        self._network = network
        self._invitation = invitation
        self._key = key

    async def terms_and_genesis(self) -> tuple[JoinTerms, bytes]:
        """The terms, and the genesis file, which the caller must check against the invitation's chain id."""
        try:
            terms = JoinTerms.from_bytes(await self._ask(JoinStep.TERMS), max_bytes=MAX_ANSWER_BYTES)
        except Rejection as rejection:
            raise HomeError(f"the inviting node sent malformed terms ({rejection}): tell its operator") from rejection
        content = bytearray()
        while len(content) <= MAX_GENESIS_BYTES:
            page = await self._ask(JoinStep.GENESIS, len(content))
            content += page
            if len(page) < PAGE_BYTES:
                return terms, bytes(content)
        raise HomeError("the inviting node sent an oversized genesis file: tell its operator")

    async def apply(self) -> DecisionFile | None:
        """Ask to join, or repeat the request. Returns the decision's first draft; None for a member."""
        if not (response := await self._ask(JoinStep.APPLY)):
            return None
        try:
            body = Decide.from_bytes(response, max_bytes=MAX_ANSWER_BYTES)
        except Rejection as rejection:
            raise HomeError(f"the inviting node sent a malformed draft ({rejection}): tell its operator") from rejection
        admitted = {one.heir if one.kind is ActionKind.REPLACE_KEY else one.account for one in body.actions}
        if admitted != {self._key.account}:
            raise HomeError("the inviting node drafted a decision for another key: tell the members not to approve it")
        return DecisionFile(self._invitation.chain_id, body)

    async def dial_back(self, host: str, port: int) -> bool:
        """Whether the inviting node reaches this network at an address."""
        request = DialBackRequest(await self._message(JoinStep.APPLY), host, port)
        return await self._send(DIAL_BACK, request.to_bytes()) == REACHED

    async def _ask(self, step: JoinStep, offset: int = 0) -> bytes:
        return await self._send(JOIN, (await self._message(step, offset)).to_bytes())

    async def _message(self, step: JoinStep, offset: int = 0) -> JoinMessage:
        invitation, key = self._invitation, self._key
        payload = hello_payload(self._network.peer_id, key.account)
        signature = await asked(lambda: key.sign("hello", invitation.chain_id, payload))
        return JoinMessage(step, invitation.proof, key.account, signature, offset)

    async def _send(self, protocol: str, request: bytes) -> bytes:
        invitation, network, failure = self._invitation, self._network, ""
        for address in invitation.addresses * ATTEMPTS:
            peer = None
            try:
                peer = await network.dial(address)
                return await network.request(
                    peer, protocol, request, timeout_s=REQUEST_TIMEOUT_S, max_response_bytes=MAX_ANSWER_BYTES
                )
            except RemoteRefusal as refusal:
                fault = refusal.reason.split("fault=", 1)[-1]
                if protocol == DIAL_BACK:
                    raise HomeError(f"the inviting node refuses, because {fault}") from refusal
                if KEY_REMOVED in fault:
                    raise KeyRemovedError(f"the inviting node refuses, because {KEY_REMOVED}") from refusal
                remedy = "tell its operator" if refusal.reason.startswith(Reason.LIMIT) else "ask for a new invitation"
                if not refusal.reason.startswith(Reason.LIMIT):
                    remedy += (
                        ". If you are a member and have lost your home, ask any member for `invite NAME --replace`"
                    )
                raise HomeError(f"the inviting node refuses the invitation, because {fault}: {remedy}") from refusal
            except TransportError as error:
                failure = failure or str(error)
                if peer is not None:
                    await network.disconnect(peer)  # or the next attempt would use the same connection
        raise InviterUnreachableError(
            f"the inviting node does not answer ({failure}): ask its operator whether it runs, its port is open and "
            "the invitation is current. Behind an HTTP proxy, set BFLNODE_P2P__PROXY. If you are a member and have "
            "lost your home, ask any member for `invite NAME --replace`"
        )


class SilentHandlers:
    """The handlers of a network that only sends requests."""

    def on_gossip(self, _topic: str, _sender: PeerId, _data: bytes, /) -> bool:
        """No topic is joined."""
        return False

    def on_push(self, protocol: str, sender: PeerId, data: bytes) -> None:
        """No push protocol is registered."""

    async def on_request(self, _protocol: str, _sender: PeerId, _data: bytes, /) -> bytes:
        """Leave a hello unanswered: a refusal would end the connection at once."""
        await trio.sleep_forever()

    async def on_connected(self, peer: PeerId) -> None:
        """Send no hello."""

    async def on_disconnected(self, peer: PeerId) -> None:
        """The next request dials again."""


def ask_inviter(
    home: Home, invitation: Invitation, request: Callable[[JoinClient], Awaitable[Result]], listen: tuple[str, ...] = ()
) -> Result:
    """Make requests for a home that has keys and no running node. Blocks, and listens only for a dial-back."""
    key = home.load_account_key()
    config = NetworkConfig(
        identity_seed=secrets.token_bytes(32),
        listen=listen,
        topics=(),
        pushes=(),
        requests=(JOIN, DIAL_BACK, HELLO),
        network_key=None if invitation.network_key is None else invitation.network_key.hex(),
        proxy=usable_proxy(load_configuration(home).p2p),
    )

    async def connect_and_ask() -> Result:
        async with open_network(config, SilentHandlers()) as network:
            return await request(JoinClient(network, invitation, key))

    return trio.run(connect_and_ask)
