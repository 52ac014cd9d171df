"""Revoking a join request that other members already have.

Consensus cannot withdraw an approval, so the nodes enforce a revocation: they neither sign, relay nor propose the
request. A block that has it stays valid; see `revoked_admissions`. The signature is an approval of the unnumbered
draft, which covers all redrafts and works with a remote signer. A request does not prove who invited, so any voter's
signature counts. Only admissions can be revoked, and never a removal.
"""

from dataclasses import dataclass, replace

from bflnode.consensus.chain.transaction import Approval, Decide
from bflnode.consensus.codec.records import Record
from bflnode.consensus.codec.types import Unsigned
from bflnode.consensus.governance.admissions import is_admission
from bflnode.consensus.governance.votes import decision_votes
from bflnode.consensus.state.membership import governance
from bflnode.node.chain.live import Chain
from bflnode.node.config.home import Home, HomeError
from bflnode.node.keys.signer_messages import SignerError

from .sent import REVOKED, SentDecision, SentDecisions, unnumbered


@dataclass(frozen=True, slots=True)
class Revocation(Record):
    """The request of REVOCATIONS. `decision` is the latest draft, without approvals."""

    decision: Decide
    first_number: Unsigned
    signature: Approval


def revocation_fault(chain: Chain, revocation: Revocation) -> str:
    """The reason why a revocation does not count now, apart from its signature; otherwise empty."""
    state, body, revoker = chain.tree, revocation.decision, revocation.signature.account
    if body.approvals or not 1 <= revocation.first_number <= body.number <= governance(state).decisions + 1:
        return "the draft has approvals, or an impossible number"
    if body.last_height <= chain.height or not is_admission(state, body.actions):
        return "only an open join request can be revoked"
    if revoker not in decision_votes(state):
        return "its signer has no vote"
    if any(action.account == revoker for action in body.actions):
        return "a key cannot revoke its own replacement"
    return ""


def revoke_request(home: Home, sent: SentDecision) -> list[str]:
    """End a pending join request, at all members if it may have left this home. Returns notes for the inviter."""
    store, subject = SentDecisions(home), f"its join request {sent.file.code}"
    if not sent.approvers and sent.first_number == sent.file.decision.number:
        store.update(sent, replace(sent, is_discarded=True, ending=REVOKED))
        return [f"{subject} has ended; nobody had signed it"]
    store.discard(sent.file)
    try:
        [signature] = unnumbered(sent.file).approved_by(home.load_account_key()).decision.approvals
    except (HomeError, SignerError) as error:
        return [
            f"WARNING: the other members can still approve {subject}, because the revocation could not be signed "
            f"({error}): correct that, and repeat this command"
        ]
    store.revoke(sent, signature)
    return [
        f"{subject} is revoked: while this node runs, it tells the other members' nodes, which then refuse it",
        "if it gets enough approvals, a validator that has not heard yet can still put it into a block: tell the "
        "members that `bflnode members` shows as unreachable not to approve it",
        "`bflnode health` warns if that happens. Then run `bflnode decision draft --remove NAME --send`; for a "
        "replaced key, `bflnode invite NAME --replace`",
    ]
