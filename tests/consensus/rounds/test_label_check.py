"""The label check on the chain: which reports are valid, which sites fail, and what that costs them."""

from dataclasses import replace

import pytest

from bflnode.consensus.chain.task import Exclusion, Phase
from bflnode.consensus.chain.transaction import reveal_body
from bflnode.consensus.codec.rejection import Reason, Rejection
from bflnode.consensus.economy.reputation import present_entry
from bflnode.consensus.rounds.label_check import NO_REPORT, encode_report, label_verdicts
from bflnode.consensus.store.task_tables import CLUSTER_HISTORIES
from tests.consensus.economy.contract_harness import TERMS, accept, ordered, publish
from tests.consensus.harness import opened

from . import test_opposition
from .test_screening import FOUR, findings, play

GOOD, SWAPPED = encode_report(1.0, is_confused=False), encode_report(0.9, is_confused=True)
UNSUPPORTED = Rejection, Reason.UNSUPPORTED


def test_a_report_has_one_of_22_values():
    reports = {encode_report(auc / 1000, is_confused=flag) for auc in range(1001) for flag in (False, True)}
    assert reports == {*range(1, 12), *range(17, 28)}


@pytest.mark.parametrize(
    ("sites", "expected"),
    [
        ("90 90 90 100!", "...F"),
        ("90 90 90 60 55 -", "....F."),
        ("90 90! - -", ".F.."),
        ("65 10! - -", "...."),
        ("90! 90! - -", "...."),
        ("90 50 - -", "...."),
        ("60 60 60 10!", "...."),
        ("65 65 65 50 50!", "....F"),
        ("90 " * 9 + "90! 90! 50", "." * 12),
        ("90 " * 10 + "90! 90! 50", "." * 10 + "FFF"),
        ("90 90 90 90! 90!", "....."),
        ("90 90 90 90 90! 90!", "....FF"),
        ("70 70 50", "..F"),
    ],
)
def test_failures_by_auc_in_percent_and_confusion(sites, expected):
    reports = [
        NO_REPORT if site == "-" else encode_report(int(site.rstrip("!")) / 100, is_confused="!" in site)
        for site in sites.split()
    ]
    assert "".join(".F"[fails] for fails, _ in label_verdicts(reports, [0] * len(reports))) == expected


def reveal(harness, actor, report):
    plain = harness.reveal(actor).body
    return harness.sign(actor, reveal_body(plain.slot, plain.model, plain.size, plain.salt, b"", label_report=report))


def play_reports(harness, *reports):
    harness.play_to(Phase.REVEAL)
    harness.block(*(reveal(harness, actor, report) for actor, report in enumerate(reports)))
    return play(harness, (100,) * 4)


@pytest.mark.parametrize(
    ("rounds", "expected"),
    [
        ("4! 2 5 6, 7 5 7 8", ".."),
        ("2! 5 5 5, 2! 5 5 5, 7 7 7 7", ".F."),
        ("0! 1! 4! 3, 3! 6 7 7, 5! 7 8 8, 3 4! 3! 4, 4 5 6 7, 4 5 5 5", ".FFFF."),
        ("0 3 3 4, 0 4 3 5, 0! 0 2 1, 0 4 4 5", ".FFF"),
    ],
    ids=["honest", "repeated", "swapped", "reversed"],
)
def test_a_weak_model_neither_excludes_nor_clears_a_site_at_once(rounds, expected):
    """Most of these grades come from a CNN on images of steel defects."""
    harness = ordered(TERMS, FOUR, rounds=len(expected) + 1)
    harness.play_round()
    for grades, letter in zip(rounds.split(","), expected, strict=True):
        reports = [encode_report(0.5 + int(one[0]) / 20, is_confused="!" in one) for one in grades.split()]
        assert play_reports(harness, *reports).included == (FOUR[1:] if letter == "F" else FOUR)


def test_inputs_on_another_scale_are_no_wrong_labels():
    harness = ordered(TERMS, FOUR, rounds=2)
    harness.play_round()
    harness.play_to(Phase.REVEAL)
    harness.block(*(reveal(harness, actor, GOOD if actor else SWAPPED) for actor in FOUR))
    assert (
        test_opposition.play(harness, test_opposition.LEARNING, variance_exponents=(15, 0, 0, 0), sketches=()).included
        == FOUR
    )


@pytest.mark.parametrize(("groups", "kept"), [([0, 1, 1, 1], FOUR[1:]), ([0, 0, 1, 1], FOUR)])
def test_clustering_forgets_a_site_with_wrong_labels_unless_it_has_a_peer(groups, kept):
    harness = ordered(replace(TERMS, adapts_clusters=True), FOUR, rounds=3)
    harness.labels = groups
    harness.play_round()
    harness.labels = groups[1:]
    play_reports(harness, SWAPPED, GOOD, GOOD, GOOD)
    remembered = [site.account for site in CLUSTER_HISTORIES.get(harness.tree, harness.task_id).sites]
    assert remembered == [harness.account(actor) for actor in kept]


def test_a_clean_newer_task_ends_the_finding_of_an_ended_one():
    harness = ordered(TERMS, FOUR, rounds=2)
    harness.play_round()
    play_reports(harness, SWAPPED, GOOD, GOOD, GOOD)
    publish(harness, name="next")
    accept(harness)
    harness.block(*(harness.register(actor, task=harness.task_id) for actor in FOUR))
    assert ("screened", False) in findings(harness, 0)
    play(harness, (100,) * 4)
    assert ("screened", False) not in findings(harness, 0)


def test_a_failing_minority_is_unpaid_but_keeps_its_reputation_and_gets_the_model():
    harness = ordered(TERMS, FOUR, rounds=7)
    harness.play_round()
    assert play_reports(harness, SWAPPED, SWAPPED, GOOD, GOOD).included == FOUR
    reputation = harness.participant(0).reputation
    for _ in range(5):
        settled, site = play_reports(harness, SWAPPED, GOOD, GOOD, NO_REPORT), harness.participant(0)
        assert settled.included == (1, 2, 3)
        assert (settled.clients[0].exclusion, settled.clients[0].gross) == (Exclusion.LABELS, 0)
        assert (site.reputation, site.base) == (reputation, settled.aggregation.outputs[-1])
    assert present_entry(harness.tree, harness.task.requester, harness.account(0)).bad == 0


@pytest.mark.parametrize(
    ("is_off", "number", "reports"), [(False, 1, [GOOD]), (True, 2, [GOOD]), (False, 2, [12, 16, 28, 33, 255])]
)
def test_an_unwanted_or_invalid_report_is_rejected(is_off, number, reports):
    harness = ordered(replace(TERMS, skips_label_check=is_off), FOUR, rounds=2)
    if number == 2:
        harness.play_round()
    harness.play_to(Phase.REVEAL)
    assert {harness.refusal(reveal(harness, 0, report)) for report in reports} == {UNSUPPORTED}


def test_an_older_edition_does_not_even_relay_a_report():
    harness = opened(edition=6)
    assert harness.refusal(reveal(harness, 0, GOOD)) == UNSUPPORTED
