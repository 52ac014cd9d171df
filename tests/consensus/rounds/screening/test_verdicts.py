"""Screening: the verdicts that follow from measurements, and their effect on pay, reputation and the views."""

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from bflnode.consensus.chain.edition import rules_of
from bflnode.consensus.chain.screen_records import MAX_NORM, ScreenContext, ScreenedUpdate, SiteContext
from bflnode.consensus.chain.specification import AggregationFunctionId
from bflnode.consensus.chain.task import Exclusion, Phase, TaskStatus
from bflnode.consensus.chain.terms import NO_BLOB, Screen, screen_of, terms_in_force, unsupported_term
from bflnode.consensus.chain.transaction import Fault, ScreenedAggregate, Upgrade
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.codec.rejection import Reason, Rejection
from bflnode.consensus.economy.payout_check import due_round, first_mismatch, stated_round
from bflnode.consensus.economy.reputation import present_entry
from bflnode.consensus.rounds.screening.verdicts import MEDIAN_CLIP_MULTIPLE, context_for, screen_updates
from bflnode.consensus.state.tables import SETTLED, settled_key
from bflnode.consensus.state.task_tables import SHAPLEY_VALUES
from bflnode.node.chain.participation import task_notes
from bflnode.node.queries.rounds import clusters_json, round_json
from bflnode.node.queries.task_remarks import left_out_cautions
from bflnode.node.runtime.health.duty_health import task_findings
from bflnode.node.runtime.health.screening_health import ScreeningLog
from bflnode.storage.chain_store import ChainStore
from tests.consensus.deciding import replace_key
from tests.consensus.economy.contract_harness import (
    ORDER,
    TERMS,
    VALUED_TERMS,
    accept,
    network,
    ordered,
    publish,
    value_answers,
)
from tests.consensus.governance.test_upgrade import LAST_HEIGHT, approvals
from tests.consensus.harness import opened
from tests.consensus.old_tasks import archive_all, push_out
from tests.consensus.rounds.test_convergence import explained, reveal
from tests.node.stored_homes import store_chain

FOUR, FAULTY, OPPOSED = (0, 1, 2, 3), (10_000, 100, 100, 100), (-5000, 5000, 5000, 5000)


def judged(norms, agreements=None, *, samples=None, trivial=(), **context):
    counts = enumerate(samples or [10] * len(norms))
    sites = tuple(SiteContext(at, count, NO_BLOB, has_trivial_labels=at in trivial) for at, count in counts)
    return screen_updates(ScreenContext(sites, **context), norms, agreements or [0] * len(norms))


def letters(updates):
    """Rejected, omitted, disagreeing, clipped or untouched."""
    flags = ((one.is_oversized, one.is_omitted, one.disagrees, one.is_clipped, True) for one in updates)
    return "".join("RODC."[own.index(True)] for own in flags)


