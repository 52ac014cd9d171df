"""What is known of the last block's precommits: late ones count, contradictions are found, others don't concern it."""

from dataclasses import replace

from bflnode.consensus.chain.block import (
    NIL,
    BlockCommit,
    CommitSignature,
    Validator,
    VoteKind,
    genesis_commit,
    sign_vote,
)
from bflnode.consensus.chain.block import Vote as BlockVote
from bflnode.consensus.chain.finality import verify_commit
from bflnode.consensus.chain.genesis import default_parameters
from bflnode.consensus.chain.quorum import ValidatorSet
from bflnode.consensus.codec.keys import SecretKey
from bflnode.consensus.codec.types import BlockId, ChainId
from bflnode.consensus.state.tables import Attendance, Attended
from bflnode.node.bft.late_precommits import DecidedVotes

CHAIN = ChainId(bytes(32))
KEYS = sorted((SecretKey.from_seed(bytes([number]) * 32) for number in range(1, 5)), key=lambda key: key.account)
VALIDATORS = ValidatorSet(tuple(Validator(key.account, 10) for key in KEYS))
BLOCK, OTHER = BlockId(bytes([1]) * 32), BlockId(bytes([2]) * 32)
HEIGHT, ROUND = 7, 2


def vote(
    voter: int,
    block_id: BlockId = BLOCK,
    *,
    kind: VoteKind = VoteKind.PRECOMMIT,
    height: int = HEIGHT,
    round_: int = ROUND,
) -> BlockVote:
    return sign_vote(KEYS[voter], CHAIN, kind, height, round_, block_id)


def commit_of(*voters: int, block_id: BlockId = BLOCK, round_: int = ROUND) -> BlockCommit:
    signatures = (CommitSignature(voter, vote(voter, block_id, round_=round_).signature) for voter in voters)
    return BlockCommit(HEIGHT, round_, block_id, tuple(signatures))


def test_a_late_precommit_joins_the_commit_in_order() -> None:
    decided = DecidedVotes(VALIDATORS, commit_of(0, 2, 3))
    assert decided.commit == commit_of(0, 2, 3)
    assert decided.add(vote(1)) is None
    assert decided.commit == commit_of(0, 1, 2, 3)
    verify_commit(CHAIN, VALIDATORS, decided.commit)
    assert decided.add(vote(1)) is None
    assert decided.commit == commit_of(0, 1, 2, 3)


def test_votes_known_at_the_decision_join_too() -> None:
    assert DecidedVotes(VALIDATORS, commit_of(0, 2, 3), [vote(1)]).commit == commit_of(0, 1, 2, 3)


def test_a_precommit_for_something_else_contradicts_and_does_not_join() -> None:
    decided = DecidedVotes(VALIDATORS, commit_of(0, 1, 2))
    assert decided.add(vote(2, OTHER)) == vote(2)
    assert decided.add(vote(3, NIL)) is None
    assert decided.commit == commit_of(0, 1, 2)
    assert decided.add(vote(3)) == vote(3, NIL)


def test_the_commit_in_the_next_block_shows_what_was_signed_elsewhere() -> None:
    decided = DecidedVotes(VALIDATORS, commit_of(0, 1, 2), [vote(3, OTHER)])
    contradicted = [decided.add(found) for found in decided.votes_in(commit_of(0, 2, 3))]
    assert contradicted == [None, None, vote(3, OTHER)]


def test_other_heights_rounds_and_kinds_do_not_concern_it() -> None:
    decided = DecidedVotes(VALIDATORS, commit_of(0, 1, 2))
    assert decided.concerns(vote(3))
    assert decided.concerns(vote(3, NIL))
    others = (vote(3, height=8), vote(3, round_=1), vote(3, kind=VoteKind.PREVOTE))
    assert not any(decided.concerns(other) for other in others)
    assert decided.votes_in(commit_of(0, 1, 2, round_=1)) == ()


def test_who_signed_three_things_does_not_take_the_commit_below_its_quorum() -> None:
    """Else whoever has seen the other two would propose a block that nobody accepts."""
    decided = DecidedVotes(VALIDATORS, commit_of(0, 1, 3), [vote(3, OTHER), vote(3, NIL)])
    assert decided.commit == commit_of(0, 1, 3)
    verify_commit(CHAIN, VALIDATORS, decided.commit)


def awaited(away_ms: int, after_ms: int, *voters: int, **changes: int) -> bool:
    """Whether a block that comes so long after the last one waits, when validator 3 was in no commit for so long."""
    parameters = replace(default_parameters(), jail_ms=10_000, **changes)
    members = tuple(Attended(key.account, b"", away_ms if key is KEYS[3] else 0) for key in KEYS)
    attendance = Attendance.of((), members, time_ms=100_000)
    return DecidedVotes(VALIDATORS, commit_of(*voters)).should_wait(attendance, parameters, 100_000 + after_ms)


def test_one_block_waits_for_who_is_missing_each_time_that_a_tenth_of_what_jails_has_passed() -> None:
    waits = [away_ms for away_ms in range(0, 30_000, 250) if awaited(away_ms, 250, 0, 1, 2)]
    assert waits == list(range(750, 10_000, 1_000))


def test_no_block_waits_for_who_is_there_or_longer_than_time_is_counted() -> None:
    assert awaited(950, 50, 0, 1, 2)
    assert not awaited(950, 50, 0, 1, 2, 3)
    assert not awaited(950, 5_000, 0, 1, 2, max_step_ms=49)


def test_the_first_block_waits_for_nobody() -> None:
    attendance = Attendance.of((), tuple(Attended(key.account, b"", 950) for key in KEYS), time_ms=100_000)
    decided = DecidedVotes(VALIDATORS, genesis_commit(CHAIN))
    assert not decided.should_wait(attendance, replace(default_parameters(), jail_ms=10_000), 100_050)


def test_no_block_waits_on_a_chain_that_counts_no_time() -> None:
    attendance = Attendance.of((), tuple(Attended(key.account, b"") for key in KEYS))
    decided = DecidedVotes(VALIDATORS, commit_of(0, 1, 2))
    assert not decided.should_wait(attendance, default_parameters(), 1_800_000_000_000)
