"""Members have one vote each whether they validate or not, and only decisions change named validators."""

from dataclasses import replace
from typing import Any

import pytest

from bflnode.consensus.chain.edition import LATEST_EDITION, rules_of
from bflnode.consensus.chain.genesis import MAX_MEMBERS, GenesisError, validate_genesis
from bflnode.consensus.chain.transaction import Action, ActionKind, Bond, Upgrade
from bflnode.consensus.codec.rejection import Reason
from bflnode.consensus.codec.types import TOKEN
from bflnode.consensus.governance import upgrade
from bflnode.consensus.governance.votes import can_decide, carried_members, decision_votes
from bflnode.consensus.state.membership import voting_members
from bflnode.consensus.state.tables import EDITION, current_edition, current_validators, stake_of
from bflnode.consensus.state.workspace import Workspace
from tests.consensus.deciding import RETIRE, decision, grant, member, new_actor, removal
from tests.consensus.governance.test_upgrade import LAST_HEIGHT, approvals
from tests.consensus.harness import Harness

SWITCH = Action(ActionKind.MEMBER_VOTES)
ALL = range(9)


def chain(**changes: Any) -> Harness:
    """Nine members, of whom the first four validate."""
    return Harness(**{"specifications": (), "actors": 9, "members": 9, "has_fixed_validators": True, **changes})


def voting_member(harness: Harness, actor: int) -> tuple[Action, Action]:
    return member(harness, actor), Action(ActionKind.GIVE_VOTE, harness.account(actor))


def voters(harness: Harness) -> set[int]:
    return {*map(harness.actor, decision_votes(harness.tree))}


def by_key(harness: Harness, actors: Any) -> list[int]:
    return sorted(actors, key=harness.account)


def test_a_decision_needs_more_than_two_thirds_of_the_members_whatever_their_stake() -> None:
    harness = chain()

    assert harness.rejection(decision(harness, RETIRE, by=range(6))).reason is Reason.NO_QUORUM
    harness.block(decision(harness, RETIRE, by=range(2, 9)))


def test_an_upgrade_counts_members_too(monkeypatch: pytest.MonkeyPatch) -> None:
    harness, edition = chain(), LATEST_EDITION + 1
    monkeypatch.setattr(upgrade, "LATEST_EDITION", edition)
    monkeypatch.setattr(upgrade, "rules_of", lambda _: rules_of(LATEST_EDITION))
    few, enough = (
        Upgrade(edition, LAST_HEIGHT, approvals(harness, by_key(harness, actors), edition))
        for actors in (range(6), range(2, 9))
    )
    monkeypatch.setattr(type(EDITION), "put", lambda *_: None)  # the record holds known editions only

    assert harness.rejection(harness.sign(0, few)).reason is Reason.NO_QUORUM
    upgrade.upgrade(Workspace(harness.genesis, harness.context(), harness.tree), enough)


def test_an_admitted_account_has_no_vote_even_as_a_validator() -> None:
    harness = chain(actors=4, members=4, has_fixed_validators=False)
    guest = new_actor(harness)
    harness.block(harness.admit(harness.keys[guest]))
    harness.block(harness.bond(guest, TOKEN))

    assert (guest in harness.voting, voters(harness)) == (True, {0, 1, 2, 3})
    assert harness.rejection(decision(harness, RETIRE, by=(0, 1, guest))).reason is Reason.NO_QUORUM
    heir = new_actor(harness)
    harness.block(decision(harness, removal(harness, guest, heir), by=(0, 1, 2, heir)))
    assert voters(harness) == {0, 1, 2, 3}


def test_an_added_member_gets_a_vote_an_heir_inherits_it_and_removal_ends_it() -> None:
    harness = chain()
    added, heir, requester = (new_actor(harness) for _ in range(3))
    vote = voting_member(harness, added)[1]
    assert harness.rejection(decision(harness, vote, by=ALL)).reason is Reason.UNKNOWN_ACCOUNT
    additions = *voting_member(harness, added), member(harness, requester)

    harness.block(decision(harness, *additions, removal(harness, 7, heir), removal(harness, 8), by=ALL))

    assert voters(harness) == {*range(7), added, heir}
    assert harness.replayed().root == harness.tree.root