VERDICTS = {
    "thresholds": ([100] * 5 + [200, 201, 1000, 1001], {}, "......CCR"),
    "half are near zero": ([1, 1, 100, 100], {}, "...."),
    "most are suddenly near zero": ([1, 1, 100], {"recent_norm": 100}, "..."),
    "most are unchanged": ([0, 0, 100], {}, "..."),
    "all are unchanged": ([0, 0, 0], {}, "..."),
    "most hold one class": ([1, 1, 100], {"trivial": (0, 1)}, "..."),
    "one class still outvotes a fault": ([1, 100, 10_000], {"trivial": (0,)}, "..R"),
    "latecomers to a converged task": ([1, 1, 1, 300, 301], {"recent_norm": 1, "peak_norm": 100}, "...CR"),
    "a large site": ([100, 100, 800], {"samples": [10, 10, 40]}, "..."),
    "a huge site": ([100, 100, 10_000], {"samples": [10, 10, 1000]}, "..C"),
    "false counts": ([100, 100, 100, 801, 100_001], {"samples": [10] * 3 + [2**40] * 2}, "...CR"),
    "a small site with noise": ([100, 100, 2000], {"samples": [200, 200, 10], "is_noisy": True}, "..C"),
    "a saturated norm": ([MAX_NORM // 2] * 2 + [MAX_NORM], {}, "..R"),
    "disagreement warns": ([9] * 5, {"agreements": [999, 1000, 6000, 6000, 6000]}, "D...."),
    "strict omits": ([9] * 4, {"agreements": OPPOSED, "is_strict": True}, "O..."),
    "three are too few": ([9] * 3, {"agreements": OPPOSED[:3], "is_strict": True}, "..."),
    "noise hides directions": ([9] * 4, {"agreements": OPPOSED, "is_noisy": True}, "...."),
    "no common direction": ([9] * 4, {"agreements": [0, 1000, 1000, 1000]}, "...."),
    "strict keeps a majority": ([9] * 4 + [999] * 2, {"agreements": [*OPPOSED, 0, 0], "is_strict": True}, "D...RR"),
}


@pytest.mark.parametrize("case", VERDICTS)
def test_verdicts(case):
    norms, context, expected = VERDICTS[case]
    assert letters(judged(norms, **context)) == expected


NORMS = st.sampled_from([0, 1, MAX_NORM]) | st.integers(0, MAX_NORM)


@given(st.lists(st.tuples(NORMS, st.integers(-10_000, 10_000), st.integers(1, 2**40)), min_size=3), NORMS, st.data())
def test_any_measurements_leave_an_update_and_can_be_stored(sites, recent, data):
    norms, agreements, samples = zip(*sites, strict=True)
    trivial = data.draw(st.sets(st.integers(0, len(sites))))
    updates = judged(norms, agreements, samples=samples, trivial=trivial, recent_norm=recent, is_strict=True)
    assert any(update.is_accepted for update in updates)
    assert all(ScreenedUpdate.from_bytes(update.to_bytes(), max_bytes=100) == update for update in updates)


@pytest.mark.parametrize(
    ("edition", "changes", "asked", "expected"),
    [
        (6, {}, Screen.UNSET, Screen.ON),
        (5, {}, Screen.UNSET, Screen.OFF),
        (6, {}, Screen.OFF, Screen.OFF),
        (6, {"combination": AggregationFunctionId.MEDIAN}, Screen.UNSET, Screen.OFF),
        (6, {"architecture": "recipe/a"}, Screen.UNSET, Screen.OFF),
        (6, {"architecture": "recipe/a"}, Screen.ON, Screen.ON),
    ],
)
def test_default(edition, changes, asked, expected):
    terms = terms_in_force(replace(TERMS, screen=asked), rules_of(edition))
    assert screen_of(replace(ORDER, **changes), terms) is expected


def claim(harness, norms, agreements=None):
    harness.play_to(Phase.AGGREGATE)
    current, agreements = harness.round, agreements or (0,) * len(norms)
    verdicts = screen_updates(context_for(current, current.included), norms, agreements)
    plain = harness.aggregate(labels=harness.planted(sum(one.is_accepted for one in verdicts))).body
    body = ScreenedAggregate(plain.slot, plain.triangle, plain.outputs, None, norms, agreements)
    return harness.sign(harness.actor(current.aggregator), body)


def play(harness, norms, agreements=None):
    harness.block(claim(harness, norms, agreements))
    settled, task = harness.play_round(), harness.task
    assert first_mismatch(due_round(task.specification, task.terms, settled), stated_round(settled)) is None
    return settled


def findings(harness, actor):
    found = task_findings(harness.genesis, harness.tree, harness.account(actor), started_ms=0, time_ms=harness.now_ms)
    return [(one.finding.cause, one.is_problem) for one in found]


@pytest.mark.parametrize("terms", [TERMS, VALUED_TERMS])
def test_oversized_updates_earn_nothing_and_three_expel_their_site(terms, caplog):
    harness, log = ordered(terms, FOUR, rounds=4), ScreeningLog()
    log.follow(harness.tree, harness.account(0))
    for health in ([("screened", False)], [("screened", False), ("left-out", True)], None):
        settled = play(harness, FAULTY)
        assert (settled.included, settled.clients[0].exclusion) == ((1, 2, 3), Exclusion.OVERSIZED)
        assert [client.gross > 0 for client in settled.clients] == [False, True, True, True]
        assert harness.participant(0).base == settled.aggregation.outputs[-1]
        assert health in (None, findings(harness, 0))
    assert findings(harness, 1) == []
    assert "costs a round point" in " ".join(explained(harness, settled, 0)["explanation"])
    assert harness.refusal(harness.register(0, task=harness.task_id)) == (Rejection, Reason.BARRED)
    waiting, expelled = task_notes(harness.tree, harness.account(0))
    assert ("0 of 20 have registered" in waiting, "has expelled this node" in expelled) == (True, True)
    assert task_notes(harness.tree, harness.account(1)) == [waiting]
    log.follow(harness.tree, harness.account(0))
    play(harness, FAULTY[1:])
    log.follow(harness.tree, harness.account(0))
    assert caplog.text.count("has expelled this node") == 1
    while harness.task.status is TaskStatus.VALUING:
        harness.offer(*value_answers(harness))
    assert SHAPLEY_VALUES.get(harness.tree, harness.task_id + harness.account(0)) is None
    entries = [present_entry(harness.tree, harness.task.requester, harness.account(actor)) for actor in (0, 1)]
    assert [(entry.good, entry.bad) for entry in entries] == [(0, 1), (1, 0)]
    assert findings(harness, 0) == [("left-out", False)]
    assert not list(task_findings(harness.genesis, harness.tree, harness.account(0), started_ms=0, time_ms=2**60))


def test_verdicts_survive_archiving(tmp_path):
    harness = ordered(TERMS, FOUR, rounds=1)
    settled = play(harness, FAULTY)
    push_out(harness)
    archive_all(harness)
    assert SETTLED.get(harness.tree, settled_key(settled.slot.task, 1)) is None
    store_chain(harness, tmp_path / "chain")
    with ChainStore.open(tmp_path / "chain") as store:
        assert SETTLED.get(store.history(harness.tree), settled_key(settled.slot.task, 1)) == settled


def test_a_rejected_site_stays_if_the_task_would_stop_without_it():
    harness = ordered(rounds=5)
    assert [play(harness, FAULTY[:3]).included for _ in range(5)] == [(1, 2)] * 5
    assert (harness.task.status, harness.participant(0).reputation) == (TaskStatus.DONE, -5)


def test_rejection_costs_no_reputation_unless_two_thirds_are_accepted():
    harness = network(actors=5)
    harness.registers = False
    publish(harness)
    accept(harness)
    harness.block(*(harness.register(actor, task=harness.task_id) for actor in range(5)))
    assert play(harness, (10_000, *FAULTY)).included == (2, 3, 4)
    assert [harness.participant(actor).reputation for actor in range(5)] == [0, 0, 1, 1, 1]


@pytest.mark.parametrize(("screen", "is_paid"), [(Screen.ON, True), (Screen.STRICT, False)])
def test_disagreement_is_named_is_remembered_and_costs_no_reputation(screen, is_paid):
    harness = ordered(replace(TERMS, screen=screen), FOUR, rounds=4)
    play(harness, (9,) * 4, OPPOSED)
    harness.play_to(Phase.AGGREGATE)
    harness.block(harness.leave(0))
    harness.block(harness.register(0, task=harness.task_id))
    assert harness.participant(0).agreement_sum == -5000
    settled = play(harness, (9,) * 4, (5000,) * 4)
    assert (settled.clients[0].gross > 0, harness.participant(0).reputation) == (is_paid, 2 * is_paid)
    (remark,) = round_json(settled, harness.task)["remarks"]
    assert f"{harness.account(0).hex()[:12]} disagrees" in remark
    assert findings(harness, 0) == [("screened", False)]
    assert letters(play(harness, (9,) * 4, (5000,) * 4).aggregation.screened) == "...."


@pytest.mark.parametrize(("edition", "expected"), [(11, ["..."] * 3 + ["..C"]), (12, ["..C"] * 4)])
def test_recent_medians_fade_after_three_rounds_and_the_peak_stays(edition, expected):
    harness = ordered(rounds=5, edition=edition)
    play(harness, (100, 100, 100))
    assert [letters(play(harness, (1, 1, 100)).aggregation.screened) for _ in range(4)] == expected


def test_edition_12_clips_near_the_rounds_median_times_the_size_ratio_and_rejects_as_before():
    norms, context = (1000, 1000, 1000, 3000, 3000, 9000, 60_000), {"recent_norm": 5000}
    samples = (10, 10, 10, 10, 20, 1000, 10)
    before, after = (judged(norms, samples=samples, clips_near_median=flag, **context) for flag in (False, True))

    assert [one.limit for one in after] == [MEDIAN_CLIP_MULTIPLE * 3000 * ratio for ratio in (1, 1, 1, 1, 2, 4, 1)]
    assert [one.maximum for one in after] == [one.maximum for one in before]


def test_private_gradient_training_keeps_its_clip():
    private = replace(TERMS, epsilon_milli=2_000)

    assert [ordered(terms).round.screen.clips_near_median for terms in (TERMS, private)] == [True, False]


@pytest.mark.parametrize("epsilon_milli", [0, 2_000], ids=["no noise", "DP-SGD"])
@pytest.mark.parametrize("edition", [11, 12])
def test_a_model_has_a_caution_on_a_left_out_site_from_edition_12(edition, epsilon_milli):
    harness = ordered(replace(TERMS, epsilon_milli=epsilon_milli), edition=edition)
    assert letters(play(harness, (10_000, 100, 100)).aggregation.screened) == "R.."

    cautions = left_out_cautions(harness.tree, harness.task, {"north": account_text(harness.account(0))})

    assert ["Training left out" in text and "north" in text for text in cautions] == [True] * (edition == 12)
    assert harness.task.terms.bounds_updates == (edition == 12 and not epsilon_milli)


@pytest.mark.parametrize(("epsilon_milli", "count"), [(0, 0), (2_000, 1)])
def test_an_upgrade_adds_that_caution_to_an_earlier_task_only_under_dp_sgd(epsilon_milli, count):
    harness = ordered(replace(TERMS, epsilon_milli=epsilon_milli), edition=11)
    play(harness, (10_000, 100, 100))
    harness.block(harness.sign(0, Upgrade(12, LAST_HEIGHT, approvals(harness, FOUR, 12, LAST_HEIGHT))))

    assert len(left_out_cautions(harness.tree, harness.task, {})) == count


@pytest.mark.parametrize(("clusters", "skips", "expected"), [(1, True, "..."), (1, False, "..C"), (2, True, "..C")])
def test_joint_rounds_keep_the_wide_clip_for_an_honest_minority(clusters, skips, expected):
    harness = ordered(replace(TERMS, skips_label_check=skips), clusters=clusters)

    assert letters(play(harness, (100, 100, 150)).aggregation.screened) == expected


def test_momentum_is_measured_from_the_previous_base_unless_the_base_is_returned():
    harness = ordered(momentum_permille=900)
    play(harness, (9, 9, 9))
    reveal(harness, {0: harness.participant(0).base}, range(3))
    previous = [site.previous_base for site in context_for(harness.round, range(3)).sites]
    assert previous == [NO_BLOB, ORDER.initial_model, ORDER.initial_model]


def test_a_refused_claim_can_be_viewed_and_leaves_no_trace():
    harness = ordered(clients=FOUR)
    harness.block(claim(harness, FAULTY))
    assert round_json(harness.round, harness.task)["included"] == 3
    assert len(clusters_json(harness.round, harness.round.aggregation)["similarities"]) == 3
    harness.offer(*(harness.attest(actor, Fault.OUTPUT_MISMATCH) for actor in FOUR))
    assert play(harness, (9,) * 4).included == FOUR
    assert (harness.participant(0).reputation, harness.task.recent_norms) == (1, (9,))


def test_measurements_must_fit_the_round_and_the_edition():
    harness = ordered(clients=FOUR)
    body = claim(harness, FAULTY).body
    short = harness.sign(harness.actor(harness.round.aggregator), replace(body, norms=FAULTY[1:]))
    assert harness.refusal(short) == (Rejection, Reason.WRONG_SIZE)
    off, old = ordered(replace(TERMS, screen=Screen.OFF), FOUR), opened(edition=5)
    off.play_to(Phase.AGGREGATE)
    for other in (off, old):
        sent = other.sign(other.actor(other.round.aggregator), replace(body, slot=other.slot))
        assert other.refusal(sent) == (Rejection, Reason.UNSUPPORTED)
    assert unsupported_term(replace(TERMS, screen=Screen.ON), rules_of(5)) == "screen"


def test_contexts_follow_their_clients_when_an_heir_joins_the_round():
    harness = ordered(TERMS, FOUR, rounds=3, momentum_permille=700)
    play(harness, (100,) * 4, (1000, 2000, 3000, 4000))
    sites = dict(zip(FOUR, harness.round.screen.sites, strict=True))
    assert sites[0].previous_base != NO_BLOB

    heir = replace_key(harness, 0)

    sites[heir] = replace(sites[0], previous_base=NO_BLOB)
    actors = [harness.actor(client.account) for client in harness.round.clients]
    assert actors[0] != heir
    assert harness.round.screen.sites == tuple(replace(sites[actor], position=at) for at, actor in enumerate(actors))


def test_expulsions_in_one_round_stop_at_the_minimum_number_of_clients():
    harness, sites = network(actors=6), range(6)
    harness.registers = False
    publish(harness, rounds=4, clients_start=6, clients_min=5)
    accept(harness)
    harness.block(*(harness.register(site, task=harness.task_id) for site in sites))
    for _ in range(3):
        play(harness, (10_000,) * 2 + (100,) * 4)
    standings = [(one.reputation, one.is_leaving) for one in map(harness.participant, sites)]
    assert standings == [(-3, True), (-3, False), *[(3, False)] * 4]
    assert harness.task.clients == 5
