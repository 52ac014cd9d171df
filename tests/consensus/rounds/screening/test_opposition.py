"""Opposed updates and warnings on a ledger, with the measurements of small hand-made updates."""

import logging
from dataclasses import replace

import numpy as np
import pytest

from bflnode.consensus.chain.edition import rules_of
from bflnode.consensus.chain.screen_records import ScreenContext, SiteContext
from bflnode.consensus.chain.task import Exclusion, Phase
from bflnode.consensus.chain.terms import NO_BLOB, terms_in_force, unsupported_term
from bflnode.consensus.chain.transaction import screened_body
from bflnode.consensus.codec.rejection import Reason, Rejection
from bflnode.consensus.rounds.screening.verdicts import context_for, screen_updates
from bflnode.fl.aggregate.screening import measure_fully
from bflnode.node.runtime.health.screening_health import ScreeningLog
from tests.consensus.economy.contract_harness import TERMS, ordered
from tests.consensus.label_reports import encode_report

from .test_verdicts import FOUR, findings, letters

LEARNING = np.hstack([np.ones((4, 1)), np.eye(4)])
"""Each site has a common direction and its own."""

CONVERGED = np.array([[-1, 1, 0, 0, 0], [1, -1, 2, -1, -1], [1, -1, -1, 2, -1], [1, -1, -1, -1, 2]]) * [
    1,
    1,
    0.4,
    0.4,
    0.4,
]
"""Three sites agree with each other, and pull against the first."""

FLIPPED = LEARNING * [[-1], [1], [1], [1]]

LONG_FLIP = np.vstack([[-4, -2, 0, 0, 0], LEARNING[1:] * [2, 1, 1, 1, 1] / 1.5])
OVERSHOOT = LONG_FLIP * [[1], [-1], [-1], [-1]]
"""The other sites take back a step that was too long, and so agree with the flip."""

FADED_FLIP = np.vstack([[-0.3, -1, 0, 0, 0], -LEARNING[1:]])
"""This update would be ordinary, were it not for the earlier ones."""


def measured(updates):
    return measure_fully([{"w": np.float32(row)} for row in updates], [{"w": np.float32(0 * row)} for row in updates])


def claim(harness, updates, **changes):
    harness.play_to(Phase.AGGREGATE)
    current, found = harness.round, measured(updates)
    if len(exponents := changes.get("variance_exponents", ())) == len(updates):
        found = found._replace(variance_exponents=exponents)
    verdicts = screen_updates(context_for(current, current.included), *found)
    plain = harness.aggregate(labels=harness.planted(sum(one.is_accepted for one in verdicts))).body
    body = screened_body(plain, *found._replace(**changes))
    return harness.sign(harness.actor(current.aggregator), body)


def play(harness, updates, **changes):
    harness.block(claim(harness, updates, **changes))
    return harness.play_round()


HISTORIES = {
    "a flip from the start, corrected": ([FLIPPED] * 3 + [LEARNING], "OOO."),
    "a late flip, corrected": ([LEARNING] * 2 + [FLIPPED] * 2 + [LEARNING], "..OO."),
    "a flip while no sites agree": ([np.eye(4)] * 2 + [np.diag([-1, 1, 1, 1])] * 2, "..OO"),
    "a confirmed flip, corrected": ([FLIPPED, LONG_FLIP, OVERSHOOT, FADED_FLIP, LEARNING], "OOOO."),
    "a confirmed late flip": ([LEARNING] * 2 + [LONG_FLIP] * 2 + [OVERSHOOT, FADED_FLIP], "..OOOO"),
    "a confirmed episode ends with clear agreement": ([FLIPPED, LONG_FLIP, -LEARNING * [2, 1, 1, 1, 1]], "OO."),
    "one round confirms nothing": ([LONG_FLIP, FADED_FLIP], "O."),
    "a usual norm confirms nothing": ([FLIPPED, FLIPPED, FADED_FLIP], "OO."),
    "convergence": ([LEARNING] * 2 + [CONVERGED] * 4, "......"),
    "a skewed site overshoots": ([np.eye(4)] * 2 + [np.hstack([np.diag([-1, 1, 1, 1]), np.full((4, 1), 0.2)])], "..."),
    "all overshoot": ([np.eye(4)] * 2 + [-np.eye(4)], "..."),
}


