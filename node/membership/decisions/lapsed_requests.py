"""Tells the members about pending decisions that end without being applied, above all join requests."""

import shlex
from collections.abc import Iterator, Mapping

from bflnode.consensus.chain.transaction import ActionKind
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.codec.types import ChainId
from bflnode.node.api.decision_types import Decisions
from bflnode.node.chain.decision_file import DecisionFile
from bflnode.node.config.account_labels import with_names
from bflnode.node.config.account_names import known_names, namesakes, stored_chain_names
from bflnode.node.config.home import Home
from bflnode.node.support.formatting import short

from .pending import only_admits
from .sent import APPLIED, MIN_CODE_DIGITS, SPONSOR_LEFT, SentDecision, SentDecisions, sent_key


def lapse_warnings(home: Home, file: DecisionFile) -> Iterator[str]:
    """The invitations and pending decisions that a draft would end, for its approvers."""
    if _leaving_keys(home, file):
        yield "A member's open invitations end with its vote: those sites need a new one from another member."
    for sent in _sponsored_by_leavers(home, file):
        if not sent.ending:
            yield (
                f"WARNING: this ends {_subject(home, sent)}, because its sender loses its vote. To keep it, complete "
                f"`bflnode decision approve {sent.file.code[:MIN_CODE_DIGITS]}` first."
            )


def lapse_steps(home: Home, file: DecisionFile) -> Iterator[str]:
    """The pending decisions that an applied one has ended, even if the node has not marked them yet."""
    for sent in _sponsored_by_leavers(home, file):
        if sent.ending in ("", SPONSOR_LEFT):
            yield _ended_text(home, sent, SPONSOR_LEFT)


def lapsed_requests(home: Home, chain: Decisions, names: Mapping[str, str]) -> Iterator[str]:
    """The ended join requests whose sites have neither joined nor asked again. `names` are the members'."""
    stored = SentDecisions(home).of_chain(ChainId(bytes.fromhex(chain["chain_id"])))
    requests = [sent for sent in stored if sent.is_join_request and not sent.is_discarded]
    pending = [_site(home, sent) for sent in requests if not sent.ending]
    for sent in requests:
        first = sent.file.decision.actions[0]
        has_joined = bool(namesakes(first.name, names)) or account_text(first.account) in chain["removed"]
        is_settled = has_joined or namesakes(_site(home, sent), pending) or not only_admits(chain, sent.file)
        if sent.ending not in ("", APPLIED) and not is_settled:
            yield _ended_text(home, sent, sent.ending)


def _leaving_keys(home: Home, file: DecisionFile) -> set[str]:
    """The present and earlier keys of the members whose vote a decision removes."""
    kinds = (ActionKind.REMOVE_MEMBER, ActionKind.REMOVE_VOTE)
    leaving = {account_text(action.account) for action in file.decision.actions if action.kind in kinds}
    leaving -= {account_text(action.account) for action in file.decision.actions if action.name}  # --no-vote
    return leaving.union(*(keys for keys in stored_chain_names(home).lineages if leaving.intersection(keys)))


def _sponsored_by_leavers(home: Home, file: DecisionFile) -> Iterator[SentDecision]:
    leaving = _leaving_keys(home, file)
    for sent in SentDecisions(home).of_chain(file.chain_id) if leaving else ():
        if account_text(sent.sponsor) in leaving and not sent.is_discarded and sent.key != sent_key(file):
            yield sent


def _site(home: Home, request: SentDecision) -> str:
    first = request.file.decision.actions[0]
    return first.name or with_names(short(first.account.hex()), known_names(home))


def _subject(home: Home, sent: SentDecision) -> str:
    code = sent.file.code[:MIN_CODE_DIGITS]
    return f"the join request {code} of {_site(home, sent)}" if sent.is_join_request else f"the decision {code}"


def _ended_text(home: Home, sent: SentDecision, reason: str) -> str:
    ended = f"{_subject(home, sent)} has ended, because {reason}"
    if sent.revocation is not None:
        return f"{ended} by {with_names(short(sent.revocation.account.hex()), known_names(home))}"
    if not sent.is_join_request:
        return f"{ended}: draft it again if it is still needed"
    options = {ActionKind.REPLACE_KEY: " --replace", ActionKind.OFFER_STAKE: " --validator"}
    option = next((options[one.kind] for one in sent.file.decision.actions if one.kind in options), "")
    command = f"bflnode invite {shlex.quote(_site(home, sent))}{option}"
    return f"{ended}: tell that site, and send it a new invitation from `{command}`"
