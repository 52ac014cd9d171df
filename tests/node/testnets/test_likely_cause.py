"""A poor result is explained by the testnet's options before any site's data is suspected."""

from dataclasses import asdict

import pytest

from bflnode.node.api.site_scores import common_next_step, site_warnings
from bflnode.node.commands.operations.report_text import _mean_gain_text
from bflnode.node.testnets._likely_cause import likely_cause, without_suspicions
from bflnode.node.testnets.folder import TestnetOptions as Options

MASKED = {"agreed": {"secure_aggregation": True}}
MORE_ROUNDS = {"kind": "rounds", "settings": {"rounds": 30}, "reason": "Few steps.", "caution": ""}


def report_of(options, together=0.5, epsilon=0, step=None, screened=0):
    faulty = [{"node": "node4", "is_faulty": True, "screened": screened}] * options.get("faulty", 0)
    return {
        "options": asdict(Options(**options)),
        "chain": {
            "epsilon": epsilon,
            "adapts_clusters": "clusters" not in options,
            "needs_all_updates": "agreed" in options,
        },
        "rounds": [{"control_accuracy": 0.9}],
        "screening": faulty,
        "accuracies": {"node0": {"together": together, "alone": 0.9}},
        "models": {"node0": {"next_step": step}},
    }


@pytest.mark.parametrize(
    ("report", "cause", "step"),
    [
        (report_of({"faulty": 1, "probe_mode": "aggregator"}), "turns screening off", "leave out --probe-mode"),
        (report_of({"faulty": 1, **MASKED}, step=MORE_ROUNDS), "hides each site's update", "leave out --secure"),
        (report_of({"faulty": 1}, epsilon=2, screened=5), "the noise for epsilon 2", "leave out --epsilon"),
        (report_of({}, step=MORE_ROUNDS), "too little training. Few steps", "give --rounds 30"),
        (report_of(MASKED), "the same model", "leave out --secure-aggregation, or give --alpha 0"),
        (report_of({"rule": "paa"}), "label skew", "leave out --rule paa"),
        (report_of({"clusters": 4}), "a fixed number of clusters", "leave out --clusters"),
    ],
)
def test_the_cause_comes_with_the_option_to_change(report, cause, step):
    named, advised = likely_cause(report).split(" Next step: ")
    assert (cause in named, advised.startswith(step)) == (True, True)


@pytest.mark.parametrize("report", [report_of(MASKED, together=0.88), report_of({**MASKED, "alpha": 0}), report_of({})])
def test_no_cause_is_named_for_a_small_gap_or_without_evidence(report):
    assert likely_cause(report) == ""


def test_a_named_cause_replaces_only_the_sites_guesses():
    site = {
        "is_uninformative": True,
        "label_warning": "Check the labels.",
        "warnings": ["Another site's data.", "Predict with `--which local-only`.", "Check the labels."],
        "next_step": {"kind": "labels", "settings": {}, "reason": "", "caution": ""},
    }
    sites = without_suspicions({"node0": site})
    assert site_warnings(sites) == ["Warning from node0: Predict with `--which local-only`."]
    assert common_next_step(sites) == ""


@pytest.mark.parametrize(("obstacle", "words"), [("few samples", "not tested"), ("", "not significantly different")])
def test_a_difference_is_called_insignificant_only_after_a_test(obstacle, words):
    report = report_of({})
    report["models"]["node0"]["verdict"] = {"outcome": "cannot tell", "obstacle": obstacle}
    assert _mean_gain_text(report).endswith(f"Training together is {words} at 1 node.")
