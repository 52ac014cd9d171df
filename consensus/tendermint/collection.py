"""Whether leaders collect votes, and what each validator does for it.

    all to all     validator --vote--> every peer                                           2 n (n - 1) messages a block
    collected      validator --vote--> leader --certificate--> the other validators         5 (n - 1)

Only votes for the block of round 0 are collected. A validator sends its vote to all after all when no certificate has
come in time, or when others had to send theirs. Peers that don't vote get every vote from all their peers either way:
they may not be connected to the leader.

A certificate has as many precommits as were needed. Each validator therefore gives its precommit to the next height's
leader as well, who puts all it has into its block: a validator that is missing there is taken for absent.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import TypeVar

from bflnode.consensus.chain.block import NIL, Vote, VoteKind
from bflnode.consensus.chain.quorum import ValidatorSet
from bflnode.consensus.codec.types import AccountId, BlockId

from .messages import SendCertificate, SendVote, VoteReceived

COLLECTED_FROM = 16
"""Validators from which on leaders collect. A message costs a quarter of a millisecond of processor time, both sides
together: all to all costs a node the more the more there are, and the two further ways over the network don't."""

Peer = TypeVar("Peer")


@dataclass(slots=True)
class Collection:
    """The way of the votes at one height, for one validator.

    Attributes:
        own: this validator; None for an observer.
        leader: who collects: the leader of round 0. None: all votes go to all.
        settled: kinds of votes of which the others have a certificate or the own vote, as far as is known here.
    """

    own: AccountId | None
    leader: AccountId | None
    settled: set[VoteKind] = field(default_factory=set)

    def collector(self, round_: int, block_id: BlockId) -> AccountId | None:
        """Who collects the votes for a block, or nil, of a round."""
        return self.leader if round_ == 0 and block_id != NIL else None

    def receive(self, event: VoteReceived) -> None:
        """Note a vote that the leader hands out."""
        if event.vote.round == 0 and event.sender == self.leader != event.vote.validator:
            self.settled.add(event.vote.kind)

    def complete(self, votes: tuple[Vote, ...]) -> tuple[SendCertificate | SendVote, ...]:
        """What to send when there is a quorum: these votes, for one block."""
        if self.leader is None or votes[0].round != 0:
            return ()
        if self.own != self.leader:
            return self.insist(votes[0].kind, votes)
        self.settled.add(votes[0].kind)
        return (SendCertificate(votes),)

    def insist(self, kind: VoteKind, votes: tuple[Vote, ...]) -> tuple[SendVote, ...]:
        """The own vote for the block, to be sent to all unless it is settled; found among votes of round 0."""
        own = [vote for vote in votes if vote.validator == self.own and self.collector(vote.round, vote.block_id)]
        if kind in self.settled or not own:
            return ()
        self.settled.add(kind)
        return (SendVote(own[0]),)


def is_collected(validators: ValidatorSet) -> bool:
    """Whether leaders collect the votes of a height, where all nodes can."""
    return len(validators) >= COLLECTED_FROM


def first_receivers(
    peers: Mapping[Peer, AccountId], validators: ValidatorSet, own: AccountId, collector: AccountId | None
) -> tuple[Peer, ...]:
    """The peers that get an own vote at once: all, where nobody collects it or its collector isn't connected.

    Args:
        peers: connected ones, with their accounts.
        validators: of the vote's height.
        own: the account that voted; it may be the collector.
        collector: as in `messages.SignVote`.
    """
    if collector is None or collector not in (own, *peers.values()):
        return tuple(peers)
    return tuple(peer for peer, account in peers.items() if account == collector or account not in validators)
