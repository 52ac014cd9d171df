"""Duties are functions of state: they appear with their phase and disappear with their transaction."""

from dataclasses import replace

import pytest

from bflnode.consensus.chain.specification import ProbeMode
from bflnode.consensus.chain.task import MISSES_BEFORE_LEAVING, Phase, Task, TaskStatus, class_bitmap
from bflnode.consensus.chain.terms import BFLN_TERMS
from bflnode.consensus.chain.transaction import Commit, Probe
from bflnode.consensus.codec.types import TOKEN, AccountId, BlobId
from bflnode.consensus.rounds.duties import (
    AcceptTask,
    Admit,
    Aggregate,
    AttestTo,
    Duty,
    FetchAndVote,
    OfferedModel,
    PostProbe,
    Register,
    RevealModel,
    Train,
    UnsealData,
    duties,
    last_part,
    last_settled,
)
from bflnode.consensus.state.tables import TASKS, current_rules
from bflnode.consensus.state.task_tables import (
    REPUTATIONS,
    VALUATIONS,
    ReputationEntry,
    ShapleyEvaluation,
    Stage,
    reputation_key,
)
from bflnode.consensus.state.tree import StateView
from tests.consensus.harness import Harness, at_phase, opened
from tests.consensus.setups import DEADLINES, MODEL_BYTES, OUTSIDER, SPECIFICATION


def parts(harness: Harness) -> list[tuple[BlobId, BlobId | None] | None]:
    """What each of four actors received and revealed in the last settled learning round."""
    found = [last_part(harness.tree, harness.task, harness.account(actor)) for actor in range(4)]
    return [part and (part.base, part.revealed and part.revealed.model) for part in found]


def admission(harness: Harness, *, has_credential: bool) -> tuple[Duty, ...]:
    return duties(harness.genesis, harness.tree, OUTSIDER.account, has_credential=has_credential)


def test_account_that_does_not_exist_owes_its_admission() -> None:
    harness = Harness()
    assert admission(harness, has_credential=True) == (Admit(),)
    harness.block(harness.admit(OUTSIDER))
    assert Admit() not in admission(harness, has_credential=True)


def contract_duties(task: Task, account: AccountId) -> tuple[Duty, ...]:
    """What an account owes to a contract that is in the place of a chain's only task."""
    view = StateView(Harness().tree)
    TASKS.put(view, task.id, task)
    VALUATIONS.put(view, task.id, ShapleyEvaluation(task.id, Stage.UNSEAL, None, (), (), b"", None, (), 0, 0))
    return duties(Harness().genesis, view, account, has_credential=False, is_client=False)


def test_validators_owe_their_acceptance_of_a_proposed_task_once() -> None:
    harness = Harness()
    accepted, other = harness.account(0), harness.account(1)
    task = replace(harness.task, terms=BFLN_TERMS, status=TaskStatus.PROPOSED, accepted=(accepted,))
    assert contract_duties(task, accepted) == ()
    assert contract_duties(task, other) == (AcceptTask(task.id, task.specification, task.requester, BFLN_TERMS),)
    assert contract_duties(replace(task, status=TaskStatus.REGISTRATION), other) == ()


def test_only_the_requester_owes_the_key() -> None:
    harness = Harness()
    requester, other = harness.account(0), harness.account(1)
    task = replace(harness.task, terms=BFLN_TERMS, status=TaskStatus.VALUING, requester=requester)
    assert contract_duties(task, requester) == (UnsealData(task.id, BFLN_TERMS.seal),)
    assert contract_duties(task, other) == ()


def test_who_is_barred_by_a_requester_owes_no_registration_for_its_contracts() -> None:
    harness = Harness()
    requester, account = harness.account(0), harness.account(1)
    view = StateView(harness.tree)
    TASKS.put(view, harness.task_id, replace(harness.task, terms=BFLN_TERMS, requester=requester))
    assert len(duties(harness.genesis, view, account, has_credential=False)) == 1
    REPUTATIONS.put(view, reputation_key(requester, account), ReputationEntry(good=0, bad=2, tasks=2, noted=0))
    assert duties(harness.genesis, view, account, has_credential=False) == ()


def test_account_without_credential_or_with_an_empty_pool_owes_nothing() -> None:
    assert admission(Harness(), has_credential=False) == ()
    assert admission(Harness(admission_pool=5 * TOKEN - 1), has_credential=True) == ()


