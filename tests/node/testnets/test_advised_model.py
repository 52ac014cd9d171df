"""A trial's verdict, figures, advice and export concern the same model."""

from dataclasses import asdict
from pathlib import Path

from bflnode.node.testnets import trial_summary
from bflnode.node.testnets._advised_model import baseline_size_text, quality_text
from bflnode.node.testnets.auto.advice import trial_advice
from bflnode.node.testnets.folder import TestnetOptions as Options


def score(kind, auc, defects_found=10):
    return {
        "kind": kind,
        "metrics": {"accuracy": (27 + defects_found) / 50, "auc": auc},
        "class_samples": {"sound": 30, "defective": 20},
        "class_correct": {"sound": 27, "defective": defects_found},
    }


def site(global_auc, outcome, **more):
    return {
        "scores": [score("global", global_auc, 8), score("personalised", 0.85, 15), score("local-only", 0.8)],
        "result": "ab",
        "served": "personalised",
        "verdict": {"model": "personalised", "metric": "loss", "outcome": "cannot tell", "obstacle": ""},
        "global_verdict": {"model": "global", "metric": "loss", "outcome": outcome, "obstacle": ""},
        **more,
    }


def report_of(*sites):
    models = {f"node{index}": one for index, one in enumerate(sites)}
    return {
        "models": models,
        "samples": {"sites": {name: [200, 50] for name in models}},
        "options": asdict(Options(data="parts.csv")),
        "directory": "net",
        "chain": {"epsilon": 2, "nodes": len(sites), "trains_locally": False},
        "comparison": {"auc": 0.5},
    }


def verdicts(report):
    headings, rows = trial_summary.site_table(report)
    return [headings[-1], *(row[-1] for row in rows[:-1])]


def test_a_global_model_that_trails_is_judged_and_advised_on_although_the_personalised_models_tie():
    report = report_of(site(0.6, "worse"), site(0.82, "cannot tell"))

    assert trial_summary.export_command(report, Path("net")).endswith("--which global")
    assert verdicts(report) == ["global is", "worse", "cannot tell"]
    assert quality_text(report, "auc") == (
        "The global model has accuracy 70.0 %; the majority class, sound, is 60.0 % of the test samples. Its worst "
        "recall is 40.0 %: it finds 16 of 40 in class defective. It trails the local-only model in AUC at 1 of 2 "
        "sites; --which local-only exports that of node0, without differential privacy."
    )
    assert trial_advice(report).command.endswith("--epsilon 0 --solver newton")
    assert "one part of your data: less than you have today" in baseline_size_text(report)


def test_only_a_model_that_trails_is_said_to():
    assert "personalised model in AUC at 2 of 2" in quality_text(report_of(*[site(0.82, "better")] * 2), "auc")
    assert "trails" not in quality_text(report_of(*[site(0.9, "better")] * 2), "auc")


def test_with_groups_the_report_is_about_the_exporting_sites_model():
    report = report_of(site(0.6, "worse", served="local-only"), site(0.6, "worse", has_group_model=True))

    assert trial_summary.export_command(report, Path("net")).endswith("net/node1 -o net.safetensors")
    assert verdicts(report) == ["federated is", "cannot tell", "cannot tell"]
    assert quality_text(report, "auc").startswith("The personalised model of node1 has accuracy 84.0 %")
    assert quality_text(report, "auc").endswith("it finds 15 of 20 in class defective.")
