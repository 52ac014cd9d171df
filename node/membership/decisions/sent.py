"""Stores and redrafts the decisions that a node exchanges with other members.

Signatures cover a decision's number, so they lapse when another decision takes it. Every node then drafts the same
actions with the next number and the same last height. All nodes thus get the same new draft without a message.
From edition 7 on, an admission keeps its number and signatures while only other admissions apply.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Annotated, Self

from bflnode.consensus.chain.transaction import Action, ActionKind, Approval, Decide
from bflnode.consensus.codec.records import Record
from bflnode.consensus.codec.rejection import Rejection
from bflnode.consensus.codec.types import AccountId, AtMost, ChainId, Unsigned
from bflnode.consensus.governance.admissions import valid_number
from bflnode.consensus.governance.decisions import check_draft
from bflnode.consensus.governance.votes import decision_votes
from bflnode.consensus.state.membership import DECISIONS, current_key, governance
from bflnode.consensus.state.workspace import BlockContext, Workspace
from bflnode.node.chain.decision_file import DecisionFile, code_of
from bflnode.node.chain.live import Chain
from bflnode.node.config.account_names import namesakes
from bflnode.node.config.home import Home

from .record_folder import RecordFolder

APPLIED = "it has been applied"

SPONSOR_LEFT = "the member that sent it has lost its vote"

REVOKED = "its invitation was revoked"

MAX_PER_SPONSOR = 32
"""Pending decisions per member: one member cannot crowd out the decision that removes it."""

MAX_ENDED = 32
"""Ended decisions that are kept, to tell a late approver the outcome."""

MIN_CODE_DIGITS = 4


@dataclass(frozen=True, slots=True)
class SentDecision(Record):
    """A decision through all its drafts.

    Attributes:
        file: the latest draft, with verified approvals.
        first_number: the number of the first draft.
        sponsor: the member against whose limit the decision counts: its author or an approver.
        is_join_request: whether an invitation led to it. This is not signed, and only selects hints.
        is_discarded: hidden from this member. The node still forwards it, as others may have no other route.
        ending: the reason why it is no longer pending; empty while it is.
        revocation: the signature that has ended a join request for good; see `revocations`.
    """

    file: DecisionFile
    first_number: Unsigned
    sponsor: AccountId
    is_join_request: bool = False
    is_discarded: bool = False
    ending: Annotated[str, AtMost(512)] = ""
    revocation: Approval | None = None

    @property
    def key(self) -> str:
        """The identifier that all drafts share."""
        return sent_key(self.file)

    @property
    def codes(self) -> list[str]:
        """The codes of all drafts, oldest first."""
        numbers = range(self.first_number, self.file.decision.number + 1)
        return [_renumbered(self.file, number).code for number in numbers]

    @property
    def approvers(self) -> frozenset[AccountId]:
        """The accounts that have signed the latest draft."""
        return frozenset(approval.account for approval in self.file.decision.approvals)

    @property
    def is_listed(self) -> bool:
        """Whether this member sees it as pending."""
        return not self.ending and not self.is_discarded

    def merged(self, file: DecisionFile) -> Self:
        """With the approvals of another copy. A later draft replaces this one, and an earlier one adds nothing."""
        if self.revocation is not None:
            return self
        if file.has_content_of(self.file):
            return replace(self, file=self.file.with_approvals(file.decision.approvals), ending="")
        return replace(self, file=file, ending="") if file.decision.number > self.file.decision.number else self


def sent_key(file: DecisionFile) -> str:
    """The `SentDecision.key` of a draft."""
    return unnumbered(file).code.replace(" ", "")


def unnumbered(file: DecisionFile) -> DecisionFile:
    """The content that all drafts of a decision share. No chain accepts it, as numbers start at 1."""
    return _renumbered(file, 0)


def _renumbered(file: DecisionFile, number: int) -> DecisionFile:
    return replace(file, decision=Decide(number, file.decision.last_height, file.decision.actions))


def next_workspace(chain: Chain) -> Workspace:
    """A workspace for trying a decision as the next block would."""
    context = BlockContext(chain.height + 1, 0, chain.tip_time_ms, chain.genesis.validators[0].account)
    return Workspace(chain.genesis, context, chain.tree)


def includes_actions(applied: Sequence[Action], drafted: Sequence[Action]) -> bool:
    """Whether an applied decision has done a draft's work. A new member may have been admitted together with others."""
    names_member = any(action.name for action in drafted)
    return set(drafted) <= set(applied) if names_member else set(drafted) == set(applied)


