"""The label check on the chain: which reports are valid, which sites fail, and what that costs them."""

from dataclasses import replace

import pytest

from bflnode.consensus.chain.screen_records import CONFUSED, NO_REPORT
from bflnode.consensus.chain.task import Exclusion, Phase
from bflnode.consensus.chain.transaction import reveal_body
from bflnode.consensus.codec.rejection import Reason, Rejection
from bflnode.consensus.economy.reputation import present_entry
from bflnode.consensus.rounds.screening.label_check import failing_sites
from bflnode.consensus.state.task_tables import CLUSTER_HISTORIES
from tests.consensus.economy.contract_harness import TERMS, accept, ordered, publish
from tests.consensus.harness import opened

from . import test_opposition
from .test_verdicts import FOUR, findings, play

GOOD, SWAPPED = NO_REPORT, CONFUSED
UNSUPPORTED = Rejection, Reason.UNSUPPORTED


@pytest.mark.parametrize(
    ("sites", "expected"), [("!..", "F.."), ("!!..", "...."), ("!!...", "FF..."), ("!!!..", "....."), ("...", "...")]
)
def test_reports_exclude_nobody_when_half_of_the_sites_send_one(sites, expected):
    reports = [SWAPPED if site == "!" else GOOD for site in sites]
    assert "".join(".F"[fails] for fails in failing_sites(reports)) == expected


def reveal(harness, actor, report):
    plain = harness.reveal(actor).body
    return harness.sign(actor, reveal_body(plain.slot, plain.model, plain.size, plain.salt, b"", label_report=report))


def play_reports(harness, *reports):
    harness.play_to(Phase.REVEAL)
    harness.block(*(reveal(harness, actor, report) for actor, report in enumerate(reports)))
    return play(harness, (100,) * 4)


def test_a_report_excludes_its_site_for_that_round_alone():
    harness = ordered(TERMS, FOUR, rounds=5)
    harness.play_round()
    rounds = [play_reports(harness, report, GOOD, GOOD, GOOD) for report in (SWAPPED, SWAPPED, SWAPPED, GOOD)]
    assert [settled.included for settled in rounds] == [FOUR[1:]] * 3 + [FOUR]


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
        settled, site = play_reports(harness, SWAPPED, GOOD, GOOD, GOOD), harness.participant(0)
        assert settled.included == (1, 2, 3)
        assert (settled.clients[0].exclusion, settled.clients[0].gross) == (Exclusion.LABELS, 0)
        assert (site.reputation, site.base) == (reputation, settled.aggregation.outputs[settled.clients[1].cluster])
    assert present_entry(harness.tree, harness.task.requester, harness.account(0)).bad == 0


@pytest.mark.parametrize(
    ("edition", "is_off", "number", "reports"),
    [
        (8, False, 1, [SWAPPED]),
        (8, True, 2, [SWAPPED]),
        (8, False, 2, [1, 11, 17, 255]),
        (7, False, 2, [12, 16, 28, 33, 255]),
    ],
)
def test_an_unwanted_or_invalid_report_is_rejected(edition, is_off, number, reports):
    harness = ordered(replace(TERMS, skips_label_check=is_off), FOUR, rounds=2, edition=edition)
    if number == 2:
        harness.play_round()
    harness.play_to(Phase.REVEAL)
    assert {harness.refusal(reveal(harness, 0, report)) for report in reports} == {UNSUPPORTED}


def test_an_older_edition_does_not_even_relay_a_report():
    harness = opened(edition=6)
    assert harness.refusal(reveal(harness, 0, 11)) == UNSUPPORTED
