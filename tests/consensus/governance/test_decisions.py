"""When a DECIDE is valid, and what it does to members, stake and the supply."""

from dataclasses import replace
from typing import Any

import pytest

from bflnode.consensus.chain.edition import LATEST_EDITION
from bflnode.consensus.chain.genesis import GenesisError, validate_genesis
from bflnode.consensus.chain.transaction import Action, ActionKind, AdmitBody, Approval, Decide, Upgrade
from bflnode.consensus.codec.encoding import encode
from bflnode.consensus.codec.rejection import Reason
from bflnode.consensus.codec.types import MAX_SUPPLY, TOKEN, Hash
from bflnode.consensus.governance.upgrade import upgrade_payload
from bflnode.consensus.governance.votes import electorate
from bflnode.consensus.state.membership import governance, is_served, pool_amount
from bflnode.consensus.state.tables import Unbonding
from tests.consensus.deciding import RETIRE, decision, grant, member, new_actor, removal, replace_key
from tests.consensus.harness import Harness
from tests.consensus.setups import ADMISSION, PARAMETERS


def chain(**changes: Any) -> Harness:
    return Harness(specifications=(), **changes)


def test_new_member_votes_at_once_and_admission_and_bonding_still_work() -> None:
    harness = chain(admission_pool=5 * TOKEN)
    fifth, sixth = new_actor(harness), new_actor(harness)

    harness.block(decision(harness, member(harness, fifth, 10), by=(0, 1, 2)))

    assert (set(harness.voting), governance(harness.tree).minted) == ({0, 1, 2, 3, fifth}, 10)
    encode((harness.blocks[-1].to_value(),))  # as deeply nested as in a proposal
    harness.block(harness.admit(harness.keys[sixth]), harness.bond(0, 1))


def test_approvals_need_more_than_two_thirds_and_cover_the_whole_decision_once() -> None:
    harness = chain(stakes=(10, 10, 10))
    good = decision(harness, RETIRE, grant(harness, 0, 1))
    assert isinstance(good.body, Decide)
    for transaction, reason in (
        (decision(harness, RETIRE, by=(0, 1, 3)), Reason.NO_QUORUM),
        (decision(harness, RETIRE, by=(0, 1, 1)), Reason.MALFORMED),
        (decision(harness, RETIRE, number=2), Reason.WRONG_NONCE),
        (decision(harness, RETIRE, last_height=0), Reason.EXPIRED),
        (harness.sign(0, replace(good.body, actions=(RETIRE, grant(harness, 0, 2)))), Reason.BAD_SIGNATURE),
        (harness.sign(new_actor(harness), good.body), Reason.UNKNOWN_ACCOUNT),
    ):
        assert harness.rejection(transaction).reason is reason
    harness.block(good)
    assert harness.rejection(harness.sign(1, good.body)).reason is Reason.DUPLICATE


def test_jailed_stake_is_in_the_electorate_and_tombstoned_stake_is_not() -> None:
    harness = chain(actors=5, stakes=(10,) * 5, parameters={"attendance_window": 10, "missed_to_jail": 8})
    harness.absent = frozenset({3})
    while 3 in harness.voting:
        harness.wait(2_000)
    harness.block(harness.evidence(0, 4))

    assert [*map(harness.actor, electorate(harness.tree))] == [0, 1, 2, 3]


def test_one_invalid_action_rejects_the_whole_decision() -> None:
    harness = chain(parameters={"minimum_stake": 5})
    new, other = new_actor(harness), new_actor(harness)
    for actions, reason in (
        ((grant(harness, other, 1),), Reason.UNKNOWN_ACCOUNT),
        ((grant(harness, 3, 1), removal(harness, 3)), Reason.UNKNOWN_ACCOUNT),
        ((removal(harness, other),), Reason.UNKNOWN_ACCOUNT),
        ((removal(harness, 3, 2),), Reason.ACCOUNT_EXISTS),
        ((removal(harness, 3, new),), Reason.MALFORMED),
        ((replace(RETIRE, amount=1),), Reason.MALFORMED),
        ((Action(ActionKind.REPLACE_KEY, harness.account(3)),), Reason.MALFORMED),
        ((member(harness, other, 4),), Reason.INSUFFICIENT_STAKE),
        ((member(harness, other, 5), removal(harness, 3)), Reason.LIMIT),
        ((member(harness, other, 20),), Reason.VALIDATORS_AWAY),
        ((grant(harness, 0, MAX_SUPPLY),), Reason.LIMIT),
        ((Action(ActionKind.STOP_TASK, task=Hash(b"x" * 32)),), Reason.UNKNOWN_TASK),
    ):
        refused = decision(harness, RETIRE, member(harness, new), *actions)
        assert harness.rejection(refused).reason is reason
        assert harness.build(harness.context(), [refused]) == harness.build(harness.context(), [])


