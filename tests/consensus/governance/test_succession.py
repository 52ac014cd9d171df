"""What becomes of the tokens, reputation and open work of a removed or replaced key."""

from dataclasses import replace

import pytest

from bflnode.consensus.chain.task import Phase, TaskStatus
from bflnode.consensus.chain.transaction import Action, ActionKind
from bflnode.consensus.codec.rejection import Reason
from bflnode.consensus.codec.types import TOKEN
from bflnode.consensus.economy.payout_check import due_values, first_mismatch, stated_values
from bflnode.consensus.economy.reputation import TaskConduct, present_entry, task_conduct
from bflnode.consensus.economy.reputation_history import noted_tasks, steps
from bflnode.consensus.state.membership import lineage, pool_amount
from bflnode.consensus.state.tables import ACCOUNTS
from bflnode.consensus.state.task_tables import SHAPLEY_VALUES, ReputationEntry, Stage
from tests.consensus.deciding import decision, member, removal, replace_key
from tests.consensus.economy.contract_harness import (
    REQUESTER,
    VALUED_TERMS,
    accept,
    network,
    ordered,
    publish,
    valuation_of,
)
from tests.consensus.harness import Harness, at_phase
from tests.consensus.rounds.test_convergence import play as play_models
from tests.consensus.rounds.test_sums import ALL, commit, masked, play, reveal
from tests.consensus.setups import PARAMETERS


def finish(harness: Harness) -> None:
    """Play the task to its end without letting any deadline pass."""
    for _ in range(20):
        if harness.task.status in (TaskStatus.DONE, TaskStatus.CANCELLED):
            return
        harness.step(after_ms=1)
    raise AssertionError(f"the task waits in {harness.phase}")


def test_removed_member_is_barred_and_its_tokens_reach_the_pool_after_unbonding() -> None:
    harness = Harness(specifications=())
    before = pool_amount(harness.tree)

    harness.block(decision(harness, removal(harness, 3)))

    assert (harness.voting, harness.stake(3).total, pool_amount(harness.tree)) == ((0, 1, 2), 10, before + 1_000)
    for transaction in (harness.admit(harness.keys[3]), decision(harness, member(harness, 3))):
        assert harness.rejection(transaction).reason is Reason.BARRED
    assert harness.rejection(harness.transfer(0, harness.account(3), 1)).reason is Reason.UNKNOWN_ACCOUNT
    harness.wait(PARAMETERS.unbonding_ms)
    assert (pool_amount(harness.tree), ACCOUNTS.get(harness.tree, harness.account(3))) == (before + 1_010, None)


def test_evidence_against_an_old_key_slashes_its_last_heir_once_and_within_the_unbonding_period() -> None:
    harness = Harness(specifications=())
    second = replace_key(harness, 3)
    third = replace_key(harness, second)
    assert lineage(harness.tree, harness.account(third)) == tuple(map(harness.account, (third, second, 3)))
    assert (harness.balance(third), harness.stake(third).bonded) == (1_000, 10)

    harness.block(harness.evidence(0, 3))

    assert (harness.stake(third).bonded, third in harness.voting) == (5, True)
    assert harness.rejection(harness.evidence(0, 3, height=2)).reason is Reason.TOMBSTONED
    harness.wait(PARAMETERS.unbonding_ms)
    assert harness.rejection(harness.evidence(0, second)).reason is Reason.EXPIRED


def test_heir_of_a_tombstoned_key_votes_and_is_not_slashed_again() -> None:
    harness = Harness(specifications=())
    harness.block(harness.evidence(0, 3))

    heir = replace_key(harness, 3)

    assert (harness.stake(heir).bonded, heir in harness.voting) == (5, True)
    assert harness.rejection(harness.evidence(0, 3, height=2)).reason is Reason.TOMBSTONED


@pytest.mark.parametrize("phase", Phase)
@pytest.mark.parametrize("has_heir", [False, True])
def test_running_round_goes_on_without_a_key_that_was_its_client_judge_and_aggregator(
    phase: Phase, has_heir: bool
) -> None:
    harness = at_phase(phase, rounds=2, queue=(3,))
    if phase in (Phase.COMMIT, Phase.AVAILABLE, Phase.ATTEST):
        harness.step([3, 0])
    if has_heir:
        replace_key(harness, 3)
    else:
        harness.block(decision(harness, removal(harness, 3)))
    assert tuple(harness.actor(one.account) for one in harness.round.committee) == harness.voting

    finish(harness)

    assert (harness.task.status, len(harness.settled(2).included)) == (TaskStatus.DONE, 3 + has_heir)
    assert harness.account(3) not in [vote.account for vote in harness.settled(1).attestations]
    assert ACCOUNTS.get(harness.tree, harness.account(3)) is None


