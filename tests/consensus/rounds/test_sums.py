"""Learning rounds on sums: the cohort, holding back, pinning, and how they end."""

from dataclasses import replace

import pytest

from bflnode.consensus.chain.specification import AggregationFunctionId, Similarity, Weighting
from bflnode.consensus.chain.sum_terms import Method, SumTerms
from bflnode.consensus.chain.task import MAX_ATTEMPTS, Phase, TaskStatus
from bflnode.consensus.chain.terms import Election, terms_faults
from bflnode.consensus.chain.transaction import (
    MaskedCommit,
    Reveal,
    SumAggregate,
    SumOutcome,
    TaskAbstain,
    TaskCancel,
    TaskRegister,
)
from bflnode.consensus.codec.encoding import encode
from bflnode.consensus.codec.record_json import format_record, parse_record
from bflnode.consensus.codec.rejection import Reason, Rejection
from bflnode.consensus.economy.payout_check import due_round, first_mismatch, stated_round
from bflnode.consensus.rounds.duties import MaskUpdate, ReleaseUpdate
from bflnode.consensus.rounds.sums import sum_outputs
from bflnode.consensus.state.tables import ABSTENTIONS
from tests.consensus.economy.contract_harness import ORDER, REQUESTER, TERMS, network, ordered, publish
from tests.consensus.harness import blob

SIZE = 800
ALL = (0, 1, 2, 3)
SHAPE = {"clusters": 1, "similarity": Similarity.UPDATES, "rounds": 5, "weighting": Weighting.UNIFORM}


def terms(method=Method.NEWTON, epsilon_milli=2_000, **changes):
    sums = replace(SumTerms(method, SIZE, is_masked=True), **changes)
    return replace(TERMS, election=Election.STAKE, schema=blob("schema"), epsilon_milli=epsilon_milli, sums=sums)


def masked(*arguments, **changes):
    return ordered(terms(*arguments, **changes), ALL, **SHAPE)


def commit(harness, actor, key=None):
    key = key or blob("key", actor, harness.slot)
    return harness.sign(actor, MaskedCommit(harness.slot, harness.commit(actor, key).body.commitment, key))


def reveal(harness, actor):
    return harness.sign(actor, Reveal(harness.slot, blob("vector", actor, harness.slot), SIZE, harness.salt(actor)))


def play(harness, act, actors):
    before = (harness.slot, harness.phase)
    harness.block(*(act(harness, actor) for actor in actors))
    if (harness.slot, harness.phase) == before:
        harness.wait_until_due()


def release(harness, actors=ALL):
    play(harness, commit, actors)
    play(harness, reveal, actors)


def vote(harness, positions=None):
    harness.block(*(harness.available(actor, positions) for actor in ALL))


def aggregate(harness, outcome=SumOutcome.CONTINUES, outputs=None):
    current = harness.round
    if outcome is SumOutcome.SPOILT:
        outputs = outputs or sum_outputs(current.clients[0].base, current.state)
    outputs = outputs or sum_outputs(blob("model", current.slot.number), blob("state", current.slot.number))
    return harness.sign(harness.actor(current.aggregator), SumAggregate(current.slot, b"", outputs, None, outcome))


def settle(harness, outcome=SumOutcome.CONTINUES, actors=ALL):
    release(harness, actors)
    vote(harness)
    harness.block(aggregate(harness, outcome))
    harness.block(*(harness.attest(actor) for actor in ALL))


def owed(harness, actor, kind):
    return [duty for duty in harness.duties(actor) if isinstance(duty, kind)]


def test_a_round_pays_equally_and_hands_on_model_and_state():
    harness = masked()
    settle(harness)
    assert len({client.gross for client in harness.settled(1).clients} - {0}) == 1
    (train,) = harness.duties(0)
    assert (train.base, train.state) == (blob("model", 1), blob("state", 1))


