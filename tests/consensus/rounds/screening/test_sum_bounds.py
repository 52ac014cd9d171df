"""The bound on private sums: its limits against the privacy accounting, and its effect on pay and on a task."""

from dataclasses import replace
from itertools import product
from math import sqrt

import pytest

from bflnode.consensus.chain.edition import rules_of
from bflnode.consensus.chain.screen_records import MAX_NORM, SumMeasurement
from bflnode.consensus.chain.sum_terms import Method
from bflnode.consensus.chain.task import Exclusion, TaskStatus
from bflnode.consensus.chain.terms import Pay, Screen, screen_of, terms_in_force, unsupported_term
from bflnode.consensus.chain.transaction import Commit, ScreenedAggregate, ScreenedSum, SumOutcome
from bflnode.consensus.codec.rejection import Reason, Rejection
from bflnode.consensus.economy.payout_check import due_round, first_mismatch, stated_round
from bflnode.consensus.rounds.screening.sum_bounds import max_persons, vector_verdict
from bflnode.fl.dp.accounting import task_cost
from bflnode.node.privacy.gate import MIN_ROUND_SHARE
from bflnode.node.privacy.guarantee import METRIC_SHARE
from bflnode.node.queries.task_remarks import left_out_cautions
from bflnode.node.runtime.health.screening_health import requester_findings, screening_findings
from tests.consensus.deciding import replace_key
from tests.consensus.economy.contract_harness import ORDER, VALUED_TERMS, accept, network, ordered, publish
from tests.consensus.harness import blob
from tests.consensus.rounds import test_sums as sums

POSSIBLE = SumMeasurement(norm=50_000, noise=6_000, deficit=0, dimensions=100, noise_factor=10_000)
HUGE = replace(POSSIBLE, norm=5_000_000)
PLAIN = sums.terms(is_masked=False)


def started(terms=PLAIN, clients=sums.ALL, **changes):
    return ordered(terms, clients, **sums.SHAPE | changes)


def commit(harness, actor):
    commitment = harness.commit(actor, blob("vector", actor, harness.slot)).body.commitment
    return harness.sign(actor, Commit(harness.slot, commitment))


def deliver(harness):
    actors = [harness.actor(client.account) for client in harness.round.clients]
    sums.play(harness, sums.commit if harness.task.terms.sums.is_masked else commit, actors)
    sums.play(harness, sums.reveal, actors)
    sums.vote(harness)


def claim(harness, measurements, outcome=SumOutcome.CONTINUES):
    plain = sums.aggregate(harness, outcome).body
    body = ScreenedSum(plain.slot, b"", plain.outputs, None, outcome, tuple(measurements))
    return harness.sign(harness.actor(harness.round.aggregator), body)


def play(harness, measurements, outcome=SumOutcome.CONTINUES):
    number = harness.slot.number
    deliver(harness)
    harness.block(claim(harness, measurements, outcome))
    harness.block(*(harness.attest(actor) for actor in sums.ALL))
    settled, task = harness.settled(number), harness.task
    assert first_mismatch(due_round(task.specification, task.terms, settled), stated_round(settled)) is None
    return settled


def test_the_limits_of_a_hand_worked_case():
    """480 persons at epsilon 2 allow 540. The task's variance is at most 26 / 4, and the round has a tenth."""
    verdict = vector_verdict(POSSIBLE, [480], 2_000)

    assert verdict.maximum == 543_324 + 36_000, "sqrt(540² + 100 x 6²) + 6 x 6"
    assert verdict.max_noise == 134_908, "sqrt(280 x 6.5 x 10)"
    assert verdict.max_deficit == 36_000


@pytest.mark.parametrize(("field", "limit"), [("norm", 579_324), ("noise", 134_908), ("deficit", 36_000)])
def test_each_limit_is_accepted_and_one_more_is_not(field, limit):
    at_limit, above = (vector_verdict(replace(POSSIBLE, **{field: limit + more}), [480], 2_000) for more in (0, 1))

    assert (at_limit.is_accepted, at_limit.is_clipped, above.is_oversized) == (True, False, True)


def test_a_false_noise_level_widens_the_bound_no_further_than_the_largest_true_one():
    allowed, false = (vector_verdict(replace(POSSIBLE, noise=noise), [480], 2_000) for noise in (134_908, MAX_NORM))

    assert (false.maximum, false.max_deficit) == (allowed.maximum, allowed.max_deficit)


