"""A report's one command creates the trial that it promises, with the user's other options."""

import json
from dataclasses import asdict, replace
from pathlib import Path

import pytest

from bflnode.consensus.chain.sum_terms import Method
from bflnode.node.testnets.auto.advice import Advice, trial_advice
from bflnode.node.testnets.folder import TestnetOptions as Options
from tests.node.testnets.auto.trials import created, created_by, task_of, write_table

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def report_of(options, kind, settings=(), **site):
    step = {"kind": kind, "settings": dict(settings), "reason": "Why.", "caution": ""}
    return {
        "options": json.loads(json.dumps(asdict(options))),
        "directory": "net",
        "chain": {"epsilon": 2, "nodes": 3, "trains_locally": False},
        "comparison": {"auc": 0.5},
        "models": {"node0": {"verdict": {"outcome": "worse", "obstacle": ""}, "next_step": step, **site}},
    }


def test_the_command_for_trees_drops_only_the_options_that_conflict():
    data = write_table("Ann's $data/-my parts.csv", 150, ("heat", "load", "a, b"))
    kept = ("-v", 3, "--exclude", '"a, b"', "--seed", 4, "--set", "name=it's 1", "--no-control", "--alpha", 9)
    first = created("net", *data, *kept, "--epsilon", 3, "--epochs", 2, "--rounds", 3).options
    advice = trial_advice(report_of(first, "trees"))

    agreed = {"seed": 4, "name": "it's 1", "architecture": "trees"}
    assert created_by(advice.command).options == replace(first, agreed=agreed, rounds=50)
    assert "Trees have no differential privacy" in advice.text
    assert "noise" not in advice.text


def test_the_commands_for_gam_and_then_for_less_noise_keep_differential_privacy():
    first = created(
        "net", *write_table("parts.csv", 150), "-v", 3, "--epsilon", 3, "--epochs", 2, "--rounds", 3
    ).options
    advice = trial_advice(report_of(first, "architecture", {"architecture": "gam", "rounds": 10}))
    second = created_by(advice.command)

    assert (task_of(second).terms.sums.method, task_of(second).terms.epsilon_milli) == (Method.GAM, 3000)
    assert advice.text.index("gam") < advice.text.index("trees")
    report = report_of(second.options, "none")
    report["chain"]["method"] = "gam"
    sums = task_of(created_by(trial_advice(report).command)).terms.sums
    assert (sums.method, sums.shares_noise) == (Method.GAM, True)


def test_the_command_for_trees_drops_faulty_nodes_and_says_so():
    first = created("net", *write_table("parts.csv", 150), "--epsilon", 0, "--faulty", 1).options
    advice = trial_advice(report_of(first, "trees"))

    assert task_of(created_by(advice.command)).terms.sums.method is Method.TREES
    assert "no updates for --faulty" in advice.text
    assert "--faulty 1" in trial_advice(report_of(first, "rounds", {"rounds": 20})).command


def test_the_command_overrides_the_epsilon_in_the_network_file_of_the_sites():
    for rows in (60, 61, 62):
        write_table(f"my sites/{rows}.csv", rows)
    Path("my sites/network.toml").write_text("epsilon = 1")
    report = report_of(Options(sites="my sites", target="has failed"), "trees")

    assert task_of(created_by(trial_advice(report).command)).terms.sums.method is Method.TREES
    Path("my sites/network.toml").write_text('solver = "newton"')
    assert trial_advice(report).command == ""
    assert "change the sites' network.toml" in trial_advice(report).text


def test_the_comparison_without_noise_keeps_the_solver_and_the_schema():
    write_table("parts.csv", 150)
    schema = {"target": "has failed", "classes": {"no": ["no"], "yes": ["yes"]}}
    schema["columns"] = {"heat": {"centre": 50, "scale": 10}}
    options = Options(data="parts.csv", validators=2, alpha=0, agreed={"schema": schema, "shared_noise": True})
    task = task_of(created_by(trial_advice(report_of(options, "none")).command))

    assert (task.terms.epsilon_milli, task.terms.sums.method) == (0, Method.NEWTON)
    assert task.specification.architecture == "linear/1x1x1/2"


