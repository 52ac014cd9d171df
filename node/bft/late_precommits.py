"""The precommits of the last decided block: those it was decided with, and those that came later.

A block is final with two thirds of the stake, and the rest of the precommits arrive when nobody waits for them any
more. They count nevertheless: the next proposer puts all it has into the block, since who is missing there is taken for
absent; and who signed something else than others have seen is found out.
"""

from collections.abc import Iterable

from bflnode.consensus.chain.block import BlockCommit, Vote, VoteKind
from bflnode.consensus.chain.genesis import Parameters
from bflnode.consensus.chain.quorum import ValidatorSet
from bflnode.consensus.codec.types import AccountId
from bflnode.consensus.state.tables import Attendance
from bflnode.consensus.tendermint.votes import HeightVoteSet, votes_in

CHANCES = 10
"""How often, before it is jailed, a validator that is in no commit is waited for: hostile proposers don't wait."""

PATIENCE_MS = 500
"""How much later a block is made for late precommits at most: a quarter of a second each way, or around the world."""


class DecidedVotes:
    """What is known of who precommitted the last block, in the round that decided it."""

    def __init__(self, validators: ValidatorSet, commit: BlockCommit, votes: Iterable[Vote] = ()) -> None:
        """Begin with what was known at the decision.

        Args:
            validators: those that voted on the block.
            commit: of the block.
            votes: precommits of the commit's round, also for other blocks; their signatures are verified.
        """
        self.validators = validators
        self._last = commit
        self._book = HeightVoteSet(validators)
        # The commit's first: of who signed several things only two are kept, and a commit must stay one.
        for vote in (*self.votes_in(commit), *votes):
            self._book.add(vote)

    @property
    def commit(self) -> BlockCommit:
        """The commit with every precommit for the block that is known."""
        return self._book.commit(self._last.height, self._last.round, self._last.block_id)

    @property
    def is_complete(self) -> bool:
        """Whether every validator's precommit for the decided block is known."""
        last = self._last
        return len(self._book.votes_for(last.round, VoteKind.PRECOMMIT, last.block_id)) == len(self.validators)

    def precommit_of(self, account: AccountId) -> Vote | None:
        """The precommit of a validator for the decided block, where it is known."""
        last = self._last
        precommits = self._book.votes_for(last.round, VoteKind.PRECOMMIT, last.block_id)
        return next((vote for vote in precommits if vote.validator == account), None)

    def concerns(self, vote: Vote) -> bool:
        """Whether a vote is a precommit of the round that decided."""
        last = self._last
        return (vote.kind, vote.height, vote.round) == (VoteKind.PRECOMMIT, last.height, last.round)

    def votes_in(self, commit: BlockCommit) -> tuple[Vote, ...]:
        """The precommits that a verified commit of this block holds, if it is of the same round."""
        if (commit.height, commit.round) != (self._last.height, self._last.round):
            return ()
        return votes_in(commit, self.validators)

    def should_wait(self, attendance: Attendance, parameters: Parameters, time_ms: int) -> bool:
        """Whether a proposer should give late precommits a moment, before it makes the block after this one.

        On a busy chain the precommits of a distant validator come after the next block is made, each time, and it would
        be taken for absent. So each time that another part of `jail_ms` has passed since it was in a commit, one block
        waits for it. A dead validator costs a few moments, and normal blocks don't wait.

        Args:
            attendance: who was in no commit for how long, in the state after this block.
            parameters: of the chain.
            time_ms: of the block to be made.
        """
        if not attendance.time_ms or not self._last.height:
            return False  # the chain's rules count no time, or nobody could precommit: this is the first block
        part_ms = max(1, parameters.jail_ms // CHANCES)
        step_ms = min(time_ms - attendance.time_ms, parameters.max_step_ms)
        present = {vote.validator for vote in self.votes_in(self.commit)}
        return any(
            member.away_ms // part_ms < (member.away_ms + step_ms) // part_ms
            for member in attendance.members
            if member.away_ms < parameters.jail_ms
            and member.account in self.validators
            and member.account not in present
        )

    def is_new(self, vote: Vote) -> bool:
        """Whether a vote that this concerns says something that isn't known."""
        return self._book.is_new(vote)

    def add(self, vote: Vote) -> Vote | None:
        """Keep a verified precommit of a validator; give back the earlier one that it contradicts."""
        return self._book.add(vote).contradicted