@pytest.mark.parametrize("case", HISTORIES)
def test_only_flips_are_left_out_and_at_no_cost_in_reputation(case):
    history, expected = HISTORIES[case]
    harness = ordered(TERMS, FOUR, rounds=len(history))
    for updates, letter in zip(history, expected, strict=True):
        settled = play(harness, updates)
        assert letters(settled.aggregation.screened) == letter + "..."
        outcome = settled.clients[0].exclusion, settled.clients[0].gross > 0
        assert outcome == ((Exclusion.DISAGREES, False) if letter == "O" else (Exclusion.NONE, True))
    assert harness.participant(0).reputation == expected.count(".")


@pytest.mark.parametrize(
    ("updates", "is_trivial", "old", "new"),
    [
        (FLIPPED, False, "D...", "O..."),
        (FLIPPED, True, "D...", "...."),
        (np.array([[-1]] * 2 + [[1]] * 3), False, ".....", "....."),
    ],
    ids=["a flip", "one class", "a group"],
)
def test_first_round_verdicts_of_both_editions(updates, is_trivial, old, new):
    sites = tuple(SiteContext(at, 9, NO_BLOB, has_trivial_labels=is_trivial and not at) for at in range(len(updates)))
    for edition, expected in ((6, old), (7, new)):
        context = ScreenContext(sites, screens_mistakes=terms_in_force(TERMS, rules_of(edition)).screens_mistakes)
        assert letters(screen_updates(context, *measured(updates))) == expected


def test_resembling_a_single_class_site_does_not_excuse_a_flip():
    sites = tuple(SiteContext(at, 9, NO_BLOB, has_trivial_labels=at == 1) for at in range(4))
    updates = np.array([[-1, 1], [0, 1], [1, 0], [1, 0]])
    assert letters(screen_updates(ScreenContext(sites, screens_mistakes=True), *measured(updates))) == "O..."


@pytest.mark.parametrize(("accepted_rounds", "expected"), [(0, "OO"), (1, "DD")])
def test_weak_opposition_counts_only_for_a_first_update(accepted_rounds, expected):
    sites = tuple(SiteContext(at, 9, NO_BLOB, accepted_rounds=accepted_rounds) for at in range(10))
    updates = np.hstack([np.full((10, 1), 0.55), np.eye(10)])
    updates[:2] *= -1
    found = measured(updates)._replace(agreements=(-630, -977, *[4_200] * 8))  # two flips on Fashion-MNIST
    assert letters(screen_updates(ScreenContext(sites, screens_mistakes=True), *found)) == expected + "." * 8


def test_confused_classes_confirm_no_episode():
    found, others = measured(LONG_FLIP), [SiteContext(at, 9, NO_BLOB) for at in (1, 2, 3)]
    for is_confused in (False, True):
        report = encode_report(0.5, is_confused=is_confused)
        site = SiteContext(0, 9, NO_BLOB, label_report=report, sketch=found.sketches[0], is_opposed=True)
        verdict, *_ = screen_updates(ScreenContext((site, *others), screens_mistakes=True), *found)
        assert (verdict.is_opposed, verdict.is_confirmed) == (True, not is_confused)


def test_an_update_that_only_edition_12_clips_still_ends_a_confirmed_episode():
    found, others = measured(LEARNING), [SiteContext(at, 9, NO_BLOB) for at in (1, 2, 3)]
    site = SiteContext(0, 9, NO_BLOB, sketch=found.sketches[0], is_opposed=True, is_confirmed=True)
    context = ScreenContext((site, *others), screens_mistakes=True, clips_near_median=True)
    for norm, is_opposed in ((200, False), (201, True)):
        verdict, *_ = screen_updates(context, *found._replace(norms=(norm, 100, 100, 100)))
        assert (verdict.is_opposed, verdict.is_clipped) == (is_opposed, not is_opposed)