def test_a_saturated_measurement_is_rejected_whatever_the_count_and_epsilon():
    largest = SumMeasurement(MAX_NORM, MAX_NORM - 1, 0, MAX_NORM, MAX_NORM)
    verdict = vector_verdict(largest, [2**40] * 64, 1)

    assert verdict.is_oversized
    assert type(verdict).from_bytes(verdict.to_bytes(), max_bytes=200) == verdict


def test_the_limits_cover_the_largest_noise_that_the_gate_adds():
    """A round may have `MIN_ROUND_SHARE` of half its reservation, less the metric's share."""
    counts = (10, 500, 2**15 - 1, 2**15, 35_200, 10**6 + 48_575, 10**8, 2**33 - 1)
    for epsilon_milli, count in product((10, 100, 500, 1_000, 2_000, 8_000, 16_000, 100_000), counts):
        cost = task_cost(epsilon_milli / 1000, count, is_fixed=True)
        largest = sqrt(10 / (cost.models / 2 * MIN_ROUND_SHARE * (1 - METRIC_SHARE)))
        allowed = vector_verdict(POSSIBLE, [count], epsilon_milli).max_noise / 1000

        assert largest <= allowed < 3 * largest, (epsilon_milli, count)
        assert max_persons(count, epsilon_milli) >= count + 6 / sqrt(cost.count) - 1e-9


@pytest.mark.parametrize(
    ("terms", "edition", "expected"),
    [
        (PLAIN, 12, Screen.ON),
        (sums.terms(Method.GAM), 12, Screen.ON),
        (sums.terms(Method.CLASS_MEANS), 12, Screen.ON),
        (PLAIN, 11, Screen.OFF),
        (replace(PLAIN, screen=Screen.AUTO), 11, Screen.OFF),
        (replace(PLAIN, screen=Screen.OFF), 12, Screen.OFF),
        (sums.terms(epsilon_milli=0), 12, Screen.OFF),
        (sums.terms(Method.MEAN), 12, Screen.OFF),
        (sums.terms(Method.DESCRIBE, version=3), 12, Screen.OFF),
        (replace(sums.terms(Method.TREES, epsilon_milli=0), bounds_updates=True), 12, Screen.OFF),
    ],
)
def test_edition_12_bounds_the_private_sums_of_models_unless_screening_is_off(terms, edition, expected):
    assert screen_of(ORDER, terms_in_force(terms, rules_of(edition))) is expected


def test_edition_11_knows_neither_the_term_nor_the_transaction():
    harness = started(edition=11)
    deliver(harness)

    assert unsupported_term(replace(PLAIN, bounds_updates=True), rules_of(11)) == "bounds_updates"
    assert harness.round.screen is None
    assert harness.refusal(claim(harness, [POSSIBLE] * 4)) == (Rejection, Reason.UNSUPPORTED)


VALUED = replace(VALUED_TERMS, election=PLAIN.election, schema=PLAIN.schema, epsilon_milli=2_000, sums=PLAIN.sums)


@pytest.mark.parametrize("terms", [PLAIN, VALUED], ids=[Pay.BFLN.name, Pay.SHAPLEY.name])
def test_impossible_sums_earn_nothing_and_three_expel_their_site(terms):
    harness = started(terms)
    for number in (1, 2, 3):
        settled = play(harness, [HUGE, POSSIBLE, POSSIBLE, POSSIBLE])

        assert (settled.included, settled.clients[0].exclusion) == ((1, 2, 3), Exclusion.OVERSIZED)
        assert [client.gross > 0 for client in settled.clients] == [False, True, True, True]
        assert (harness.participant(0).reputation, harness.participant(0).base) == (-number, blob("model", number))
    assert (harness.participant(0).is_leaving, harness.task.clients, harness.task.recent_norms) == (True, 3, ())


def test_the_requester_is_warned_while_a_site_is_left_out_and_the_result_says_that_it_was_expelled():
    harness = started()

    def warnings(account):
        return [one.text for one in requester_findings(harness.tree, harness.task, account)]

    for _ in range(3):
        assert "expelled" not in "".join(left_out_cautions(harness.tree, harness.task, {}))
        play(harness, [HUGE, POSSIBLE, POSSIBLE, POSSIBLE])
        assert ["was rejected as oversized" in text for text in warnings(harness.task.requester)] == [True]
    assert warnings(harness.participant(1).account) == []
    assert "rounds 1 to 3, after which the task expelled" in left_out_cautions(harness.tree, harness.task, {})[0]
    play(harness, [POSSIBLE] * 3)
    assert warnings(harness.task.requester) == []


