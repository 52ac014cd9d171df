"""Whether a block is final: more than two thirds of the stake of its height precommitted it.

    header --validators_hash--> validators --precommits--> commit --block_id--> header

Everybody who takes a block from somebody else asks `verify_final`. What belongs here: what one header, its validators
and a commit say together. Whether the block is valid on its parent's state is `ledger`'s; which later header to believe
without the blocks between is `lightclient`'s.
"""

from itertools import pairwise

from bflnode.consensus.codec.keys import verify
from bflnode.consensus.codec.rejection import Reason, Rejection
from bflnode.consensus.codec.types import ChainId

from .block import BlockCommit, Header, VoteKind, vote_payload
from .quorum import ValidatorSet


def verify_final(chain_id: ChainId, validators: ValidatorSet, header: Header, commit: BlockCommit) -> None:
    """Check that a commit makes a block final.

    A header names the round of agreement in which its block was first proposed, and nobody precommits a block before
    it is: a commit of an earlier round takes more than a third of the stake that signs whatever it likes.

    Args:
        chain_id: of the chain that the block should be of.
        validators: who votes at its height, by the caller's own knowledge or by the header's hash of them.
        header: of the block; that a body belongs to it is the caller's to check.
        commit: the precommits.

    Raises:
        Rejection: WRONG_CHAIN, WRONG_COMMIT (of another block or an earlier round), WRONG_ROOT (the header names other
            validators), or what `verify_commit` raises.
    """
    if header.chain_id != chain_id:
        raise Rejection(Reason.WRONG_CHAIN, chain=header.chain_id, expected=chain_id)
    if (commit.height, commit.block_id) != (header.height, header.id):
        raise Rejection(Reason.WRONG_COMMIT, height=header.height, block=header.id, commit_block=commit.block_id)
    if commit.round < header.round:
        raise Rejection(
            Reason.WRONG_COMMIT, height=header.height, round=commit.round, fault=f"proposed in round {header.round}"
        )
    if header.validators_hash != validators.hash:
        raise Rejection(Reason.WRONG_ROOT, what="validators", claimed=header.validators_hash, computed=validators.hash)
    verify_commit(chain_id, validators, commit)


def verify_commit(chain_id: ChainId, validators: ValidatorSet, commit: BlockCommit) -> None:
    """Check that precommits of more than 2/3 of the stake stand behind a commit; each signature is verified once.

    It says nothing of which block that is: see `verify_final`.

    Raises:
        Rejection: WRONG_COMMIT (order of indexes), UNKNOWN_VALIDATOR, NO_QUORUM, BAD_SIGNATURE.
    """
    indexes = [entry.index for entry in commit.signatures]
    if any(second <= first for first, second in pairwise(indexes)):
        raise Rejection(Reason.WRONG_COMMIT, height=commit.height, fault="validator indexes are not in ascending order")
    if indexes and indexes[-1] >= len(validators):
        raise Rejection(Reason.UNKNOWN_VALIDATOR, index=indexes[-1], validators=len(validators))
    weight = sum(validators.validators[index].stake for index in indexes)
    if not validators.is_quorum(weight):
        raise Rejection(Reason.NO_QUORUM, height=commit.height, stake=weight, total=validators.total)
    payload = vote_payload(VoteKind.PRECOMMIT, commit.height, commit.round, commit.block_id)
    for entry in commit.signatures:
        verify(validators.validators[entry.index].account, "vote", chain_id, payload, entry.signature)
