"""A trial's verdict, figures, advice and export concern the same model."""

from dataclasses import asdict
from pathlib import Path

import pytest

from bflnode.node.cli.testnets import report_text
from bflnode.node.testnets import trial_summary
from bflnode.node.testnets.advised_model import baseline_size_text, quality_text
from bflnode.node.testnets.auto.advice import Advice, trial_advice
from bflnode.node.testnets.folder import TestnetOptions as Options


@pytest.fixture(autouse=True)
def in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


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


def gam_on_sites(*sites, **agreed):
    """The personalised models tie with training alone, so no site names a next step."""
    Path("clinics").mkdir(exist_ok=True)
    report = report_of(*sites)
    report["options"] = asdict(Options(sites="clinics", agreed={"architecture": "gam", **agreed}))
    report["chain"]["method"] = "gam"
    return report


@pytest.mark.parametrize(
    ("outcome", "boosting", "agreed", "options"),
    [
        ("worse", (False, False), {}, "--architecture gam --set shared_noise=true"),
        ("cannot tell", (True, False), {}, "--architecture gam --set shared_noise=true"),
        ("worse", (True, True), {}, "--architecture gam --set shared_noise=true"),
        ("cannot tell", (True, False), {"shared_noise": True}, "--architecture trees"),
    ],
)
def test_a_gam_that_trails_real_sites_gets_advice_also_without_a_significant_test(outcome, boosting, agreed, options):
    behind = (site(0.6, outcome, prefers_boosting=one) for one in boosting)
    advice = trial_advice(gam_on_sites(*behind, site(0.82, "cannot tell"), **agreed))

    assert advice.command == f"bflnode testnet run --sites clinics {options}"
    assert ("may be chance" in advice.text) == (outcome != "worse")
    assert "node2" not in advice.text


def with_baselines(report, *models):
    report["sites"] = {
        name: {"local_only": None, "best_alone": {"model": model}}
        for name, model in zip(report["models"], models, strict=True)
    }
    return report


@pytest.mark.parametrize(("method", "advised"), [("gam", "trees"), ("newton", "gam")])
def test_boosting_that_beats_only_the_global_model_also_leads_to_a_richer_model(method, advised):
    report = gam_on_sites(site(0.6, "worse"), site(0.6, "worse"), site(0.82, "cannot tell"), shared_noise=True)
    report["chain"]["method"] = method

    assert f"--architecture {advised}" in trial_advice(with_baselines(report, "boosting", "boosting", "linear")).command


@pytest.mark.parametrize(
    ("source", "folders", "keep"),
    [
        ("sites", ["t1"], "--keep t1-2 "),
        ("sites", ["t1-2", "t1", "t1-3"], "--keep t1-4 "),
        ("sites", ["my-trial"], "--keep my-trial-2 "),
        ("data", ["big disk/parts-trial"], "--keep 'big disk/parts-trial-2' "),
        ("data", ["parts-trial-2"], ""),
    ],
)
def test_the_trial_after_a_kept_one_is_kept_in_a_new_folder(source, folders, keep):
    report = gam_on_sites(*[site(0.6, "worse", prefers_boosting=True)] * 3)
    report["options"] = asdict(Options(alpha=0, agreed={"shared_noise": True}, **{source: "clinics"}))
    report["directory"] = str(Path(folders[0]).absolute())
    for folder in folders:
        Path(folder).mkdir(parents=True)

    assert trial_advice(report).command == f"bflnode testnet run --{source} clinics {keep}--architecture trees"


def test_shared_noise_is_not_advised_if_the_network_file_has_it():
    report = gam_on_sites(*[site(0.6, "worse")] * 3)
    Path("clinics/network.toml").write_text("shared_noise = true")
    advice = trial_advice(report)

    assert (advice.command, "A larger --epsilon" in advice.text) == ("", True)
    assert "--architecture linear" in advice.text


@pytest.mark.parametrize(("method", "advised"), [("newton", "gam"), ("gam", "trees")])
def test_a_model_that_the_table_does_not_fit_gets_the_reason_instead_of_a_command(method, advised):
    report = gam_on_sites(*[site(0.6, "worse", prefers_boosting=True)] * 3, shared_noise=True)
    report["chain"]["method"] = method
    assert f"--architecture {advised}" in trial_advice(report).command

    report["chain"]["model_obstacles"] = {advised: "the table is too wide"}
    advice = trial_advice(report)

    assert (advice.command, advice.text.endswith("But the table is too wide.")) == ("", True)


def test_real_sites_get_no_advice_if_gam_leads_on_average_or_only_wins_tests():
    assert trial_advice(gam_on_sites(site(0.78, "worse"), site(0.85, "cannot tell"))) == Advice()
    assert trial_advice(gam_on_sites(site(0.6, "cannot tell"), site(0.85, "better"))).text.endswith("against 0.8000.")


def test_real_sites_learn_that_the_global_model_trails_and_which_model_they_use():
    report = gam_on_sites(site(0.6, "cannot tell", served="local-only"), site(0.82, "cannot tell"))

    assert trial_advice(report).text.startswith(
        "The global model trails the local-only model in AUC at 1 of 2 sites, with a mean of 0.7100 against 0.8000. "
        "At node0, `model predict` already uses the local-only model, which has no differential privacy."
    )


def test_the_advice_for_real_sites_follows_the_tables_of_the_full_report(monkeypatch, capsys):
    monkeypatch.setattr(report_text, "_print_learning", lambda _: None)
    report = gam_on_sites(*[site(0.6, "worse")] * 3)
    report["chain"] |= {"id": "ab" * 32, "height": 9}
    checks = [{"ok": True, "title": "settled", "detail": "10 rounds"}]
    report_text.print_report(report | {"samples": None, "rounds": [], "balances": [], "checks": checks})

    *_, command, last = capsys.readouterr().out.splitlines()
    assert (command.endswith("--set shared_noise=true"), last) == (True, "All 1 checks passed.")