def test_heirs_inherit_open_tasks_pending_pay_and_reputation() -> None:
    harness = ordered(VALUED_TERMS)
    harness.play_round()
    client, requester = replace_key(harness, 0), replace_key(harness, REQUESTER)
    harness.play_round()
    while valuation_of(harness).stage is not Stage.JUDGE:
        harness.step()
    before = harness.balance(client)

    finish(harness)

    shares = [SHAPLEY_VALUES.get(harness.tree, harness.task_id + harness.account(actor)) for actor in (0, client)]
    first, second = (share.amount for share in shares if share and share.amount)
    centre = valuation_of(harness).centre_income * (valuation_of(harness).centres[0] == harness.account(client))
    assert harness.balance(client) == before + first + second + centre
    assert first_mismatch(due_values(harness.tree, harness.task), stated_values(harness.tree, harness.task)) is None
    owner, account = (harness.account(replace_key(harness, actor)) for actor in (requester, client))
    expected = ReputationEntry(good=1, bad=0, tasks=1, noted=1)
    assert present_entry(harness.tree, owner, account) == expected
    assert steps(noted_tasks(harness.tree, owner), account)[-1].entry == expected


@pytest.mark.parametrize(("edition", "paid_rounds", "shown"), [(7, 0, TaskConduct.NOTHING), (8, 2, TaskConduct.GOOD)])
def test_unchanged_rounds_of_a_replaced_key_count_once_from_edition_8(edition, paid_rounds, shown):
    """Sites 0 and 1 send two unchanged models, then two new ones. Site 0 gets a new key in between."""
    harness = network(edition=edition)
    harness.registers = False
    publish(harness, replace(VALUED_TERMS, unseal_ms=1_000), rounds=4)
    accept(harness)
    harness.block(*(harness.register(actor) for actor in range(3)))
    for _ in range(2):
        play_models(harness, {actor: harness.participant(actor).base for actor in (0, 1)})
    heir = replace_key(harness, 0)
    for _ in range(2):
        harness.play_round()
    before = [harness.balance(actor) for actor in (heir, 1, 2)]

    harness.wait(1_000)  # the validation set stays sealed, so pay is by participation

    pay = [harness.balance(actor) - balance for actor, balance in zip((heir, 1, 2), before, strict=True)]
    pot = valuation_of(harness).pot
    assert pot > 0
    assert pay == [pot * rounds // (paid_rounds + 6) for rounds in (paid_rounds, 2, 4)]
    assert task_conduct(harness.tree, harness.task, None)[harness.account(heir)] is shown


def test_heir_of_a_key_that_has_revealed_joins_the_pinned_cohort() -> None:
    harness = masked(epsilon_milli=0)
    play(harness, commit, ALL)
    harness.block(reveal(harness, 0))

    heir = replace_key(harness, 0)
    play(harness, reveal, ALL[1:])

    assert (harness.account(heir) in harness.task.cohort, harness.task.clients) == (True, 4)


def test_valuation_passes_over_a_removed_centre() -> None:
    harness = ordered(VALUED_TERMS, rounds=1)
    harness.play_round()
    harness.step()

    harness.block(decision(harness, removal(harness, harness.actor(valuation_of(harness).centres[0]))))
    finish(harness)

    assert (len(valuation_of(harness).committee), valuation_of(harness).centre_income > 0) == (3, True)


def test_task_of_a_removed_requester_is_refunded_to_the_pool() -> None:
    harness = ordered()
    expected = pool_amount(harness.tree) + harness.balance(REQUESTER) + 20 * TOKEN

    harness.block(decision(harness, removal(harness, REQUESTER)))

    assert (harness.task.status, pool_amount(harness.tree)) == (TaskStatus.CANCELLED, expected)


@pytest.mark.parametrize(("phase", "paid"), [(Phase.COMMIT, 0), (Phase.REVEAL, 20 * TOKEN)])
def test_stopped_task_ends_at_once_unless_models_may_be_known(phase: Phase, paid: int) -> None:
    harness = at_phase(phase)
    stop = Action(ActionKind.STOP_TASK, task=harness.task_id)

    harness.block(decision(harness, stop))
    finish(harness)

    assert (harness.task.status, harness.task.round, harness.settled(1).reward) == (TaskStatus.CANCELLED, 1, paid)
    assert harness.rejection(decision(harness, stop)).reason is Reason.NOT_OPEN


@pytest.mark.parametrize("phase", Phase)
@pytest.mark.parametrize("edition", [5, 6])
def test_a_retired_validator_leaves_open_rounds_from_edition_6(phase: Phase, edition: int) -> None:
    harness = at_phase(phase, rounds=1, queue=(3,), edition=edition)

    harness.block(decision(harness, member(harness, 3)))

    assert len(harness.round.committee) == (3 if edition == 6 else 4)
    assert (harness.account(3) in harness.round.places) == (edition == 5 or phase is Phase.ATTEST)
    finish(harness)
    assert (harness.task.status, len(harness.settled(1).included)) == (TaskStatus.DONE, 4)


def test_valuation_finds_a_centre_although_all_its_stand_ins_are_retired() -> None:
    harness = ordered(VALUED_TERMS, rounds=1)
    harness.play_round()
    harness.step()

    for centre in valuation_of(harness).centres:
        harness.block(decision(harness, member(harness, harness.actor(centre))))
    finish(harness)

    assert (len(valuation_of(harness).committee), valuation_of(harness).centre_income > 0) == (1, True)
