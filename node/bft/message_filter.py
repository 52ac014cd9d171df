"""What a node does with a message of agreement before its machine sees it: pure, for the driver and the simulator.

    precommit of the round that decided the last block -> late: it goes into the next block's commit
    message of this height, if it changes anything     -> an input of the machine
    message of the next height, by its validators      -> waits for `begin`
    any other                                          -> nothing

What costs comes last, signatures and then the block: one proposal may carry hundreds of signatures, anybody can sign in
names of his own, and repeat what others signed.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Generic, TypeAlias, TypeVar

from bflnode.consensus.chain.block import Block, BlockCommit, Proposal, ProposalMessage, Vote, verify_body
from bflnode.consensus.chain.quorum import ValidatorSet
from bflnode.consensus.codec.rejection import Reason, Rejection
from bflnode.consensus.codec.types import ChainId
from bflnode.consensus.tendermint.machine import Machine
from bflnode.consensus.tendermint.messages import Contradiction, ProposalReceived, VoteReceived

from .late_precommits import DecidedVotes

MAX_EARLY_VOTES = 1024
"""Votes kept for the next height: a node that decides last gets them before it is there."""

MAX_EARLY_PROPOSALS = 4
"""Proposals kept for the next height: those of its first rounds."""

Message: TypeAlias = ProposalMessage | Vote

Sender = TypeVar("Sender")


@dataclass(frozen=True, slots=True)
class LatePrecommit:
    """A precommit of the last block, which is final without it: it shows that its validator is there.

    `MessageFilter.decided` has it.

    Attributes:
        evidence: that its validator had precommitted something else, if it had.
    """

    evidence: tuple[Contradiction, ...]


@dataclass(frozen=True, slots=True)
class ProposalChecks:
    """The checks of a new proposal that need the chain or a clock.

    Attributes:
        is_valid: whether `ledger.validate_block` accepts a block on top of the chain. It executes the block, so the
            filter asks only about proposals that the machine keeps.
        is_timely: whether the time in the header is right by the own clock.
    """

    is_valid: Callable[[Block], bool]
    is_timely: Callable[[ProposalMessage], bool]


class MessageFilter(Generic[Sender]):
    """Verifies received proposals and votes, and turns them into the machine's inputs, one height after the other.

    Attributes:
        decided: who precommitted the last block, as far as is known.
    """

    def __init__(self, chain_id: ChainId, decided: DecidedVotes, judge: ProposalChecks) -> None:
        self.decided = decided
        self._chain_id = chain_id
        self._checks = judge
        self._machine: Machine
        self._validators: ValidatorSet
        self._early_votes: dict[Vote | Proposal, tuple[Message, Sender]] = {}
        self._early_proposals: dict[Vote | Proposal, tuple[Message, Sender]] = {}

    def begin(self, machine: Machine, validators: ValidatorSet) -> tuple[tuple[Message, Sender], ...]:
        """Begin a height; gives back what came early for it and who sent it, to be received now."""
        self._machine, self._validators = machine, validators
        early = (*self._early_proposals.values(), *self._early_votes.values())
        self._early_proposals.clear()
        self._early_votes.clear()
        return early

    def end(self, block: Block, commit: BlockCommit) -> tuple[Contradiction, ...]:
        """A block is final; says who signed two precommits for the block before it.

        It is the block of the machine's height, or a later one of the same run, which has the same validators.
        """
        votes = self.decided.votes_in(block.last_commit)
        evidence = tuple(found for vote in votes for found in self._keep(vote))
        heard = self._machine.precommits(commit.round) if commit.height == self._machine.height else ()
        self.decided = DecidedVotes(self._validators, commit, heard)
        return evidence

    def receive(self, message: Message, sender: Sender) -> VoteReceived | ProposalReceived | LatePrecommit | None:
        """Take one message; None if nothing comes of it, now at least.

        Raises:
            Rejection: no correct node sends it. Nothing has changed.
        """
        if isinstance(message, Vote) and self.decided.concerns(message):
            return self._receive_late(message)
        slot = message if isinstance(message, Vote) else message.proposal
        if slot.height == self._machine.height and self._machine.wants(message):
            verify_message(self._chain_id, message)
            return self._input_of(message)
        if slot.height == self._machine.height + 1 and not self._has_unknown_signer(message):
            self._wait(slot, message, sender)
        return None

    def _receive_late(self, vote: Vote) -> LatePrecommit | None:
        if vote.validator not in self.decided.validators:
            raise Rejection(Reason.UNKNOWN_VALIDATOR, validator=vote.validator, height=vote.height)
        if not self.decided.is_new(vote):
            return None
        verify_message(self._chain_id, vote)
        return LatePrecommit(self._keep(vote))

    def _keep(self, vote: Vote) -> tuple[Contradiction, ...]:
        """Keep a precommit of the last block; evidence if its validator has signed another one."""
        contradicted = self.decided.add(vote)
        return () if contradicted is None else (Contradiction(contradicted, vote),)

    def _input_of(self, message: Message) -> VoteReceived | ProposalReceived:
        if isinstance(message, Vote):
            return VoteReceived(message)
        is_valid = self._machine.keeps(message) and self._checks.is_valid(message.block)
        return ProposalReceived(message, is_valid, self._checks.is_timely(message))

    def _wait(self, slot: Vote | Proposal, message: Message, sender: Sender) -> None:
        """Keep a message that is early, the latest ones of each kind."""
        is_vote = isinstance(slot, Vote)
        waiting, limit = (
            (self._early_votes, MAX_EARLY_VOTES) if is_vote else (self._early_proposals, MAX_EARLY_PROPOSALS)
        )
        if slot in waiting:
            return
        verify_message(self._chain_id, message)
        if len(waiting) == limit:
            del waiting[next(iter(waiting))]
        waiting[slot] = message, sender

    def _has_unknown_signer(self, message: Message) -> bool:
        """Whether one of those who signed a message is no validator, or is one for the second time."""
        if isinstance(message, Vote):
            return message.validator not in self._validators
        signers = [vote.validator for vote in message.certificate]
        is_twice = len(set(signers)) != len(signers)
        return is_twice or any(account not in self._validators for account in (message.proposal.proposer, *signers))


def verify_message(chain_id: ChainId, message: Message) -> None:
    """Check what isn't its signer's but its sender's fault: signatures, and a body that isn't the header's.

    A leader signs the header. Were a block with another body taken for its block, and for invalid, anybody who
    overtakes a proposal could have the real one, of the same id, taken for known.

    Raises:
        Rejection: BAD_SIGNATURE, or WRONG_ROOT: it has another body.
    """
    if isinstance(message, Vote):
        message.verify_signature(chain_id)
        return
    message.proposal.verify_signature(chain_id)
    verify_body(message.block)
    for vote in message.certificate:
        vote.verify_signature(chain_id)