def test_client_owes_registration_until_it_is_registered() -> None:
    harness = Harness()
    duty = Register(harness.task_id, harness.task.specification)
    assert harness.duties(1) == (duty,)
    harness.block(harness.register(1))
    assert harness.duties(1) == ()


def test_who_has_left_by_itself_owes_no_registration() -> None:
    harness = Harness()
    harness.block(harness.register(1))
    harness.block(harness.leave(1))
    assert harness.duties(1) == ()


def test_who_was_left_out_for_missing_rounds_owes_another_registration() -> None:
    harness = opened(rounds=5)
    for _ in range(MISSES_BEFORE_LEAVING):
        assert harness.duties(3) != (Register(harness.task_id, harness.task.specification),)
        harness.play_round((0, 1, 2))
    assert harness.duties(3) == (Register(harness.task_id, harness.task.specification),)


def test_who_does_not_want_to_learn_owes_no_registration() -> None:
    harness = Harness()
    assert duties(harness.genesis, harness.tree, harness.account(0), has_credential=False, is_client=False) == ()


def test_full_or_ended_task_asks_for_no_registration() -> None:
    harness = Harness(clients_max=2, rounds=1)
    harness.block(harness.register(0), harness.register(1))
    assert harness.duties(2) == ()
    harness.play_round((0, 1, 2))
    assert harness.duties(0) == ()


def test_client_registered_during_a_round_owes_training_from_the_next_open_on() -> None:
    """late joiner: effective at the next OPEN."""
    harness = Harness()
    harness.block(*(harness.register(actor) for actor in (0, 1, 2)))
    harness.block(harness.register(3))
    assert harness.duties(3) == ()
    settled = harness.play_round()
    assert settled.aggregation is not None
    (duty,) = harness.duties(3)
    assert isinstance(duty, Train)
    assert (duty.slot, duty.base) == (harness.slot, settled.aggregation.outputs[0])


def test_client_owes_training_until_its_commit_is_in_state() -> None:
    harness = opened()
    expected = Train(harness.slot, SPECIFICATION.initial_model, harness.task.specification, 0, is_newcomer=True)
    assert harness.duties(0) == (expected,)
    harness.block(harness.commit(0))
    assert harness.duties(0) == ()


def test_a_clients_last_part_is_what_it_received_and_revealed_in_the_last_settled_round() -> None:
    harness = opened(actors=4, rounds=4)
    assert parts(harness) == [None] * 4, "nothing is settled"
    for number in (1, 2):
        slot, received = harness.slot, [client.base for client in harness.round.clients]
        harness.play_round(actors=(1, 2, 3))
        revealed = (None, *(harness.model(actor, slot) for actor in (1, 2, 3)))
        assert parts(harness) == list(zip(received, revealed, strict=True)), "also of who took no part"
        assert harness.slot.number == number + 1


def test_a_void_attempt_is_no_part() -> None:
    harness = opened(actors=4, rounds=4)
    harness.play_round()
    before = parts(harness)
    harness.play_to(Phase.REVEAL)
    harness.wait_until_due()
    assert (harness.slot.number, harness.slot.attempt) == (2, 1)
    assert parts(harness) == before


def test_a_round_whose_every_attempt_was_void_is_no_part() -> None:
    harness = opened(actors=4, rounds=4)
    harness.play_round()
    harness.play_to(Phase.REVEAL)
    harness.block(*(harness.reveal(actor) for actor in range(3)))
    while harness.task.status is TaskStatus.RUNNING:
        harness.wait_until_due()
    assert harness.task.status is TaskStatus.CANCELLED
    assert parts(harness) == [None] * 4


def test_there_is_a_last_part_after_the_last_round() -> None:
    harness = opened(actors=4, rounds=1)
    base = harness.round.clients[0].base
    harness.play_round()
    assert harness.task.status is TaskStatus.DONE
    assert last_settled(harness.tree, harness.task) == 1
    assert [part and part[0] for part in parts(harness)] == [base] * 4


def test_deadline_is_in_header_time() -> None:
    harness = opened()
    opened_ms = harness.now_ms
    harness.wait(5_000)
    (duty,) = harness.duties(0)
    assert isinstance(duty, Train)
    assert duty.deadline_ms == opened_ms + DEADLINES.commit_ms


def test_duty_stays_the_same_while_only_its_deadline_moves() -> None:
    harness = opened(parameters={"max_step_ms": 10})
    before = harness.duties(0)
    harness.wait(5_000)
    assert harness.duties(0) == before


