"""Pooled metrics, the best model, early stopping and the evaluation round."""

from dataclasses import replace

import pytest

from bflnode.consensus.chain.edition import rules_of
from bflnode.consensus.chain.selection_terms import MILLIONTHS, Report, SelectionTerms
from bflnode.consensus.chain.specification import AggregationFunctionId, Weighting
from bflnode.consensus.chain.task import TaskStatus
from bflnode.consensus.chain.terms import NO_BLOB, unsupported_term
from bflnode.consensus.chain.transaction import Commit, model_commitment, reveal_body
from bflnode.consensus.codec.rejection import Reason, Rejection
from bflnode.consensus.rounds.duties import _train_duty
from bflnode.consensus.state.tables import METRICS, SETTLED
from tests.consensus.economy.contract_harness import ORDER, REQUESTER, TERMS, accept, network, ordered, publish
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
    ("changes", "expected"),
    [({}, 0.8), ({"combination": AggregationFunctionId.MEDIAN, "weighting": Weighting.UNIFORM}, 0.7)],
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


def in_edition(edition, patience=0, **changes):
    harness = network(edition=edition)
    harness.registers = False
    publish(harness, replace(TERMS, selection=replace(ACCURACY, patience=patience)), **{"rounds": 20, **changes})
    accept(harness)
    harness.block(*(harness.register(actor, task=harness.task_id) for actor in CLIENTS))
    return harness


def play_history(harness, history):
    """Each word has a round's reporting sites, and their accuracy in tenths."""
    for *sites, tenths in history.split():
        play(harness, [report(int(tenths) / 10) if site in sites else b"" for site in "abc"])


@pytest.mark.parametrize(
    ("history", "best", "stops"),
    [
        pytest.param("abc9 abc7 abc8", 0, True, id="the initial model is the best"),
        pytest.param("abc1 abc2 ab9 abc3 abc4", 4, False, id="a site fails once"),
        pytest.param("abc1 abc5 ab9 ab9 abc4", 1, False, id="an outage uses no patience"),
        pytest.param("abc1 abc5 abc4 ab9 abc4", 1, True, id="an outage restores no patience"),
        pytest.param("ab7 ab8 ab9 abc1 abc2", 2, False, id="a late site has not lasted yet"),
        pytest.param("ab6 ab7 ab8 ab9 abc1 abc3 abc2", 5, False, id="a late site restarts selection"),
        pytest.param("abc7 abc8 abc9 ab1 ab2 ab3", 5, False, id="a site leaves"),
        pytest.param("ab1 ab2 bc9", 1, False, id="equally many other sites"),
        pytest.param("ab9 abc1", 1, False, id="a short task with a late site"),
        pytest.param("abc9 ab1 bc2", 2, False, id="no set lasts"),
    ],
)
def test_only_metrics_of_the_same_sites_are_compared(history, best, stops):
    harness = in_edition(6, patience=2)
    play_history(harness, history)
    assert (harness.task.best.round, harness.task.only_evaluates) == (best, stops)


def test_a_set_of_sites_that_never_returns_is_given_up():
    harness = in_edition(6, rounds=30)
    play_history(harness, "abc9 " * 11 + "ab1 bc1 " * 4 + "ab1")
    assert harness.task.best.round == 0
    play_history(harness, "bc1")
    assert harness.task.best.round == 20


@pytest.mark.parametrize("edition", [5, 6])
def test_sites_score_their_received_models_from_edition_6(edition):
    harness = in_edition(edition)

    def scored():
        found = (_train_duty(harness.tree, harness.round, harness.task, harness.participant(n)) for n in CLIENTS)
        return [duty.scored for [duty] in found]

    assert scored() == [ORDER.initial_model if edition == 6 else NO_BLOB] * 3
    harness.play_round()
    received, common = [harness.participant(n).base for n in CLIENTS], harness.settled(1).aggregation.outputs[-1]
    assert common not in received
    assert scored() == (received if edition == 6 else [common] * 3)


def test_a_private_task_does_not_score_its_initial_model():
    assert ordered(replace(TERMS, selection=ACCURACY, epsilon_milli=1_000)).round.scored == NO_BLOB


@pytest.mark.parametrize(("name", "value"), [("compares_same_sites", True), ("min_test_samples", 5)])
def test_edition_5_refuses_the_later_selection_terms(name, value):
    terms = replace(TERMS, selection=replace(ACCURACY, **{name: value}))
    assert [unsupported_term(terms, rules_of(edition)) for edition in (5, 6)] == [name, ""]