def test_registering_again_keeps_the_direction_of_the_same_data():
    harness = ordered(TERMS, FOUR, rounds=4)
    play(harness, LEARNING)
    play(harness, FLIPPED)
    before = harness.participant(0)
    harness.play_to(Phase.AGGREGATE)
    for samples, sketch in ((before.samples, before.sketch), (before.samples + 1, b"")):
        harness.block(harness.leave(0))
        harness.block(harness.register(0, task=harness.task_id, samples=samples))
        after = harness.participant(0)
        assert (after.sketch, after.is_opposed, after.accepted_rounds) == (sketch, bool(sketch), 1)


def test_further_measurements_must_fit_the_round():
    harness, private = ordered(TERMS, FOUR), ordered(replace(TERMS, epsilon_milli=1000), FOUR)
    for wrong in ({"sketches": (b"x",) * 4}, {"sketches": (bytes(64),)}, {"variance_exponents": (1,)}):
        assert harness.refusal(claim(harness, LEARNING, **wrong)) == (Rejection, Reason.WRONG_SIZE)
    assert private.refusal(claim(private, LEARNING)) == (Rejection, Reason.UNSUPPORTED)
    assert unsupported_term(replace(TERMS, screens_mistakes=True), rules_of(6)) == "screens_mistakes"


def test_each_cause_warns_once_per_episode(caplog, monkeypatch):
    monkeypatch.setattr("bflnode.node.runtime.health.screening_health.CLEAN_ROUNDS", 2)
    harness, log, counts = ordered(TERMS, FOUR, rounds=7), ScreeningLog(), []
    log.follow(harness.tree, harness.account(0))
    for number, updates in enumerate([FLIPPED, LEARNING, FLIPPED, LEARNING, LEARNING, FLIPPED, LEARNING], 1):
        settled = play(harness, updates, variance_exponents=(6 if number > 3 else 5, 0, 0, 0))
        log.follow(harness.tree, harness.account(0))
        counts.append(sum(record.levelno == logging.WARNING for record in caplog.records))
    assert counts == [1, 1, 1, 2, 2, 3, 3]
    assert "BatchNorm variances at least 64 times larger" in caplog.text
    assert settled.clients[0].gross > 0
    assert ("screened", False) in findings(harness, 0)


@pytest.mark.parametrize(("edition", "has_sketches"), [(7, True), (8, False)])
def test_settled_rounds_have_sketches_only_in_edition_7(edition, has_sketches):
    harness = ordered(TERMS, FOUR, rounds=3, edition=edition)
    play(harness, LEARNING)
    settled = play(harness, FLIPPED)

    sketches = {*measured(LEARNING).sketches, *measured(FLIPPED).sketches}
    assert {sketch in settled.to_bytes() for sketch in sketches} == {has_sketches}
    assert letters(settled.aggregation.screened) == "O..."


@pytest.mark.parametrize(("edition", "weights", "expected"), [(7, 511, "O..."), (8, 511, "D..."), (8, 512, "O...")])
def test_a_small_model_has_no_sketch_and_no_opposed_update(edition, weights, expected):
    harness = ordered(TERMS, FOUR, edition=edition)
    harness.play_to(Phase.AGGREGATE)
    context = context_for(harness.round, harness.round.included)
    statistics = {"norm.running_mean": np.zeros(600, np.float32)}
    sent = [{"w": np.float32(np.pad(row, (0, weights - len(row)))), **statistics} for row in FLIPPED]
    start = {"w": np.zeros(weights, np.float32), **statistics}

    found = measure_fully(sent, [start] * 4, min_sketched_weights=context.min_sketched_weights)

    assert (letters(screen_updates(context, *found)), bool(found.sketches)) == (expected, "O" in expected)


def test_convergence_warns_no_site_of_a_small_model():
    harness = ordered(TERMS, FOUR, rounds=8)
    for updates in [LEARNING] + [np.eye(4) - 0.25 + np.outer([-1, 1, 1, 1], [0.33, 0, 0, 0])] * 7:
        harness.play_to(Phase.AGGREGATE)
        settled = play(harness, updates, sketches=())
        assert not any(update.disagrees for update in settled.aggregation.screened)
