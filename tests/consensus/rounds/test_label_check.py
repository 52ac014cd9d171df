"""The label check on the chain: which reports are valid, which sites fail, and what that costs them."""

from dataclasses import replace

import pytest

from bflnode.consensus.chain.task import Exclusion, Phase
from bflnode.consensus.chain.transaction import reveal_body
from bflnode.consensus.codec.rejection import Reason, Rejection
from bflnode.consensus.economy.reputation import present_entry
from bflnode.consensus.rounds.label_check import NO_REPORT, encode_report, failing
from tests.consensus.economy.contract_harness import TERMS, ordered
from tests.consensus.harness import opened

from .test_screening import FOUR, play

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
    assert "".join(".F"[fails] for fails in failing(reports)) == expected


def reveal(harness, actor, report):
    plain = harness.reveal(actor).body
    return harness.sign(actor, reveal_body(plain.slot, plain.model, plain.size, plain.salt, b"", label_report=report))


def play_reports(harness, *reports):
    harness.play_to(Phase.REVEAL)
    harness.block(*(reveal(harness, actor, report) for actor, report in enumerate(reports)))
    return play(harness, (100,) * 4)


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
