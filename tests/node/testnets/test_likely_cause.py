"""A poor result is explained by the testnet's options before any site's data is suspected."""

from dataclasses import asdict

import pytest

from bflnode.node.cli.testnets.report_text import _mean_gain_text, _with_cause
from bflnode.node.findings.record import SiteFinding
from bflnode.node.findings.screening import LABELS
from bflnode.node.reports.site_scores import common_next_step, site_warnings, steps_cautions
from bflnode.node.testnets.faulty_nodes import _remarks
from bflnode.node.testnets.folder import Testnet as Network
from bflnode.node.testnets.folder import TestnetOptions as Options
from bflnode.node.testnets.likely_cause import likely_cause, without_suspicions
from bflnode.node.testnets.trial_summary import counts_text

MASKED = {"agreed": {"secure_aggregation": True}}
MORE_ROUNDS = {"kind": "rounds", "settings": {"rounds": 30}, "reason": "Few steps.", "caution": ""}


def report_of(options, together=0.5, epsilon=0, step=None, screened=0):
    faulty = [{"node": "node4", "is_faulty": True, "screened": screened}] * options.get("faulty", 0)
    return {
        "options": asdict(Options(**options)),
        "chain": {
            "epsilon": epsilon,
            "adapts_clusters": "clusters" not in options,
            "needs_all_updates": "secure_aggregation" in options.get("agreed", ()),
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
        (report_of({"faulty": 2, "combination": "krum"}), "krum replaces screening", "leave out --combination"),
        (report_of({**MASKED, "has_planted_groups": True}, step=MORE_ROUNDS), "one global model", "leave out --secure"),
        (report_of({"faulty": 1}, epsilon=2, screened=5), "the noise for epsilon 2", "leave out --epsilon"),
        (report_of({}, step=MORE_ROUNDS), "too little training. Few steps", "give --rounds 30"),
        (report_of(MASKED), "the same model", "leave out --secure-aggregation, or give --alpha 0"),
        (report_of({**MASKED, "rounds": 15}, step=MORE_ROUNDS), "the same model", "leave out --secure-aggregation"),
        (report_of({**MASKED, "rounds": 2}, step=MORE_ROUNDS), "too little training", "give --rounds 30"),
        (report_of({"rule": "paa"}), "label skew", "leave out --rule paa"),
        (report_of({"clusters": 4}), "a fixed number of clusters", "leave out --clusters"),
        (report_of({"clusters": 1, "has_planted_groups": True}, step=MORE_ROUNDS), "--clusters 1", "leave out --clu"),
        (report_of({"clusters": 2, "has_planted_groups": True}, step=MORE_ROUNDS), "too little", "give --rounds"),
    ],
)
def test_the_cause_comes_with_the_option_to_change(report, cause, step):
    named, advised = likely_cause(report).split(" Next step: ")
    assert (cause in named, advised.startswith(step)) == (True, True)


@pytest.mark.parametrize("report", [report_of(MASKED, together=0.88), report_of({**MASKED, "alpha": 0}), report_of({})])
def test_no_cause_is_named_for_a_small_gap_or_without_evidence(report):
    assert likely_cause(report) == ""


def test_noise_is_blamed_for_one_useless_model_although_the_mean_hides_it():
    report = report_of({}, together=0.88, epsilon=2)
    assert likely_cause(report) == ""
    report["models"]["node0"]["is_uninformative"] = True
    assert likely_cause(report).startswith("Likely cause of the aggregated model's poor fit at node0: the noise")


WORSE = {"verdict": {"outcome": "worse", "task_steps": 12, "baseline_steps": 1011}, "next_step": MORE_ROUNDS}


@pytest.mark.parametrize("together", [0.5, 0.89], ids=["large gap", "small gap"])
@pytest.mark.parametrize(
    ("options", "site", "advised"),
    [
        ({"combination": "krum"}, {"label_warning": "Check the labels."}, "leave out --combination."),
        (MASKED, WORSE, "leave out --secure-aggregation."),
        ({"shared_permille": 1000}, WORSE, "leave out --shared."),
        ({"agreed": {"server_optimiser": "adam"}, "rule": "paa"}, WORSE, "leave out --set server_optimiser=adam."),
        ({"epochs": 10, "agreed": {"training": {"epochs": 10}}}, WORSE, "leave out --epochs."),
        ({"epochs": 1}, WORSE, "leave out --epochs."),
        ({"epochs": 30, "rule": "paa"}, WORSE, "leave out --epochs."),
        ({"epochs": 1, "has_planted_groups": False}, WORSE, "leave out --epochs. With -v 5, the data stays the same."),
        ({"epochs": 1, "has_planted_groups": False, "validators": 6}, WORSE, "leave out --epochs."),
        ({"epochs": 1, "clusters": 1}, WORSE, "leave out --clusters and --epochs."),
        ({"rounds": 4}, WORSE, "leave out --rounds."),
        ({"rounds": 3, "epochs": 1}, WORSE, "leave out --rounds and --epochs."),
        ({"rounds": 3, "clusters": 1}, WORSE, "leave out --clusters."),
    ],
)
def test_a_sites_poor_fit_is_blamed_on_the_stated_options(options, site, advised, together):
    report = report_of({"has_planted_groups": True, **options}, together)
    report["models"]["node0"] |= site
    assert likely_cause(report).split(" Next step: ")[1] == advised


