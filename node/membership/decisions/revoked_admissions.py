"""Finds the join requests that a block has applied despite their revocation, and says how to undo each."""

import shlex
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, replace

from bflnode.consensus.chain.quorum import is_quorum
from bflnode.consensus.chain.transaction import Action, ActionKind, Decide
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.codec.types import AccountId
from bflnode.consensus.governance.votes import decision_votes
from bflnode.consensus.state.membership import DECISIONS, AppliedDecision, current_key, is_removed
from bflnode.consensus.state.tree import StateReader
from bflnode.node.chain.decision_file import code_of
from bflnode.node.chain.live import Chain
from bflnode.node.config.account_labels import account_label
from bflnode.node.support.formatting import moment

from .sent import SentDecision, sent_key

REPORTED_MS = 30 * 86_400_000
"""How long such an admission is reported: the members may decide to keep the site, and nothing records that."""


@dataclass(frozen=True, slots=True)
class RevokedAdmission:
    """A key that is a member by a revoked join request, as the parts of a warning."""

    account: AccountId
    text: str
    remedy: str
    goes_on: str


def revoked_admissions(
    chain: Chain, revoked: Iterable[SentDecision], names: Mapping[str, str]
) -> Iterator[RevokedAdmission]:
    """The keys that these revoked requests have admitted, until they are removed. `names` are the members'."""
    state = chain.tree
    recent = [one for _, one in DECISIONS.scan(state) if chain.tip_time_ms < one.time_ms + REPORTED_MS]
    for request in revoked:
        applied = next((one for one in recent if _is_draft_of(chain, one, request)), None)
        if applied is None:
            continue
        for action in applied.actions:
            if (account := _admitted_key(state, action)) is None:
                continue
            name = _name(action, account, names)
            text = (
                f"block {applied.height} admitted {name} by the join request {request.file.code}, which "
                f"{account_label(account_text(request.sponsor), names)} had revoked; it can read all blocks and models"
            )
            goes_on = f"if the members keep it, this warning ends on {moment(applied.time_ms + REPORTED_MS)}"
            yield RevokedAdmission(account, text, _remedy(state, action, account, name), goes_on)


def _is_draft_of(chain: Chain, applied: AppliedDecision, request: SentDecision) -> bool:
    """A new invitation of the same home yields the same actions, so the signed content has to be compared."""
    if applied.actions != request.file.decision.actions:
        return False
    if applied.digest is not None:
        drafts = replace(request.file.decision, number=applied.number)
        return code_of(applied.digest) in replace(request, file=replace(request.file, decision=drafts)).codes
    stored = chain.store.transaction(applied.transaction)  # the state has no digest before edition 7
    body = None if stored is None else stored.transaction.body
    return isinstance(body, Decide) and sent_key(replace(request.file, decision=body)) == request.key


def _admitted_key(state: StateReader, action: Action) -> AccountId | None:
    """The present key of the site that an action admitted; None for other actions, or once it is barred."""
    if action.kind not in (ActionKind.ADD_MEMBER, ActionKind.REPLACE_KEY):
        return None
    account = action.heir if action.kind is ActionKind.REPLACE_KEY else current_key(state, action.account)
    return None if is_removed(state, account) else account


def _name(action: Action, account: AccountId, names: Mapping[str, str]) -> str:
    """The admitted site's name. Just after the block, `names` may still be those from before the decision."""
    if account_text(account) in names.values():
        return account_label(account_text(account), names)
    if action.name and action.name not in names:
        return action.name
    return account_label(account_text(action.account), names)


def _remedy(state: StateReader, action: Action, account: AccountId, name: str) -> str:
    if action.kind is ActionKind.REPLACE_KEY:
        remedy = f"replace that key again with `bflnode invite {shlex.quote(name)} --replace`"
    else:
        remedy = f"remove it with `bflnode decision draft --remove {shlex.quote(name)} --send`"
    votes = decision_votes(state)
    total = sum(votes.values())
    if not is_quorum(total - votes.get(account, 0), total):
        remedy += "; it has to approve too, because the others hold at most two thirds of the votes"
    return remedy