def test_grant_needs_retirement_which_ends_admission_and_bonding() -> None:
    harness = chain()
    outsider = new_actor(harness)
    actions = grant(harness, outsider, 130 * TOKEN), member(harness, outsider)
    assert harness.rejection(decision(harness, *actions)).reason is Reason.UNSUPPORTED

    harness.block(decision(harness, *actions, RETIRE))

    found = harness.balance(outsider), pool_amount(harness.tree), governance(harness.tree).minted
    assert found == (130 * TOKEN, 0, 30 * TOKEN)
    late = new_actor(harness)
    assert harness.rejection(harness.bond(outsider, 1)).reason is Reason.BARRED
    assert (harness.rejection(harness.admit(harness.keys[late])).reason, harness.duties(late)) == (Reason.BARRED, ())


def test_stake_reduction_unbonds_and_an_increase_rebonds_first() -> None:
    harness = chain()
    harness.block(decision(harness, member(harness, 3, 4)))
    assert harness.stake(3).unbonding == (Unbonding(6, harness.now_ms + PARAMETERS.unbonding_ms),)

    harness.block(decision(harness, member(harness, 3, 11)))

    assert (harness.stake(3).bonded, harness.stake(3).total, governance(harness.tree).minted) == (11, 11, 1)


def test_validators_that_are_present_must_keep_a_quorum() -> None:
    harness = chain(parameters={"max_step_ms": 150})
    harness.absent = frozenset({3})
    for _ in range(3):
        harness.block()
    assert harness.rejection(decision(harness, removal(harness, 2))).reason is Reason.VALIDATORS_AWAY
    harness.block(decision(harness, removal(harness, 3), by=(0, 1, 2)))

    heir = new_actor(harness)
    assert harness.rejection(decision(harness, removal(harness, 2, heir))).reason is Reason.VALIDATORS_AWAY
    harness.block(decision(harness, removal(harness, 2, heir), by=(0, 1, 2, heir)))

    alone = chain(stakes=(10,))
    assert alone.rejection(decision(alone, removal(alone, 0))).reason is Reason.LAST_VALIDATOR


@pytest.mark.parametrize("edition", [1, 2, 3])
def test_earlier_editions_get_decisions_and_the_newcomer_limit_by_an_upgrade(edition: int) -> None:
    harness = chain(edition=edition, admission_pool=10 * TOKEN, stakes=(100 * TOKEN,) * 4)
    first, second, third, decided = (new_actor(harness) for _ in range(4))
    harness.block(harness.admit(harness.keys[first]), harness.evidence(0, 3))
    assert harness.rejection(decision(harness, RETIRE)).reason is Reason.UNSUPPORTED
    payload, chain_id = upgrade_payload(LATEST_EDITION, 9), harness.genesis.chain_id
    approvals = tuple(Approval(key.account, key.sign("upgrade", chain_id, payload)) for key in harness.keys[:3])
    harness.block(harness.sign(0, Upgrade(LATEST_EDITION, 9, approvals)))

    harness.block(decision(harness, member(harness, decided), removal(harness, first)))
    harness.block(harness.admit(harness.keys[second]))

    assert pool_amount(harness.tree) > 50 * TOKEN
    assert harness.rejection(harness.admit(harness.keys[third])).reason is Reason.POOL_EMPTY
    assert harness.replayed().root == harness.tree.root


def test_after_a_removal_only_members_and_holders_of_a_usable_credential_are_served() -> None:
    harness = chain()
    fresh = new_actor(harness)

    def served(actor: int, credential_of: int | None = None) -> bool:
        body = None if credential_of is None else harness.admit(harness.keys[credential_of]).body
        credential = body.credential if isinstance(body, AdmitBody) else None
        return is_served(harness.genesis, harness.tree, harness.account(actor), credential)

    assert served(fresh)
    harness.block(decision(harness, removal(harness, 3), Action(ActionKind.ADD_MEMBER, ADMISSION.account)))
    assert [served(0), served(fresh, fresh)] == [True, True]
    assert [served(3), served(3, 3), served(fresh), served(fresh, 3)] == [False] * 4

    harness.keys = (*harness.keys, ADMISSION)
    replace_key(harness, harness.actor(ADMISSION.account))
    assert not served(fresh, fresh)


def test_block_interval_beyond_the_propose_timeout_is_refused_unless_a_release_could_have_stored_it() -> None:
    slow = replace(chain().genesis, parameters=replace(PARAMETERS, block_interval_ms=2_000))

    validate_genesis(replace(slow, edition=3))
    with pytest.raises(GenesisError, match="propose_timeout_ms: 1000 is not above block_interval_ms, 2000"):
        validate_genesis(slow)
