"""Unchanged models: aggregated, unpaid and unpunished; and the end of a task that has converged."""

from dataclasses import replace

import pytest

from bflnode.consensus.chain.task import Exclusion, Phase, TaskStatus
from bflnode.consensus.economy.cluster_pay import bfln_payout
from bflnode.consensus.economy.payout_check import due_round, due_values, first_mismatch, stated_round, stated_values
from bflnode.consensus.state.task_tables import SHAPLEY_VALUES
from bflnode.node.queries.rewards import explain
from bflnode.node.queries.task_remarks import round_remarks, task_remarks
from tests.consensus.economy.contract_harness import (
    ORDER,
    REQUESTER,
    TERMS,
    VALUED_TERMS,
    accept,
    network,
    ordered,
    publish,
    value_answers,
)
from tests.consensus.harness import Harness, blob, opened
from tests.consensus.setups import SPECIFICATION

from .test_copies import after_one_task, exclusions

OWN = {actor: blob("own", actor) for actor in range(4)}


def reveal(harness, models, actors):
    harness.block(*(harness.commit(actor, models.get(actor)) for actor in actors))
    while harness.phase is Phase.COMMIT:
        harness.wait_until_due()
    harness.block(*(harness.reveal(actor, models.get(actor)) for actor in actors))


def play(harness, models, output=None, actors=None):
    """A round with these models, and new ones from the other actors; all its outputs are `output`, if given."""
    reveal(harness, models, actors or [harness.actor(client.account) for client in harness.round.clients])
    harness.play_to(Phase.AGGREGATE)
    if output is not None:
        body = harness.aggregate().body
        harness.block(
            harness.sign(harness.actor(harness.round.aggregator), replace(body, outputs=(output,) * len(body.outputs)))
        )
    settled, task = harness.play_round(), harness.task
    assert first_mismatch(due_round(task.specification, task.terms, settled), stated_round(settled)) is None
    return settled


class NoTransactions:
    def place(self, _identifier):
        return None


def explained(harness, settled, actor):
    return explain(NoTransactions(), settled, harness.task, harness.account(actor), None, harness.tree)


def test_own_and_base_models_are_aggregated_without_pay_or_penalty_and_anothers_is_a_copy():
    harness = opened()
    play(harness, OWN)
    settled = play(harness, {0: OWN[0], 1: harness.participant(1).base, 2: OWN[0]})
    assert [client.exclusion for client in settled.clients] == [Exclusion.NONE] * 2 + [Exclusion.COPY, Exclusion.NONE]
    assert settled.included == (0, 1, 3)
    assert [client.gross for client in settled.clients] == [0, 0, 0, SPECIFICATION.reward]
    assert [harness.participant(actor).reputation for actor in range(4)] == [1, 1, 0, 2]
    assert "unchanged model" in " ".join(explained(harness, settled, 0)["explanation"])
    paid = explained(harness, settled, 3)
    assert (paid["matches_formula"], paid["included_clients"], paid["cluster_size"]) == (True, 1, 1)


def test_an_unchanged_model_does_not_enlarge_its_cluster_for_pay():
    settled = play(opened(), {0: SPECIFICATION.initial_model})
    expected = bfln_payout([0, 1, 1], SPECIFICATION.reward, SPECIFICATION.rho)
    assert [client.gross for client in settled.clients] == [0, *(client.gross for client in expected.clients)]


def test_a_model_that_became_the_output_stays_its_authors():
    """As with Krum: the others may return it only while it is their base."""
    harness = opened(rounds=5)
    play(harness, OWN, output=OWN[0])
    second = play(harness, {0: OWN[0], 1: OWN[0]})
    assert [client.is_unchanged for client in second.clients] == [True, True, False, False]
    third = play(harness, {0: OWN[0], 1: OWN[0]})
    assert (third.clients[0].is_unchanged, third.clients[1].exclusion) == (True, Exclusion.COPY)


def test_neither_a_void_attempt_nor_time_makes_a_repeated_model_new():
    harness = opened(rounds=6, parameters={"copy_memory_rounds": 2})
    play(harness, OWN)
    reveal(harness, {0: OWN[0]}, range(4))
    harness.wait_until_due()
    harness.wait_until_due()
    assert harness.slot.attempt == 1
    for _ in range(4):
        assert [client.gross > 0 for client in play(harness, {0: OWN[0]}).clients] == [False, True, True, True]


def test_own_model_of_another_task_is_unchanged_where_training_began_elsewhere():
    harness, slot = after_one_task(edition=5, initial_model=blob("another"))
    first, second = (client.revealed.model for client in harness.settled(1).clients[:2])
    found = exclusions(harness, slot, [first, blob("new", 1), second, blob("new", 3)])
    assert found == [Exclusion.NONE, Exclusion.NONE, Exclusion.COPY, Exclusion.NONE]
    assert [client.is_unchanged for client in harness.round.clients] == [True, False, False, False]