def test_no_vector_is_released_until_the_whole_cohort_has_revealed():
    harness = masked()
    play(harness, commit, ALL)
    assert [member.account for member in owed(harness, 0, MaskUpdate)[0].cohort] == [*map(harness.account, ALL)]
    harness.block(*(reveal(harness, actor) for actor in ALL[:3]))
    assert (harness.duties(0), harness.round.is_in_grace) == ((), False)
    harness.block(reveal(harness, 3))
    assert owed(harness, 0, ReleaseUpdate)[0].update == blob("vector", 0, harness.slot)


def test_bad_keys_and_plain_commits_are_refused():
    harness = masked()
    harness.block(commit(harness, 0, blob("key")))
    assert harness.refusal(commit(harness, 1, blob("key"))) == (Rejection, Reason.DUPLICATE)
    assert harness.refusal(commit(harness, 1, b"\1" + bytes(31))) == (Rejection, Reason.MALFORMED)
    assert harness.refusal(harness.commit(1)) == (Rejection, Reason.UNSUPPORTED)
    plain = ordered()
    assert plain.refusal(commit(plain, 0)) == (Rejection, Reason.UNSUPPORTED)


def test_a_drop_out_before_the_release_counts_as_void_only_if_the_cohort_cannot_shrink():
    harness = masked()
    play(harness, commit, ALL)
    play(harness, reveal, ALL[:3])
    assert (harness.task.attempt, harness.slot.attempt, len(harness.round.clients)) == (0, 1, 3)
    play(harness, commit, ALL[:3])
    play(harness, reveal, ALL[:2])
    assert (harness.task.attempt, harness.slot.attempt, len(harness.round.clients)) == (1, 2, 4)
    settle(harness)
    assert (harness.slot.number, harness.slot.attempt) == (2, 0)


def test_a_released_round_is_never_masked_again():
    harness = masked()
    settle(harness)
    release(harness)
    for _ in range(MAX_ATTEMPTS):
        assert (harness.slot.number, harness.phase) == (2, Phase.AVAILABLE)
        vote(harness, ALL[:3])
    lost = harness.settled(2)
    assert (lost.aggregation, [client.gross > 0 for client in lost.clients]) == (None, [True, True, True, False])
    assert first_mismatch(due_round(harness.task.specification, harness.task.terms, lost), stated_round(lost)) is None
    assert (harness.slot.number, len(harness.round.clients), harness.round.state) == (3, 3, blob("state", 1))
    harness.block(harness.register(3))
    assert harness.participant(3).base == blob("model", 1)


def test_without_noise_the_first_release_pins_cohort_and_data():
    harness = masked(epsilon_milli=0)
    settle(harness, actors=ALL[:3])
    assert harness.refusal(harness.register(3)) == (Rejection, Reason.BARRED)
    harness.block(harness.leave(2))
    other_data = TaskRegister(harness.task_id, 2, (1, 1), blob("other"))
    assert harness.refusal(harness.sign(2, other_data, nonce=harness.nonce(2))) == (Rejection, Reason.BARRED)
    harness.block(harness.register(2))


@pytest.mark.parametrize(("epsilon_milli", "phase"), [(0, Phase.COMMIT), (2_000, Phase.REVEAL)])
def test_only_a_task_with_noise_continues_with_a_smaller_cohort(epsilon_milli, phase):
    harness = masked(epsilon_milli=epsilon_milli)
    settle(harness)
    play(harness, commit, ALL[:3])
    assert harness.phase is phase


def test_two_spoilt_rounds_in_a_row_cancel_the_task():
    harness = masked()
    for outcome in (SumOutcome.SPOILT, SumOutcome.CONTINUES, SumOutcome.SPOILT):
        settle(harness, outcome)
    assert harness.round.state == blob("state", 2)
    settle(harness, SumOutcome.SPOILT)
    assert harness.task.status is TaskStatus.CANCELLED


def test_an_analysis_ends_early_and_refunds_the_rest():
    harness = masked(Method.LOGISTIC, 0)
    settle(harness, SumOutcome.FINISHED)
    assert (harness.task.status, harness.task.round, harness.task.escrow) == (TaskStatus.DONE, 1, 0)


