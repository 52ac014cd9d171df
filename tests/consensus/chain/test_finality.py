from dataclasses import replace

import pytest

from bflnode.consensus.chain.block import BlockCommit, Header
from bflnode.consensus.chain.finality import verify_final
from bflnode.consensus.chain.quorum import ValidatorSet
from bflnode.consensus.codec.rejection import Reason, Rejection
from bflnode.consensus.codec.types import ChainId
from bflnode.consensus.state.tables import current_validators
from tests.consensus.harness import Harness

HARNESS = Harness()
VALIDATORS = current_validators(HARNESS.tree)
CHAIN = HARNESS.genesis.chain_id
BLOCK, _ = HARNESS.build(HARNESS.context(round_=2), [])
HEADER, COMMIT = BLOCK.header, HARNESS.sign_commit(BLOCK)


def refusal(
    header: Header, commit: BlockCommit, validators: ValidatorSet = VALIDATORS, chain: ChainId = CHAIN
) -> Reason:
    with pytest.raises(Rejection) as caught:
        verify_final(chain, validators, header, commit)
    return caught.value.reason


@pytest.mark.parametrize(("round_", "is_final"), [(0, False), (1, False), (2, True), (3, True)])
def test_a_block_is_final_in_the_round_it_was_proposed_in_or_a_later_one(round_: int, is_final: bool) -> None:
    commit = HARNESS.sign_commit(BLOCK, round_=round_)
    if is_final:
        verify_final(CHAIN, VALIDATORS, HEADER, commit)
    else:
        assert refusal(HEADER, commit) is Reason.WRONG_COMMIT


def test_a_block_is_final_by_more_than_two_thirds_and_not_by_half() -> None:
    verify_final(CHAIN, VALIDATORS, HEADER, HARNESS.sign_commit(BLOCK, voters=(0, 1, 3)))
    assert refusal(HEADER, HARNESS.sign_commit(BLOCK, voters=(0, 1))) is Reason.NO_QUORUM


def test_a_commit_makes_no_other_block_final() -> None:
    other = replace(HEADER, time_ms=HEADER.time_ms + 1)
    assert refusal(other, COMMIT) is Reason.WRONG_COMMIT
    assert refusal(HEADER, replace(COMMIT, height=2)) is Reason.WRONG_COMMIT


def test_only_the_validators_that_the_header_names_make_it_final() -> None:
    richer = tuple(replace(validator, stake=validator.stake + 1) for validator in VALIDATORS.validators)
    assert refusal(HEADER, COMMIT, ValidatorSet(richer)) is Reason.WRONG_ROOT


def test_a_block_of_another_chain_is_refused_whoever_signed_it() -> None:
    assert refusal(HEADER, COMMIT, chain=ChainId(bytes(32))) is Reason.WRONG_CHAIN