def test_a_vote_outlasts_unbonding_and_a_tombstone() -> None:
    harness = chain(stakes=(10,) * 6)
    harness.block()
    harness.block()
    harness.block(harness.unbond(0, 10), harness.evidence(1, 2))

    assert (set(harness.voting), voters(harness)) == ({1, 3, 4, 5}, {*ALL})


def test_nobody_bonds_where_the_validators_are_named_but_admission_and_grants_work() -> None:
    harness = chain()
    guest = new_actor(harness)
    harness.block(harness.admit(harness.keys[guest]), decision(harness, grant(harness, 8, 100), by=ALL))

    assert [harness.rejection(harness.bond(actor, 10)).reason for actor in (0, 8, guest)] == [Reason.BARRED] * 3


def test_one_decision_swaps_validators_if_a_quorum_of_the_new_ones_is_present() -> None:
    harness = chain()
    swap = member(harness, 0), member(harness, 1), member(harness, 7, 10), member(harness, 8, 10)
    assert harness.rejection(decision(harness, *swap, by=range(7))).reason is Reason.VALIDATORS_AWAY
    mixed = decision(harness, removal(harness, 0), member(harness, 8, 10), by=ALL)
    assert harness.rejection(mixed).reason is Reason.LIMIT

    harness.block(decision(harness, *swap, by=range(8)))
    harness.block()

    assert (set(harness.voting), voters(harness)) == ({2, 3, 7, 8}, {*ALL})


def test_lowering_a_stake_closes_bonding_so_that_the_validator_cannot_return() -> None:
    harness = chain(actors=4, members=4, has_fixed_validators=False)
    harness.block(decision(harness, member(harness, 3, 11)))
    harness.block(harness.bond(3, 1))

    harness.block(decision(harness, member(harness, 3)))

    assert harness.rejection(harness.bond(3, 10)).reason is Reason.BARRED


def test_an_upgraded_chain_votes_by_stake_until_a_decision_changes_that() -> None:
    harness = Harness(specifications=(), edition=4)
    added, heir, guest = (new_actor(harness) for _ in range(3))
    harness.block(harness.admit(harness.keys[guest]), decision(harness, member(harness, added)))
    harness.block(harness.bond(guest, 1))
    harness.block(decision(harness, removal(harness, 3, heir)))
    for action in (SWITCH, voting_member(harness, added)[1]):
        assert harness.rejection(decision(harness, action)).reason is Reason.UNSUPPORTED
    harness.block(harness.sign(0, Upgrade(5, LAST_HEIGHT, approvals(harness, by_key(harness, range(3)), 5))))
    assert (current_edition(harness.tree), voters(harness)) == (5, {0, 1, 2, heir, guest})

    harness.block(decision(harness, SWITCH, member(harness, 0), member(harness, 1), by=(0, 1, 2, heir)))

    assert (voters(harness), set(harness.voting)) == ({0, 1, 2, heir, added}, {2, heir, guest})
    assert harness.rejection(decision(harness, SWITCH, by=voters(harness))).reason is Reason.DUPLICATE


def test_the_last_member_stays() -> None:
    harness = chain(members=1)

    assert harness.rejection(decision(harness, removal(harness, 0), by=(0,))).reason is Reason.LIMIT


def test_a_continuation_carries_all_votes_but_those_of_lost_validators() -> None:
    harness, equals = chain(), chain(actors=3, members=3)
    founders = {harness.account(0), harness.account(1)}

    assert {*map(harness.actor, carried_members(harness.tree, founders))} == {0, 1, *range(4, 9)}
    assert can_decide(harness.tree, founders)
    assert not can_decide(equals.tree, {equals.account(0), equals.account(1)})
    assert carried_members(chain(members=0).tree, founders) == ()