def brought_up_to_date(sent: SentDecision, work: Workspace) -> SentDecision:
    """The decision as the state leaves it: unchanged, drafted again, or ended."""
    body, expected = sent.file.decision, governance(work.view).decisions + 1
    if sent.ending or body.number > expected:
        return sent
    later = [applied for _, applied in DECISIONS.scan(work.view) if applied.number >= sent.first_number]
    for applied in later:
        if includes_actions(applied.actions, body.actions):
            is_this_draft = applied.number == body.number or code_of(applied.digest or b"") == sent.file.code
            file = sent.file if is_this_draft else _renumbered(sent.file, applied.number)
            return replace(sent, file=file, ending=APPLIED)
    taken = {action.name for applied in later for action in applied.actions if action.name}
    for action in body.actions:
        if action.kind is ActionKind.ADD_MEMBER and namesakes(action.name, taken):
            return replace(sent, ending=f"another decision has named a member {action.name}")
    if current_key(work.view, sent.sponsor) not in decision_votes(work.view):
        return replace(sent, ending=SPONSOR_LEFT)
    number = valid_number(work.view, body)
    file = sent.file if body.number == number else _renumbered(sent.file, number)
    try:
        check_draft(work, file.decision)
    except Rejection as rejection:
        return replace(sent, ending=str(rejection.values["fault"]))
    return replace(sent, file=file)


class SentDecisions(RecordFolder[SentDecision]):
    """The sent decisions of a home."""

    def __init__(self, home: Home) -> None:
        super().__init__(home.sent_decisions, SentDecision)

    def of_chain(self, chain_id: ChainId) -> list[SentDecision]:
        """The decisions of one chain, newest first. A continued home also has those of the old chain."""
        found = (sent for sent in self.all().values() if sent.file.chain_id == chain_id)
        return sorted(found, key=lambda sent: (sent.file.decision.number, sent.file.decision.last_height), reverse=True)

    def copy_of(self, file: DecisionFile) -> SentDecision | None:
        """The decision of which a file is the latest draft."""
        sent = self.get(sent_key(file))
        return sent if sent is not None and sent.file.has_content_of(file) else None

    def has_room(self, chain_id: ChainId, sponsor: AccountId) -> bool:
        """Whether a member may sponsor another decision."""
        return sum(sent.is_listed and sent.sponsor == sponsor for sent in self.of_chain(chain_id)) < MAX_PER_SPONSOR

    def snapshot(self, chain_id: ChainId) -> list[SentDecision]:
        """`of_chain`, with all or none of the approvals that `add_together` is storing."""
        with self.locked():
            return self.of_chain(chain_id)

    def add(self, new: SentDecision) -> bool:
        """Store a decision, or merge it with its stored copy. False if its sponsor has no room."""
        with self.locked():
            return self._add(new)

    def add_approvals(self, file: DecisionFile) -> bool:
        """Add the approvals that this member brings, and list the decision again. False if it is not a sent one."""
        if self.copy_of(file) is None:
            return False
        with self.locked():
            return self._add_approvals(file)

    def add_together(self, decisions: Sequence[SentDecision]) -> bool:
        """Store this member's signed decisions under one lock. False if their sponsor has no room."""
        with self.locked():
            return all(self._add_approvals(sent.file) or self._add(sent) for sent in decisions)

    def _add(self, new: SentDecision) -> bool:
        known = self.get(new.key)
        if known is not None and known.revocation is not None:
            return True
        is_new = known is None or bool(known.ending)
        if is_new and not self.has_room(new.file.chain_id, new.sponsor):
            return False
        if known is None or (known.ending and new.file.decision.number > known.file.decision.number):
            self.save(new.key, new)
        else:
            self.save(new.key, known.merged(new.file))
        return True

    def _add_approvals(self, file: DecisionFile) -> bool:
        if known := self.copy_of(file):
            self.save(known.key, replace(known.merged(file), is_discarded=False))
        return known is not None

    def discard(self, file: DecisionFile) -> None:
        """Hide a decision, with its later drafts."""
        with self.locked():
            if known := self.get(sent_key(file)):
                self.save(known.key, replace(known, is_discarded=True))

    def is_revoked(self, file: DecisionFile) -> bool:
        """Whether a file is any draft of a revoked join request."""
        known = self.get(sent_key(file))
        return known is not None and known.revocation is not None

    def revoke(self, request: SentDecision, revocation: Approval) -> bool:
        """End a join request for good, even one that has not arrived yet. False if it was revoked or applied before.

        The limit is per revoking member, so that nobody can displace another's revocations.
        """
        with self.locked():
            known, revoker = self.get(request.key) or request, revocation.account
            if known.revocation is not None or known.ending == APPLIED:
                return False
            self.save(known.key, replace(known, sponsor=revoker, ending=REVOKED, revocation=revocation))
            revoked = [one for one in self.of_chain(known.file.chain_id) if one.revocation and one.sponsor == revoker]
            for sent in revoked[MAX_PER_SPONSOR:]:
                self.delete(sent.key)
        return True

    def update(self, old: SentDecision, new: SentDecision) -> None:
        """Replace a decision unless it has changed meanwhile, and delete the oldest ended ones."""
        with self.locked():
            if self.get(old.key) == old:
                self.save(new.key, new)
            ended = [sent for sent in self.of_chain(new.file.chain_id) if sent.ending and sent.revocation is None]
            for sent in ended[MAX_ENDED:]:
                self.delete(sent.key)