def test_client_owes_a_reveal_until_it_is_in_state() -> None:
    harness = opened()
    transaction = harness.commit(0)
    assert isinstance(transaction.body, Commit)
    harness.play_to(Phase.REVEAL)
    assert harness.duties(0) == (RevealModel(harness.slot, transaction.body.commitment, 0),)
    harness.block(harness.reveal(0))
    assert harness.duties(0) == ()


def test_client_without_commit_owes_no_reveal() -> None:
    harness = opened()
    harness.play_to(Phase.REVEAL, (0, 1, 2))
    assert harness.duties(3) == ()


def offered(harness: Harness, *actors: int) -> tuple[OfferedModel, ...]:
    return tuple(
        OfferedModel(
            index=actor,
            account=harness.account(actor),
            samples=100,
            classes=class_bitmap((50, 50)),
            base=SPECIFICATION.initial_model,
            model=harness.model(actor),
            size_bytes=MODEL_BYTES,
            registered=100 * current_rules(harness.tree).has_class_counts,
        )
        for actor in actors
    )


def test_committee_owes_a_vote_on_the_models_that_count() -> None:
    harness = opened(stakes=(10, 10, 10))
    harness.play_to(Phase.AVAILABLE, (0, 1, 3))
    expected = FetchAndVote(harness.slot, harness.task.specification, 4, offered(harness, 0, 1, 3), 0)
    assert harness.duties(2) == (expected,)
    assert harness.duties(3) == (), "not in the committee"
    harness.block(harness.available(2))
    assert harness.duties(2) == ()


def test_acting_aggregator_owes_the_aggregation() -> None:
    harness = opened(edition=1, queue=(2, 3, 1))
    harness.play_to(Phase.AGGREGATE)
    expected = Aggregate(
        harness.slot, harness.task.specification, offered(harness, 0, 1, 2, 3), harness.round.probe_seed, None, 0
    )
    assert harness.duties(2) == (expected,)
    assert harness.duties(3) == ()
    harness.wait_until_due()
    assert (harness.duties(2), harness.duties(3)) == ((), (expected,))


def test_only_included_models_are_aggregated() -> None:
    harness = opened(queue=(2, 3, 1))
    harness.play_to(Phase.AVAILABLE)
    harness.block(*(harness.available(actor, [0, 3]) for actor in range(3)))
    (duty,) = harness.duties(2)
    assert isinstance(duty, Aggregate)
    assert duty.models == offered(harness, 0, 3)


def test_committee_owes_a_verdict_on_the_current_aggregation() -> None:
    harness = opened()
    harness.play_to(Phase.ATTEST)
    aggregation = harness.round.aggregation
    assert aggregation is not None
    expected = AttestTo(
        harness.slot,
        harness.task.specification,
        offered(harness, 0, 1, 2, 3),
        harness.round.probe_seed,
        aggregation,
        0,
    )
    assert harness.duties(1) == (expected,)
    harness.block(harness.attest(1))
    assert harness.duties(1) == ()


@pytest.mark.parametrize(("stakes", "decides_alone"), [((10,), True), ((70, 10, 10, 10), True), ((20, 10), False)])
def test_who_has_a_quorum_of_the_committee_is_told_so(stakes: tuple[int, ...], decides_alone: bool) -> None:
    (duty,) = at_phase(Phase.ATTEST, stakes=stakes).duties(0)
    assert isinstance(duty, AttestTo)
    assert duty.decides_alone is decides_alone


def test_aggregators_in_line_owe_a_probe_where_it_is_their_own_data() -> None:
    """PROBE; the next two in line post theirs too."""
    harness = opened(probe_mode=ProbeMode.AGGREGATOR, queue=(2, 3, 1))
    duty = PostProbe(harness.slot, harness.task.specification, 0)
    assert [duty in harness.duties(actor) for actor in range(4)] == [False, True, True, True]
    transaction = harness.probe(2)
    assert isinstance(transaction.body, Probe)
    harness.block(transaction)
    assert duty not in harness.duties(2)
    harness.play_to(Phase.AGGREGATE)
    (owed,) = harness.duties(2)
    assert isinstance(owed, Aggregate)
    assert owed.probe == transaction.body.commitment


@pytest.mark.parametrize("phase", list(Phase))
def test_doing_a_duty_twice_is_harmless(phase: Phase) -> None:
    """doing it twice is harmless."""
    harness = opened()
    harness.play_to(phase)
    actor = harness.actor(harness.round.aggregator)
    answer = harness.answer(actor, harness.duties(actor)[0])
    assert harness.offer(answer, answer) == (answer,)