@pytest.mark.parametrize("options", [{}, {"has_planted_groups": True}, {"has_planted_groups": True, "is_live": True}])
def test_default_epochs_are_not_blamed(options):
    report = report_of(options)
    report["models"]["node0"] |= WORSE
    assert "Next step: give --rounds 30." in likely_cause(report)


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


def test_an_unscreened_fault_is_not_also_blamed_on_a_short_task():
    report = report_of({"faulty": 1, **MASKED})
    verdict = {"outcome": "worse", "is_final": True, "task_steps": 450, "baseline_steps": 1422}
    report["models"]["node0"] |= {"verdict": verdict, "warnings": [], "is_uninformative": False}
    shown, cause = _with_cause(report)
    assert steps_cautions(report["models"])
    assert (steps_cautions(shown["models"]), shown["models"]["node0"]["verdict"]["outcome"]) == ([], "worse")
    assert cause.startswith("The faulty updates of node4")


@pytest.mark.parametrize(
    ("rate", "alone", "words"),
    [(1_000_000, 0.14, "1 is too high"), (10, 0.14, "1e-05 is too low"), (10_000, 0.14, ""), (1_000_000, 0.9, "")],
)
def test_an_unusual_learning_rate_is_blamed_if_no_model_learns(rate, alone, words):
    report = report_of({"learning_rate_micro": rate})
    report["accuracies"]["node0"] = {"together": 0.1, "alone": alone}
    remarks = report["chain"]["remarks"] = ["Another remark.", "2 groups have their own models."]
    report["chain"]["group_cautions"] = remarks[1:]
    scores = [{"metrics": {"accuracy": accuracy}} for accuracy in (0.1, alone)]
    report["models"]["node0"] |= {"is_uninformative": True, "scores": scores, "warnings": ["Use the group's model."]}
    shown, cause = _with_cause(report)
    if words:
        assert f"the learning rate {words}. Next step: leave out --learning-rate." in cause
        assert (shown["chain"]["remarks"], site_warnings(shown["models"])) == (remarks[:1], [])
    else:
        assert (shown, cause) == (report, "")


def test_a_loss_too_small_to_explain_is_not_blamed_on_the_data_of_a_partitioned_dataset():
    report = report_of({})
    report["accuracies"]["node0"] = {"together": 0.8, "alone": 0.82}
    warnings = ["The cause may be another site's data.", "Another warning."]
    report["models"]["node0"] |= {"is_uninformative": True, "has_informative_own_model": True, "warnings": warnings}
    report["models"]["node0"]["scores"] = [{"metrics": {"accuracy": 0.8}}]
    shown, cause = _with_cause(report)
    assert (shown["models"]["node0"]["warnings"], cause) == (warnings[1:], "")


@pytest.mark.parametrize(("obstacle", "words"), [("few samples", "not tested"), ("", "not significantly different")])
def test_a_difference_is_called_insignificant_only_after_a_test(obstacle, words):
    report = report_of({})
    report["models"]["node0"]["verdict"] = {"outcome": "cannot tell", "obstacle": obstacle}
    assert _mean_gain_text(report).endswith(f"Training together is {words} at 1 node.")


def test_the_counts_of_a_private_task_name_no_split_that_it_replaces():
    samples = {"sites": {"node0": [80, 20]}, "spares": [], "held_out": 50}
    plain, private = (counts_text(samples, asdict(Options(agreed=agreed))) for agreed in ({}, {"epsilon": 1}))
    assert plain.startswith("The nodes train on 80 of 150 samples, and test on 20.")
    assert private.startswith("The nodes hold 100 of 150 samples, and each draws its own test set.")


@pytest.mark.parametrize(("source", "blames_labels"), [({}, False), ({"sites": "hospitals"}, True)])
def test_labels_are_blamed_only_where_sites_can_have_different_ones(tmp_path, source, blames_labels):
    finding = SiteFinding(kind=LABELS, site="ab", round=3, summary="failed the check", remedy="correct the labels")
    *_, last = _remarks([finding], "node2", Network(tmp_path, Options(**source), ("node2",)))
    assert ("correct the labels" in last, "false alarm" in last) == (blames_labels, not blames_labels)