def test_two_rounds_that_change_nothing_end_the_task_with_a_refund():
    harness, output = ordered(TERMS, rounds=9), blob("fixed")
    play(harness, OWN, output)
    assert play(harness, OWN, output).reward == 0
    assert (harness.task.status, harness.task.escrow) == (TaskStatus.RUNNING, 8 * ORDER.reward)
    before = harness.balance(REQUESTER)
    play(harness, {**OWN, 1: output}, output)
    assert (harness.task.status, harness.task.is_converged, harness.task.round) == (TaskStatus.DONE, True, 3)
    assert harness.balance(REQUESTER) - before == 8 * ORDER.reward
    assert task_remarks(harness.tree, harness.task)[0].startswith("The task converged in round 3 of 9")


@pytest.mark.parametrize("change", ["output", "model", "absence"])
def test_a_task_goes_on_while_anything_changes_or_a_registered_client_is_missing(change):
    harness, output = ordered(TERMS, rounds=9, clients_min=2), blob("fixed")
    for _ in range(2):
        play(harness, OWN, output)
    models = {**OWN, 2: blob("new")} if change == "model" else OWN
    output = blob("moved by momentum") if change == "output" else output
    play(harness, models, output, actors=(0, 1) if change == "absence" else None)
    for is_converged in (False, True):
        assert not harness.task.is_converged
        play(harness, models, output)
        assert harness.task.is_converged == is_converged


def test_with_shapley_pay_only_new_models_have_worth():
    harness = ordered(VALUED_TERMS)
    for _ in range(2):
        settled = play(harness, {0: harness.participant(0).base})
        assert [client.gross > 0 for client in settled.clients] == [False, True, True]
    while harness.task.status is TaskStatus.VALUING:
        harness.block(*value_answers(harness))
    worths = [SHAPLEY_VALUES.get(harness.tree, harness.task_id + harness.account(actor)) for actor in range(3)]
    assert [(worth.value > 0, worth.amount > 0) for worth in worths] == [(False, False), (True, True), (True, True)]
    assert first_mismatch(due_values(harness.tree, harness.task), stated_values(harness.tree, harness.task)) is None
    assert explained(harness, settled, 1)["reputation"]["clients"] == 2


def test_without_a_valuation_unchanged_rounds_do_not_count_as_participation():
    harness = ordered(replace(VALUED_TERMS, unseal_ms=20_000))
    play(harness, OWN)
    play(harness, {0: OWN[0]})
    for _ in range(8):
        harness.wait(5_000)
    assert harness.task.status is TaskStatus.DONE
    amounts = [SHAPLEY_VALUES.get(harness.tree, harness.task_id + harness.account(actor)).amount for actor in range(3)]
    assert amounts == [amounts[0], 2 * amounts[0], 2 * amounts[0]]


@pytest.mark.parametrize(("edition", "unchanged"), [(6, 0), (7, 1)])
def test_registering_again_does_not_turn_unchanged_rounds_into_work(edition, unchanged):
    harness = network(edition=edition)
    harness.registers = False
    publish(harness, rounds=4)
    accept(harness)
    harness.block(*(harness.register(actor, task=harness.task_id) for actor in range(4)))
    play(harness, OWN)
    play(harness, {0: OWN[0]})
    harness.block(harness.leave(0))
    harness.block(harness.register(0, task=harness.task_id))
    assert (harness.participant(0).included, harness.participant(0).unchanged) == (2, unchanged)


def test_on_edition_four_the_remarks_explain_a_repeated_model():
    harness = opened(edition=4)
    play(harness, OWN)
    settled = play(harness, {0: OWN[0]})
    assert task_remarks(harness.tree, harness.task)[0].startswith("In round 2, 1 of 4 clients revealed the same model")
    assert "has converged" in " ".join(explained(harness, settled, 0)["explanation"])


def test_a_cap_on_sample_weights_is_reported_only_where_it_binds():
    from bflnode.consensus.chain.specification import Weighting

    for largest, is_capped in ((399, False), (9000, True)):
        harness = Harness(specifications=(replace(SPECIFICATION, weighting=Weighting.SAMPLES),))
        harness.register_all([100, 100, 100, largest])
        assert bool(round_remarks(harness.round, harness.task)) == is_capped
        assert task_remarks(harness.tree, harness.task) == is_capped * [
            "Sample weights are capped at 400, 4 times the median, which affects 1 of 4 clients: the largest has "
            "9,000 samples, and 57% of the weight instead of 97%."
        ]


def test_a_finished_task_reports_the_cap_of_its_last_round():
    from bflnode.consensus.chain.specification import Weighting

    harness = Harness(specifications=(replace(SPECIFICATION, weighting=Weighting.SAMPLES, rounds=1),))
    harness.register_all([100, 100, 1000, 9000])
    harness.play_round()
    harness.block(harness.leave(0))

    assert task_remarks(harness.tree, harness.task) == [
        "Sample weights are capped at 400, 4 times the median; clients at the cap: 2."
    ]
