"""An invited node between its start and its admission."""

import logging
from contextlib import suppress

import trio

from bflnode.consensus.codec.keys import AccountKey
from bflnode.consensus.state.tables import ACCOUNTS
from bflnode.node.chain.decision_file import DecisionFile
from bflnode.node.chain.live import Chain
from bflnode.node.config.home import Home, HomeError
from bflnode.node.keys.signer_messages import SignerError
from bflnode.node.membership.decisions.sent import MIN_CODE_DIGITS
from bflnode.node.membership.founding.founding_file import is_reachable_testnet
from bflnode.node.p2p.messages import MEMBERSHIP, MembershipRequest
from bflnode.node.p2p.network import Network, TransportError
from bflnode.node.p2p.peers import Peers
from bflnode.storage.errors import disk_errors

from .invitation import Invitation
from .join_client import REQUEST_TIMEOUT_S, InviterUnreachableError, JoinClient

_log = logging.getLogger(__name__)

POLL_S = 1.5
"""Within the rate limits of JOIN and MEMBERSHIP."""

IF_INVITER_LEAVES = (
    "The request ends if the inviting member is removed: then run `bflnode stop`, and give another member's "
    "invitation to `bflnode start --join`"
)
"""A site knows only its inviter's address, so nobody can tell it about a removal while that node is down."""


def stored_invitation(home: Home) -> Invitation | None:
    """The invitation of a home that has accepted the terms, and has not yet seen its admission."""
    if not home.invitation_file.exists():
        return None
    with disk_errors(home.invitation_file, "reading the invitation"):
        text = home.invitation_file.read_text(errors="replace")
    try:
        return Invitation.from_text(text)
    except HomeError as error:
        raise HomeError(f"{home.invitation_file} is damaged: delete it, and join with a new invitation") from error


def waiting_text(request: DecisionFile) -> str:
    """The next step of a site whose join request is pending."""
    return (
        f"the join request has the code {request.code}: read it to the inviting member by phone. That member, and "
        f"then the others, approve it with `decision approve {request.code[:MIN_CODE_DIGITS]}`"
    )


class Applicant:
    """Repeats a home's join request until the members have admitted it.

    Attributes:
        obstacle: the reason why the node is not admitted yet, with the next step; otherwise empty.
    """

    def __init__(self, home: Home, chain: Chain, network: Network, peers: Peers, key: AccountKey) -> None:
        self._home = home
        self._chain = chain
        self._network = network
        self._peers = peers
        invitation = None if self._is_member() else stored_invitation(home)
        self._client = None if invitation is None else JoinClient(network, invitation, key)
        self.obstacle = "" if invitation is None else "it is contacting the inviting node"

    @property
    def is_invited(self) -> bool:
        """Whether the node started with an invitation and without an account."""
        return self._client is not None

    def _is_member(self) -> bool:
        return ACCOUNTS.get(self._chain.tree, self._peers.own_account) is not None

    async def wait_for_admission(self) -> None:
        """Return once peers serve this node; at once for a home without an invitation."""
        if self._client is None:
            return
        while not self._is_member():
            if await self._is_admitted(self._client):
                break
            await trio.sleep(POLL_S)
        self.obstacle = ""
        _log.info("the members now serve this node: it is catching up with the chain")

    async def delete_invitation(self) -> None:
        """Delete the used invitation once this node's own chain has the account."""
        while not self._is_member():
            await self._chain.changed.wait()
        with disk_errors(self._home.invitation_file, "deleting the used invitation"):
            self._home.invitation_file.unlink(missing_ok=True)

    async def _is_admitted(self, client: JoinClient) -> bool:
        try:
            request = await client.apply()
        except (InviterUnreachableError, SignerError) as error:
            self.obstacle = str(error) if isinstance(error, SignerError) else f"{error}. {IF_INVITER_LEAVES}"
            return await self._is_served()
        except HomeError as refusal:
            self._note(f"{refusal}; then stop this node, and give the new one to `bflnode start --join`")
            return await self._is_served()
        if request is not None and is_reachable_testnet(self._chain.genesis):
            self.obstacle = "it waits for the block that admits it: the testnet's nodes must be running"
        elif request is not None:
            self._note(waiting_text(request))
        return request is None

    async def _is_served(self) -> bool:
        """Whether any peer serves this node: the other members can admit it in the inviter's absence."""
        request = MembershipRequest(None).to_bytes()
        for peer in self._peers.ids():
            with suppress(TransportError):
                await self._network.request(
                    peer, MEMBERSHIP, request, timeout_s=REQUEST_TIMEOUT_S, max_response_bytes=0
                )
                return True
        return False

    def _note(self, obstacle: str) -> None:
        if obstacle != self.obstacle:
            _log.warning("not admitted yet: %s", obstacle)
        self.obstacle = obstacle
