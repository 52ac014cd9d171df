"""What becomes of a message of agreement: an input, a late precommit, something to wait with, or a refusal."""

from dataclasses import replace

import pytest

from bflnode.consensus.chain.block import (
    NIL,
    Block,
    BlockCommit,
    CommitSignature,
    ProposalMessage,
    Vote,
    commit_hash,
    genesis_commit,
    sign_proposal,
    transactions_root,
)
from bflnode.consensus.chain.quorum import ValidatorSet
from bflnode.consensus.codec.rejection import Reason, Rejection
from bflnode.consensus.tendermint.messages import Contradiction, ProposalReceived, VoteReceived
from bflnode.node.bft.late_precommits import DecidedVotes
from bflnode.node.bft.message_filter import (
    MAX_EARLY_PROPOSALS,
    MAX_EARLY_VOTES,
    LatePrecommit,
    MessageFilter,
    ProposalChecks,
)
from tests.consensus.machines import CHAIN, KEYS, PRECOMMIT, PREVOTE, VALIDATORS, block_of, machine_of, vote_of

HEIGHT = 1
BLOCK = block_of(0)
SENDER = "somebody"


def reception_of(*, is_valid: bool = True, is_timely: bool = True) -> MessageFilter[str]:
    """At height 1, where validator 0 leads the first round."""
    judge = ProposalChecks(lambda _: is_valid, lambda _: is_timely)
    reception = MessageFilter[str](CHAIN, DecidedVotes(ValidatorSet(()), genesis_commit(CHAIN)), judge)
    assert reception.begin(machine_of(1), VALIDATORS) == ()
    return reception


def after_a_block(*voters: int) -> MessageFilter[str]:
    """At height 2, after a block that these have precommitted."""
    reception = reception_of()
    votes = [vote_of(number, PRECOMMIT, 0, BLOCK.id) for number in voters]
    signatures = tuple(CommitSignature(number, vote.signature) for number, vote in zip(voters, votes, strict=True))
    assert reception.end(BLOCK, BlockCommit(HEIGHT, 0, BLOCK.id, signatures)) == ()
    reception.begin(machine_of(1), VALIDATORS)
    return reception


def proposal_of(signer: int = 0, *, height: int = HEIGHT, time_ms: int = 1) -> ProposalMessage:
    block = block_of(0, time_ms, height)
    header = replace(
        block.header, transactions_root=transactions_root(()), last_commit_hash=commit_hash(block.last_commit)
    )
    block = replace(block, header=header)
    proposal = sign_proposal(KEYS[signer], CHAIN, height=height, round_=0, valid_round=-1, block_id=block.id)
    return ProposalMessage(proposal, block, ())


def with_another_body(message: ProposalMessage) -> ProposalMessage:
    return replace(message, block=Block(message.block.header, (), replace(message.block.last_commit, round=1)))


def refusal(reception: MessageFilter[str], message: ProposalMessage | Vote) -> Reason:
    with pytest.raises(Rejection) as found:
        reception.receive(message, SENDER)
    return found.value.reason


def test_a_message_of_the_height_is_an_input_of_the_machine() -> None:
    vote, proposal = vote_of(2, PREVOTE, 0, NIL), proposal_of()
    assert reception_of().receive(vote, SENDER) == VoteReceived(vote)
    for is_valid in (False, True):
        for is_timely in (False, True):
            reception = reception_of(is_valid=is_valid, is_timely=is_timely)
            assert reception.receive(proposal, SENDER) == ProposalReceived(proposal, is_valid, is_timely)


def test_what_no_correct_node_sends_is_refused() -> None:
    vote = vote_of(2, PREVOTE, 0, NIL)
    assert refusal(reception_of(), replace(vote, block_id=BLOCK.id)) is Reason.BAD_SIGNATURE
    assert refusal(reception_of(), proposal_of(signer=1)) is Reason.WRONG_PROPOSER
    assert refusal(reception_of(), with_another_body(proposal_of())) is Reason.WRONG_ROOT


def test_a_message_of_the_next_height_comes_again_when_that_begins() -> None:
    reception = reception_of()
    early = (proposal_of(height=HEIGHT + 1), vote_of(2, PREVOTE, 0, NIL, height=HEIGHT + 1))
    far = vote_of(2, PREVOTE, 0, NIL, height=HEIGHT + 2)
    for message in (*early, far, *early):
        assert reception.receive(message, SENDER) is None
    assert reception.begin(machine_of(1), VALIDATORS) == tuple((message, SENDER) for message in early)
    assert reception.begin(machine_of(1), VALIDATORS) == ()


def test_a_proposal_that_is_early_with_another_body_does_not_hide_the_real_one() -> None:
    reception, real = reception_of(), proposal_of(height=HEIGHT + 1)
    assert refusal(reception, with_another_body(real)) is Reason.WRONG_ROOT
    assert reception.receive(real, SENDER) is None
    assert reception.begin(machine_of(1), VALIDATORS) == ((real, SENDER),)


def test_messages_of_the_next_height_wait_within_bounds_and_only_validators() -> None:
    reception = reception_of()
    stranger = replace(vote_of(2, PREVOTE, 0, NIL, height=HEIGHT + 1), validator=CHAIN)
    assert reception.receive(stranger, SENDER) is None
    for round_ in range(MAX_EARLY_VOTES + 1):
        reception.receive(vote_of(2, PREVOTE, round_, NIL, height=HEIGHT + 1), SENDER)
    for time_ms in range(1, MAX_EARLY_PROPOSALS + 2):
        reception.receive(proposal_of(height=HEIGHT + 1, time_ms=time_ms), SENDER)
    waiting = [message for message, _ in reception.begin(machine_of(1), VALIDATORS)]
    times = [message.block.header.time_ms for message in waiting if isinstance(message, ProposalMessage)]
    rounds = [message.round for message in waiting if isinstance(message, Vote)]
    assert times == list(range(2, MAX_EARLY_PROPOSALS + 2)), "the latest stay"
    assert rounds == list(range(1, MAX_EARLY_VOTES + 1))


def test_a_late_precommit_joins_the_commit_of_the_last_block_once() -> None:
    reception, late = after_a_block(0, 1, 2), vote_of(3, PRECOMMIT, 0, BLOCK.id)
    assert reception.receive(late, SENDER) == LatePrecommit(())
    assert [entry.index for entry in reception.decided.commit.signatures] == [0, 1, 2, 3]
    assert reception.receive(late, SENDER) is None


def test_a_late_precommit_for_something_else_is_evidence() -> None:
    reception, lie = after_a_block(0, 1, 2), vote_of(2, PRECOMMIT, 0, NIL)
    evidence = Contradiction(vote_of(2, PRECOMMIT, 0, BLOCK.id), lie)
    assert reception.receive(lie, SENDER) == LatePrecommit((evidence,))
    assert [entry.index for entry in reception.decided.commit.signatures] == [0, 1, 2]


def test_a_late_precommit_of_a_stranger_is_refused() -> None:
    stranger = replace(vote_of(3, PRECOMMIT, 0, BLOCK.id), validator=CHAIN)
    assert refusal(after_a_block(0, 1, 2), stranger) is Reason.UNKNOWN_VALIDATOR