def test_a_requester_that_is_no_site_is_warned_of_an_impossible_masked_total():
    harness = started(sums.terms())
    play(harness, [HUGE], SumOutcome.SPOILT)
    site, outsider = harness.task.requester, bytes(len(harness.task.requester))

    (warning,) = requester_findings(harness.tree, replace(harness.task, requester=outsider), outsider)

    assert "was impossible" in warning.text
    assert list(screening_findings(harness.tree, harness.task, site, since_ms=0)) == [warning]
    assert list(requester_findings(harness.tree, harness.task, site)) == [], "not twice"


def test_a_repaired_site_is_paid_again():
    harness = started()
    play(harness, [HUGE, POSSIBLE, POSSIBLE, POSSIBLE])

    assert len({client.gross for client in play(harness, [POSSIBLE] * 4).clients}) == 1


@pytest.mark.parametrize("sites", [2, 3])
def test_the_bound_holds_with_few_sites_and_expels_none_that_the_task_needs(sites):
    harness = started(clients=sums.ALL[:sites], clients_min=sites, clients_start=sites)
    for _ in range(5):
        assert play(harness, [HUGE, *[POSSIBLE] * (sites - 1)]).included == sums.ALL[1:sites]
    assert harness.task.status is TaskStatus.DONE


def test_a_dominant_site_is_bounded_by_its_own_count_and_not_by_the_median():
    harness = network()
    harness.registers = False
    publish(harness, PLAIN, **sums.SHAPE)
    accept(harness)
    harness.block(*(harness.register(actor, samples=count) for actor, count in enumerate((9_000, 20, 20, 20))))

    assert play(harness, [HUGE, HUGE, POSSIBLE, POSSIBLE]).included == (0, 2, 3)


@pytest.mark.parametrize("terms", [PLAIN, VALUED], ids=[Pay.BFLN.name, Pay.SHAPLEY.name])
def test_a_round_without_a_possible_vector_is_spoilt_and_pays_nobody(terms):
    harness = started(terms)
    play(harness, [POSSIBLE] * 4)
    escrow = harness.task.escrow
    settled = play(harness, [HUGE] * 4, SumOutcome.SPOILT)

    assert (settled.included, settled.reward, harness.task.escrow) == ((), 0, escrow)
    assert {(train.base, train.state) for train in harness.duties(0)} == {(blob("model", 1), blob("state", 1))}
    play(harness, [HUGE] * 4, SumOutcome.SPOILT)
    assert harness.task.is_cancelled


def test_two_impossible_totals_end_a_masked_task_and_name_nobody():
    harness = started(sums.terms())
    assert play(harness, [replace(POSSIBLE, norm=600_000)]).aggregation.total.is_accepted, "four sites of 100 persons"
    for _ in range(2):
        settled = play(harness, [HUGE], SumOutcome.SPOILT)

        assert (settled.aggregation.total.is_oversized, settled.aggregation.screened) == (True, ())
        assert {client.exclusion for client in settled.clients} == {Exclusion.NONE}
    assert harness.task.status is TaskStatus.CANCELLED


@pytest.mark.parametrize(("terms", "count"), [(PLAIN, 4), (sums.terms(), 1)], ids=["plain", "masked"])
def test_measurements_must_fit_the_round_and_its_outcome(terms, count):
    harness = started(terms)
    deliver(harness)
    of_models = ScreenedAggregate(harness.slot, b"", (blob("model"),) * 2, None, (1,) * 4, (1,) * 4)

    assert harness.refusal(claim(harness, [POSSIBLE] * (5 - count))) == (Rejection, Reason.WRONG_SIZE)
    assert harness.refusal(claim(harness, [HUGE] * count)) == (Rejection, Reason.WRONG_OUTPUTS)
    aggregator = harness.actor(harness.round.aggregator)
    assert harness.refusal(harness.sign(aggregator, of_models)) == (Rejection, Reason.UNSUPPORTED)


def test_a_task_without_screening_takes_no_measurements():
    harness = started(replace(PLAIN, screen=Screen.OFF))
    deliver(harness)

    assert harness.refusal(claim(harness, [POSSIBLE] * 4)) == (Rejection, Reason.UNSUPPORTED)


def test_a_replaced_key_keeps_its_count():
    harness = network()
    harness.registers = False
    publish(harness, PLAIN, **sums.SHAPE)
    accept(harness)
    harness.block(*(harness.register(actor, samples=count) for actor, count in enumerate((20, 20, 20, 9_000))))
    heir = replace_key(harness, 3)

    counts = zip(harness.round.clients, harness.round.screen.sites, strict=True)
    assert [site.samples for client, site in counts if client.account == harness.account(heir)] == [9_000]
