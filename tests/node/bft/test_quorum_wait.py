"""Which validators a node waits for."""

import pytest

from bflnode.consensus.chain.block import Validator, VoteKind
from bflnode.consensus.chain.quorum import ValidatorSet
from bflnode.consensus.tendermint.messages import CertificateDue, Step, TimeoutElapsed
from bflnode.node.bft.quorum_wait import is_in_vain
from tests.node.drivers import key_of

LEADER, *OTHERS = ACCOUNTS = sorted(key_of(number).account for number in range(4))
VALIDATORS = ValidatorSet(tuple(Validator(account, 1) for account in ACCOUNTS))
PROPOSAL_DUE = TimeoutElapsed(7, 1, Step.PROPOSE)


def test_a_proposal_is_awaited_in_vain_if_only_its_leader_is_gone() -> None:
    assert is_in_vain(PROPOSAL_DUE, LEADER, OTHERS, VALIDATORS)
    assert not is_in_vain(PROPOSAL_DUE, LEADER, ACCOUNTS, VALIDATORS)


def test_who_is_connected_with_few_waits_for_what_comes_by_way_of_them() -> None:
    assert not is_in_vain(PROPOSAL_DUE, LEADER, OTHERS[:2], VALIDATORS)


@pytest.mark.parametrize(
    "timeout", [TimeoutElapsed(7, 1, Step.PREVOTE), CertificateDue(7, VoteKind.PREVOTE)], ids=["votes", "certificate"]
)
def test_votes_of_others_are_awaited_without_the_leader(timeout: TimeoutElapsed | CertificateDue) -> None:
    assert not is_in_vain(timeout, LEADER, OTHERS, VALIDATORS)
