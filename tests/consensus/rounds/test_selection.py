"""Pooled metrics, the best model, early stopping and the evaluation round."""

from dataclasses import replace

import pytest

from bflnode.consensus.chain.selection_terms import MILLIONTHS, Report, SelectionTerms
from bflnode.consensus.chain.specification import Combination, Weighting
from bflnode.consensus.chain.task import TaskStatus
from bflnode.consensus.chain.terms import NO_BLOB
from bflnode.consensus.chain.transaction import Commit, model_commitment, reveal_body
from bflnode.consensus.codec.rejection import Reason, Rejection
from bflnode.consensus.store.tables import METRICS, SETTLED
from tests.consensus.economy.contract_harness import ORDER, REQUESTER, TERMS, ordered
from tests.consensus.harness import MODEL_BYTES, at_phase, blob
from tests.consensus.rounds import test_sums as sums

CLIENTS = (0, 1, 2)
ACCURACY = SelectionTerms("accuracy", True, 0, trains=True)


def selecting(rounds=6, patience=0, *, is_maximised=True, trains=True, **changes):
    selection = SelectionTerms("accuracy", is_maximised, patience, trains)
    return ordered(replace(TERMS, selection=selection), CLIENTS, rounds=rounds, **changes)


def report(value, samples=100):
    return Report(samples, round(value * samples * MILLIONTHS)).to_bytes()


def commit(harness, actor, reported):
    model = NO_BLOB if harness.task.only_evaluates else harness.model(actor, harness.slot)
    parts = (harness.chain_id, harness.slot, harness.account(actor), model, harness.salt(actor), reported)
    return harness.sign(actor, Commit(harness.slot, model_commitment(*parts)))


def reveal(harness, actor, reported):
    model = (NO_BLOB, 0) if harness.task.only_evaluates else (harness.model(actor, harness.slot), MODEL_BYTES)
    return harness.sign(actor, reveal_body(harness.slot, *model, harness.salt(actor), reported))


def play(harness, reports):
    is_training = not harness.task.only_evaluates
    for act in (commit, reveal):
        harness.block(*(act(harness, actor, one) for actor, one in zip(CLIENTS, reports, strict=True)))
    if is_training:
        harness.play_round()


def play_values(harness, *values):
    harness.play_round()
    for value in values:
        play(harness, [report(value)] * 3)


def metrics(harness):
    return {one.round: one.value / MILLIONTHS for _, one in METRICS.scan(harness.tree, harness.task_id)}


@pytest.mark.parametrize(
    ("changes", "expected"), [({}, 0.8), ({"combination": Combination.MEDIAN, "weighting": Weighting.UNIFORM}, 0.7)]
)
def test_reports_are_pooled_under_the_round_that_made_the_model(changes, expected):
    harness = selecting(**changes)
    harness.play_round()
    play(harness, [report(0.5, 100), report(0.9, 300), b""])
    best = harness.task.best
    assert metrics(harness) == {1: expected}
    assert (best.model, best.samples, best.sites) == (harness.settled(1).aggregation.outputs[-1], 400, 2)


def test_a_task_stops_after_its_patience_with_a_refund_and_scores_its_last_model():
    harness = selecting(patience=2)
    before = harness.balance(REQUESTER)
    play_values(harness, 0.7, 0.7, 0.6)
    assert harness.task.only_evaluates
    play(harness, [report(0.5)] * 3)
    task = harness.task
    assert (task.status, task.round, task.best.round) == (TaskStatus.DONE, 4, 1)
    assert metrics(harness) == {1: 0.7, 2: 0.7, 3: 0.6, 4: 0.5}
    assert harness.balance(REQUESTER) == before + 2 * task.specification.reward
    assert len(list(SETTLED.scan(harness.tree, task.id))) == 4


def test_the_last_model_can_be_the_best():
    harness = selecting(rounds=2, is_maximised=False)
    play_values(harness, 0.7, 0.6)
    assert (harness.task.status, harness.task.best.round) == (TaskStatus.DONE, 2)


def test_reports_change_neither_pay_nor_reputation():
    def outcome(reports):
        harness = selecting(rounds=2)
        harness.play_round()
        play(harness, reports)
        play(harness, reports)
        return [(harness.balance(actor), harness.participant(actor).reputation) for actor in CLIENTS]

    assert outcome([report(0.1), report(0.9), b"\xff" * 15 + b"\x7f" + bytes(16)]) == outcome([b""] * 3)


def test_a_task_is_done_even_if_nobody_evaluates_its_last_model():
    harness = selecting(rounds=1)
    harness.play_round()
    harness.wait_until_due()
    assert (harness.task.status, harness.task.round, harness.task.best) == (TaskStatus.DONE, 1, None)
    assert {harness.participant(actor).misses for actor in CLIENTS} == {0}


def test_a_task_that_only_evaluates_scores_its_initial_model_and_pays_nothing():
    harness = selecting(rounds=1, trains=False)
    before = harness.balance(REQUESTER)
    play(harness, [report(0.25)] * 3)
    task = harness.task
    assert (task.status, task.best.model, metrics(harness)) == (TaskStatus.DONE, ORDER.initial_model, {0: 0.25})
    assert harness.balance(REQUESTER) == before + task.specification.reward


def test_the_commitment_binds_the_report():
    harness = selecting()
    harness.play_round()
    harness.block(*(commit(harness, actor, report(0.5)) for actor in CLIENTS))
    for other in (report(0.6), b""):
        assert harness.refusal(reveal(harness, 0, other)) == (Rejection, Reason.COMMITMENT_MISMATCH)
    assert harness.refusal(reveal(harness, 0, b"short")) == (Rejection, Reason.WRONG_SIZE)


def test_a_task_without_selection_takes_no_report():
    harness = ordered(TERMS, CLIENTS)
    harness.block(*(commit(harness, actor, report(0.5)) for actor in CLIENTS))
    assert harness.refusal(reveal(harness, 0, report(0.5))) == (Rejection, Reason.UNSUPPORTED)


def test_an_earlier_edition_refuses_a_report_at_once():
    harness = at_phase(sums.Phase.COMMIT, edition=4)
    assert harness.refusal(reveal(harness, 0, report(0.5))) == (Rejection, Reason.UNSUPPORTED)


@pytest.mark.parametrize(("reporting", "expected"), [(4, {1: 0.5}), (3, {})])
def test_masked_reports_count_only_if_the_whole_cohort_reports(reporting, expected):
    harness = ordered(replace(sums.terms(), selection=ACCURACY), sums.ALL, **sums.SHAPE)
    sums.settle(harness)
    sums.play(harness, sums.commit, sums.ALL)
    mask, own = Report(2**127 + 5, 2**126 + 7), Report.from_bytes(report(0.5))
    sent = [one.to_bytes() for one in (own + mask, own + -mask, own, own)[:reporting]] + [b""]
    bodies = [reveal_body(harness.slot, blob(n), sums.SIZE, harness.salt(n), sent[n]) for n in sums.ALL]
    harness.block(*map(harness.sign, sums.ALL, bodies))
    sums.vote(harness)
    harness.block(sums.aggregate(harness))
    harness.block(*(harness.attest(actor) for actor in sums.ALL))
    assert metrics(harness) == expected