@pytest.mark.parametrize(
    ("fields", "kind", "settings", "end"),
    [
        ({"auto_settings": {"architecture": "trees"}}, "trees", {}, "--architecture auto"),
        ({"auto_settings": {"encoder": "resnet18"}}, "rounds", {"rounds": 20}, "--architecture auto"),
        (
            {"agreed": {"architecture": "trees", "rounds": 9}},
            "rounds",
            {"rounds": 19},
            "--architecture trees --rounds 19",
        ),
    ],
)
def test_a_better_model_comes_before_more_rounds(fields, kind, settings, end):
    report = report_of(Options(data="mine", alpha=0, **fields), kind, settings)

    assert trial_advice(report).command == f"bflnode testnet run --data mine {end}"


def test_noise_is_not_blamed_where_boosting_won():
    advice = trial_advice(report_of(Options(data="mine"), "none", prefers_boosting=True))

    assert advice == Advice("The measurements support no next step for node0. Why.")


@pytest.mark.parametrize(
    ("options", "method"), [((), Method.NEWTON), (("--architecture", "gam", "--rounds", 8), Method.TREES)]
)
def test_a_missed_mean_is_blamed_on_clipping_and_not_on_noise(options, method):
    first = created("net", *write_table("parts.csv", 150), "-v", 3, "--epsilon", 3, *options).options
    report = report_of(first, "none", means={"predicted": 60, "observed": 300, "samples": 300, "is_missed": True})
    report["models"]["node1"] = {"means": {"predicted": 60, "observed": 100, "samples": 100, "is_missed": False}}
    report["chain"]["method"] = "gam" if options else "newton"
    advice = trial_advice(report)
    terms = task_of(created_by(advice.command)).terms

    assert "too low on average: their mean is 60.00, and the mean outcome 250.0. Private training clips" in advice.text
    assert "noise" not in advice.text
    assert (terms.sums.method, terms.epsilon_milli) == (method, 0)


def test_sites_whose_misses_cancel_get_no_advice_on_clipping():
    report = report_of(Options(data="mine"), "none")
    usual = trial_advice(report)
    for name, observed in (("node0", 50), ("node1", 150)):
        means = {"predicted": 100, "observed": observed, "samples": 300, "is_missed": True}
        report["models"].setdefault(name, {})["means"] = means

    assert trial_advice(report) == usual


@pytest.mark.parametrize(("linear_loss", "cause"), [(0.35, "Privacy noise may"), (0.95, "The kind of model")])
def test_the_kind_of_model_is_named_only_if_a_local_linear_model_trails_too(linear_loss, cause):
    report = report_of(Options(data="mine"), "architecture", {"architecture": "gam", "rounds": 10})
    boosting = {"model": "boosting", "score": {"loss": 0.3}}
    report["sites"] = {
        "node0": {"global_model": {"loss": 1.0}, "local_only": {"loss": linear_loss}, "best_alone": boosting}
    }

    assert trial_advice(report).text.startswith(cause)


def test_repeated_rows_at_any_site_withhold_the_advice():
    report = report_of(Options(data="mine"), "trees")
    report["models"]["node1"] = {"verdict": {"outcome": "cannot tell", "obstacle": "repeated rows"}}
    advice = trial_advice(report)

    assert advice.text.startswith("No advice: test rows of node1 have copies")
    assert advice.command == ""


@pytest.mark.parametrize(("last_gain", "is_advised"), [(0, False), (48, False), (70, True)])
def test_more_rounds_need_a_falling_mean_loss(last_gain, is_advised):
    report = report_of(Options(data="mine"), "rounds", {"rounds": 140})
    report["chain"]["epsilon"] = 0
    report["models"]["node1"] = {"verdict": {"outcome": "better", "obstacle": ""}, "next_step": None}
    assert trial_advice(report).command == ""  # no curve, and no majority
    report["rounds"] = [{"task": 0, "metrics": {"post": {"loss": 200 - min(one, last_gain)}}} for one in range(70)]

    assert ("--rounds 140" in trial_advice(report).command) == is_advised