def test_aggregations_of_the_wrong_form_are_refused():
    harness = masked()
    release(harness)
    vote(harness)
    one, two = blob(1), blob(2)
    assert harness.refusal(harness.aggregate())[1] is Reason.UNSUPPORTED
    assert harness.refusal(aggregate(harness, SumOutcome.FINISHED))[1] is Reason.UNSUPPORTED
    assert harness.refusal(aggregate(harness, outputs=(one, two)))[1] is Reason.WRONG_OUTPUTS
    assert harness.refusal(aggregate(harness, SumOutcome.SPOILT, (one, one)))[1] is Reason.WRONG_OUTPUTS


@pytest.mark.parametrize(
    ("chosen", "changes", "field"),
    [
        (terms(), {"clusters": 2}, "specification.clusters"),
        (terms(), {"combination": AggregationFunctionId.MEDIAN}, "specification.combination"),
        (terms(), {"clients_max": 65}, "specification.clients_max"),
        (terms(colluders=2), {}, "specification.clients_min"),
        (terms(Method.COX), {}, "terms.epsilon_milli"),
        (terms(Method.GAM, 0), {}, "terms.epsilon_milli"),
        (terms(Method.COX, 0, is_masked=False), {}, "terms.sums.is_masked"),
        (terms(is_masked=False, shares_noise=True), {}, "terms.sums.shares_noise"),
    ],
)
def test_contradictory_terms_are_named(chosen, changes, field):
    assert [fault.field for fault in terms_faults(replace(ORDER, **SHAPE | changes), chosen)] == [field]


def test_terms_fit_into_a_proposal_and_a_genesis_file():
    harness, chosen = network(), terms(Method.COX, 0, columns=tuple(range(1_000, 1_256)))
    publish(harness, chosen, **SHAPE)
    assert chosen.sums.to_bytes() in encode((harness.blocks[-1].to_value(),))
    assert harness.task.terms == chosen == parse_record(type(chosen), format_record(chosen), "terms")


def test_edition_3_has_no_sums():
    with pytest.raises(Rejection, match="sums needs a later edition"):
        publish(network(edition=3), terms(), **SHAPE)


def test_gam_needs_edition_11_but_no_masks():
    chosen, harness = terms(Method.GAM, is_masked=False), network(edition=11)
    with pytest.raises(Rejection, match=r"sums\.method needs a later edition"):
        publish(network(edition=10), chosen, **SHAPE)
    publish(harness, chosen, **SHAPE)
    assert harness.task.terms.sums == chosen.sums


def abstention(harness, actor, task=None):
    return harness.sign(actor, TaskAbstain(task or harness.task_id), nonce=harness.nonce(actor))


def test_an_account_abstains_once_from_an_open_exact_analysis():
    harness = network()
    publish(harness, terms(Method.DESCRIBE, 0), **SHAPE)
    harness.block(abstention(harness, 1))
    assert [one.account for _, one in ABSTENTIONS.scan(harness.tree, harness.task_id)] == [harness.account(1)]
    assert harness.rejection(abstention(harness, 1)).reason is Reason.DUPLICATE
    assert harness.rejection(abstention(harness, 1, blob("other"))).reason is Reason.UNKNOWN_TASK
    harness.block(harness.sign(REQUESTER, TaskCancel(harness.task_id), nonce=harness.nonce(REQUESTER)))
    assert harness.rejection(abstention(harness, 2)).reason is Reason.NOT_OPEN


@pytest.mark.parametrize(("edition", "method"), [(4, Method.DESCRIBE), (5, Method.NEWTON)])
def test_abstention_needs_edition_5_and_an_analysis(edition, method):
    harness = network(edition=edition)
    publish(harness, terms(method, 0), **SHAPE)
    assert harness.rejection(abstention(harness, 1)).reason is Reason.UNSUPPORTED