def test_256_members_decide_and_finish_a_round_with_four_validators() -> None:
    count = MAX_MEMBERS
    harness = Harness(actors=count, members=count, clients_min=count, clients_max=count, has_fixed_validators=True)
    everybody = range(count)
    too_many = decision(harness, *voting_member(harness, new_actor(harness)), by=everybody)
    assert harness.rejection(too_many).reason is Reason.LIMIT
    harness.block(decision(harness, RETIRE, by=everybody), *map(harness.register, everybody))

    settled = harness.play_round(everybody)

    assert (len(settled.included), len(voting_members(harness.tree) or ())) == (count, count)


def test_a_genesis_with_invalid_members_is_refused() -> None:
    genesis = chain().genesis
    for changes, fault in (
        ({"edition": 4}, "members: is not supported"),
        ({"edition": 4, "members": ()}, "has_fixed_validators: is not supported"),
        ({"members": genesis.members[::-1]}, "out of order"),
        ({"members": (bytes(32),)}, "has no account"),
    ):
        with pytest.raises(GenesisError, match=fault):
            validate_genesis(replace(genesis, **changes))


def offer(harness: Harness, actor: int, amount: int = TOKEN) -> Action:
    return Action(ActionKind.OFFER_STAKE, harness.account(actor), amount)


def no_vote(harness: Harness, actor: int) -> Action:
    return Action(ActionKind.REMOVE_VOTE, harness.account(actor))


@pytest.mark.parametrize("edition", [6, 7])
def test_offered_stake_votes_only_once_its_member_bonds_exactly_that_amount(edition: int) -> None:
    harness = chain(edition=edition)
    new = new_actor(harness)
    key, account = harness.keys[new], harness.account(new)
    harness.block(decision(harness, member(harness, new), grant(harness, new, 2 * TOKEN), offer(harness, new), by=ALL))
    assert (new in voters(harness), account in current_validators(harness.tree)) == (edition == 6, False)

    assert harness.rejection(harness.sign(key, Bond(TOKEN + 1))).reason is Reason.BARRED
    harness.block(harness.sign(key, Bond(TOKEN)))

    assert (stake_of(harness.tree, account).bonded, account in current_validators(harness.tree)) == (TOKEN, True)
    assert new in voters(harness)
    assert harness.rejection(harness.sign(key, Bond(TOKEN), nonce=1)).reason is Reason.BARRED


@pytest.mark.parametrize("ending", [member, no_vote])
def test_a_later_decision_on_the_member_ends_its_offer(ending: Any) -> None:
    harness = chain()
    harness.block(decision(harness, offer(harness, 8), grant(harness, 8, TOKEN), by=ALL))
    harness.block(decision(harness, ending(harness, 8), by=ALL))

    assert harness.rejection(harness.sign(harness.keys[8], Bond(TOKEN))).reason is Reason.BARRED


def test_contradictory_offers_and_votes_and_older_editions_are_rejected() -> None:
    new, old = chain(), chain(edition=5)
    for harness, actions, reason in (
        (new, [offer(new, 0)], Reason.DUPLICATE),
        (new, [offer(new, 8), offer(new, 8, 2 * TOKEN)], Reason.DUPLICATE),
        (new, [offer(new, 8, 0)], Reason.INSUFFICIENT_STAKE),
        (new, [offer(new, 8), removal(new, 8)], Reason.UNKNOWN_ACCOUNT),
        (new, [offer(new, 8), no_vote(new, 8)], Reason.MALFORMED),
        (new, [no_vote(new, 0)], Reason.UNSUPPORTED),
        (old, [offer(old, 8)], Reason.UNSUPPORTED),
        (old, [no_vote(old, 8)], Reason.UNSUPPORTED),
    ):
        assert harness.rejection(decision(harness, *actions, by=ALL)).reason is reason


def test_switch_to_member_votes_leaves_out_members_without_a_vote() -> None:
    harness = chain(members=0, has_fixed_validators=False)
    site, requester, earlier = (new_actor(harness) for _ in range(3))
    added = [member(harness, actor) for actor in (site, requester, earlier)]
    harness.block(decision(harness, no_vote(harness, requester), *added))

    harness.block(decision(harness, SWITCH, no_vote(harness, earlier)))

    assert voters(harness) == {0, 1, 2, 3, site}
