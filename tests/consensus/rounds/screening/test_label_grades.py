"""The label reports of edition 7: grades, strikes and the subpopulation rule."""

import pytest

from bflnode.consensus.chain.label_grades import label_verdicts
from bflnode.consensus.chain.screen_records import NO_REPORT
from tests.consensus.economy.contract_harness import TERMS, ordered
from tests.consensus.label_reports import encode_report

from .test_label_check import play_reports
from .test_verdicts import FOUR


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
    harness = ordered(TERMS, FOUR, rounds=len(expected) + 1, edition=7)
    harness.play_round()
    for grades, letter in zip(rounds.split(","), expected, strict=True):
        reports = [encode_report(0.5 + int(one[0]) / 20, is_confused="!" in one) for one in grades.split()]
        assert play_reports(harness, *reports).included == (FOUR[1:] if letter == "F" else FOUR)
