"""The scorecard: small cases on real nodes with scikit-learn's datasets, and its arithmetic on invented scores."""

import sys
from dataclasses import replace

import numpy as np
import pandas as pd
import pytest
import torch
from click.testing import CliRunner
from sklearn.datasets import load_diabetes, load_digits

import bflnode
from benchmarks.scorecard import __main__ as command
from benchmarks.scorecard import cases, nodes, picture, references, report, scores
from benchmarks.scorecard.cases import CASES, LARGE_CASES, Case, Dataset
from bflnode.datasets import load_shard
from tests.ready_python import ready_python


def invoke(folder, *words):
    return CliRunner().invoke(command.main, [str(folder), "--output", str(folder / "scores.csv"), *words])


def invented_run(case, split=0, variant="default", **given):
    """The rows of two sites, whose scores lie one point on either side of the given ones."""
    given = dict.fromkeys(["served", "alone", "pooled", "result", "result_pooled_rates", "fedavg"], 50.0) | given
    rows = [{"site": f"site{shift}", **{key: one + shift for key, one in given.items()}} for shift in (-1, 1)]
    facts = {"metric": "accuracy", "architecture": "cnn/1x8x8/2", "missed_updates": 0, "cpu_s": 60, "commit": "abc"}
    return pd.DataFrame(rows).assign(case=case, variant=variant, split=split, **facts).reindex(columns=report.COLUMNS)


@pytest.mark.slow
def test_small_image_case_is_scored_on_real_nodes(tmp_path, monkeypatch):
    pixels, labels = load_digits(return_X_y=True)
    images = (15 * pixels).astype(np.uint8).reshape(-1, 1, 8, 8)
    np.savez(tmp_path / "digits.npz", inputs=images, outcome=[f"digit{label}" for label in labels])
    monkeypatch.setitem(CASES, "signs", Case("images", "digits.npz", "label skew", 100, sites=3))
    monkeypatch.setattr(sys, "executable", ready_python())

    result = invoke(tmp_path, "--case", "signs", "--split", "0")

    assert result.exit_code == 0, result.output
    rows = report.read_rows(tmp_path / "scores.csv").set_index("site")
    sites, union = rows.drop("union"), rows.loc["union"]
    assert list(sites.index) == ["site0", "site1", "site2"]
    assert sites[["served", "alone", "pooled"]].to_numpy().min() > 65, "guessing gives about 25"
    assert union[["result", "result_pooled_rates", "fedavg"]].min() > 30, "guessing gives about 10"
    assert sites[["partner_recall", "partner_recall_global", "partner_cost"]].notna().all(axis=None)
    assert (union["rounds"], union["training_samples"]) == (10, sites["training_samples"].sum())
    assert 225 <= union["training_samples"] <= 255, "the nodes hold out a fifth"
    assert f"| `signs` † | accuracy | {sites['alone'].mean():.1f} |" in result.stdout


@pytest.mark.slow
def test_references_of_a_table_train_on_the_rows_that_the_nodes_have_trained_on(tmp_path, monkeypatch):
    table = load_diabetes(as_frame=True, scaled=False).frame.rename(columns={"target": "outcome"})
    table.assign(site=table.pop("sex")).to_csv(tmp_path / "diabetes.csv", index=False)
    case = Case("table", "diabetes.csv", "natural", 120)
    split = cases.partition(case, cases.load(case, tmp_path), seed=0)
    monkeypatch.setattr(sys, "executable", ready_python())

    nodes.train(case, split, cases.DEFAULT, 0, tmp_path)
    delivery = nodes.collect(case, split, tmp_path)

    for name, site in zip(split.sites, delivery.sites, strict=True):
        stored = load_shard(tmp_path / "net" / name / "data" / "shard.npz").train
        assert sorted(split.data.targets[site.training_rows]) == sorted(stored.targets)
    served = bflnode.load_model(tmp_path / "net" / "site1")
    split.data.inputs.take(split.outside).to_csv(tmp_path / "outside.csv", index=False)
    errors = served.predict(served.read(tmp_path / "outside.csv")).numpy() - split.data.targets[split.outside]
    is_own = split.weights[1] > 0
    explained = 1 - np.mean(errors[is_own] ** 2) / split.data.targets[split.outside][is_own].var()
    rows = scores.score(case, split, delivery, tmp_path / "cache").set_index("site")
    assert rows.loc["site1", "served"] == pytest.approx(100 * explained, abs=0.01)
    assert min(rows["alone"].mean(), rows["pooled"].mean(), rows.loc["union", "fedavg"]) > 20


@pytest.mark.parametrize("partition", ["natural", "random", "label skew"])
def test_outside_samples_are_at_no_site_and_have_each_sites_distribution(partition):
    numbers = np.arange(900)
    data = Dataset(numbers, numbers % 5, tuple("abcde"), np.repeat([0, 1, 2, 3], [300, 280, 220, 100]))
    case = Case("images", "", partition, 100, sites=3)
    split = cases.partition(case, data, seed=1)

    assert sorted(np.concatenate([*split.sites.values(), split.outside])) == list(range(len(split.data.inputs)))
    assert len(set(split.data.inputs)) == len(split.data.inputs)
    assert len(split.sites) == 3
    assert list(cases.partition(case, data, seed=1).data.inputs) == list(split.data.inputs)
    assert list(cases.partition(case, data, seed=2).data.inputs) != list(split.data.inputs)
    outside = split.data.take(split.outside)
    for rows, weights in zip(split.sites.values(), split.weights, strict=True):
        own = split.data.take(rows)
        if partition == "natural":
            assert set(outside.origins[weights > 0]) == set(own.origins)
        if partition == "label skew":
            rates = np.bincount(own.targets, minlength=5) / len(rows)
            assert np.bincount(outside.targets, weights) == pytest.approx(rates)
            assert rates.min() == 0
    if partition == "label skew":
        assert np.bincount(outside.targets, split.union_weights) == pytest.approx(
            np.bincount(split.data.targets[:300]) / 300
        )


def test_partner_class_has_its_recall_and_its_cost_on_the_sites_own_distribution():
    labels, weights = np.array([0, 0, 1, 1, 2, 2, 2, 2]), np.array([0.1, 0.1, 0.4, 0.4, 0, 0, 0, 0])
    served, shared = np.eye(3)[[0, 2, 1, 1, 2, 0, 0, 0]], np.eye(3)[[0, 0, 1, 1, 2, 2, 2, 0]]
    site = nodes.SiteDelivery(np.arange(0), "", served + np.array([0.5, 0, 0]), shared)
    found = scores.partner_class_scores(site, np.array([2]), labels, weights)
    assert found == pytest.approx({"partner_recall": 25, "partner_recall_global": 75, "partner_cost": 10})
    assert scores.partner_class_scores(site, np.array([], int), labels, weights) == {}


def test_logits_follow_the_datasets_classes():
    ordered = nodes.in_class_order(np.array([[1.0, 2.0]]), ("c", "a"), ("a", "b", "c"))
    assert ordered.tolist() == [[2, nodes.UNKNOWN_CLASS_LOGIT, 1]]
    with pytest.raises(cases.ScorecardError, match="a class 'd' that the dataset lacks"):
        nodes.in_class_order(np.zeros((1, 2)), ("a", "d"), ("a", "b"))


def test_fedavg_weights_sites_by_their_samples():
    states = [{"bias": torch.tensor([0.0])}, {"bias": torch.tensor([4.0])}]
    assert references.weighted_mean(states, [3, 1])["bias"].tolist() == [1]


def test_reference_is_trained_again_only_for_other_arguments(tmp_path):
    calls = []

    def train(inputs, rounds):
        calls.append(rounds)
        return inputs * rounds

    arguments = [([1, 2], 2), ([1, 2], 2), ([1, 3], 2), ([1, 2], 3)]
    found = [references.cached(tmp_path, train, np.array(inputs), rounds).tolist() for inputs, rounds in arguments]
    assert (found, calls) == ([[2, 4], [2, 4], [2, 6], [3, 6]], [2, 2, 3])


def test_gains_are_over_the_baseline_that_is_better_in_the_mean_and_count_losing_sites():
    runs = [
        invented_run("chile", split, served=53, alone_boosting=52 + 3 * shift) for split, shift in enumerate((-1, 0, 1))
    ]
    assert report.served_table(pd.concat(runs)).splitlines()[2:] == [
        "| `chile` † | accuracy | 52.0 | 53.0 | 50.0 | +1.0 ± 1.7 | 2 of 6 | -2.0 |"
    ]


def test_summary_marks_the_cases_for_tuning_and_says_what_is_missing():
    runs = [invented_run("signs", served=55), invented_run("solar", served=45).assign(missed_updates=1)]
    lines = report.summary(pd.concat(runs)).splitlines()
    assert set(lines) > {
        "| `signs` † | accuracy | 50.0 | 55.0 | 50.0 | +5.0 | 0 of 2 | +5.0 |",
        "| `solar` | accuracy | 50.0 | 45.0 | 50.0 | -5.0 | 2 of 2 | -5.0 |",
        "Incomplete: these are 2 of 54 runs.",
        "Some sites' updates were not aggregated in: solar.",
        "Measured at commit abc, in 2 CPU minutes.",
    }


def test_command_resumes_after_an_interrupt_or_a_failure_and_repeats_other_commits(tmp_path, monkeypatch):
    (tmp_path / "chile.csv").touch()
    monkeypatch.setitem(CASES, "chile", replace(CASES["chile"], file="chile.csv"))
    measured, faults = [], {("default", 1): KeyboardInterrupt(), ("0", 1): cases.ScorecardError("no node")}

    def measure(name, variant, seed, *_):
        if (variant, seed) in faults:
            raise faults.pop((variant, seed))
        measured.append((variant, seed))
        return invented_run(name, seed, variant)

    def run(commit, *words):
        measured.clear()
        monkeypatch.setattr(command, "current_commit", lambda: commit)
        return invoke(tmp_path, "--case", "chile", *words).exit_code, list(measured)

    monkeypatch.setattr(command, "measure", measure)
    assert run("01") == (130, [("default", 0), ("0", 0)])
    assert run("01") == (1, [("default", 1), ("default", 2), ("0", 2)])
    assert run("02") == (0, [("0", 1)])
    assert run("02", "--repeat", "--split", "1") == (0, [("default", 1)])
    stored = report.read_rows(tmp_path / "scores.csv")
    assert list(stored["commit"]) == ["01", "01", "02", "02", "01", "01"] * 2


def test_confirmation_cases_run_only_on_request_and_missing_data_names_its_command(tmp_path):
    assert "solar only confirms: add --confirm" in invoke(tmp_path, "--case", "solar").stderr
    default, everything = invoke(tmp_path).stderr, invoke(tmp_path, "--confirm").stderr
    assert f"benchmarks.prepare_data SOURCES {tmp_path} scorecard banking77" in default
    added = [name for name, case in cases.BOTH_SIZES.items() if case.file in everything and case.file not in default]
    assert added == ["clothing", "solar", "insurance", "wages", "crashes", "packages", "garments"]


def test_picture_shows_the_default_runs_with_losses_ties_and_confirmation_cases(tmp_path, monkeypatch):
    figures = []
    monkeypatch.setattr(picture.Figure, "savefig", lambda figure, *_, **__: figures.append(figure))
    runs = [invented_run("signs", served=55), invented_run("solar", served=45), invented_run("chile")]
    for run in (*runs, invented_run("chile", variant="0", served=99)):
        report.store_run(tmp_path / "scores.csv", run.assign(commit="abc"))

    report.draw(tmp_path / "scores.png", report.read_rows(tmp_path / "scores.csv"))

    numbers, bars = figures[0].axes
    served = [(text.get_text(), text.get_color()) for text in numbers.texts if text.get_weight() == "bold"]
    assert [pair for pair in served if pair[0][0].isdigit()] == [
        ("55.0", picture.GAIN),
        ("45.0", picture.LOSS),
        ("50.0", picture.INK),
    ]
    assert [one.patches[0].get_width() for one in bars.containers if hasattr(one, "patches")] == [5, -5, 0]
    assert len(numbers.patches) == 1  # the shade of solar


@pytest.mark.parametrize("partition", ["natural", "random"])
def test_large_case_has_its_sizes_and_shares_no_sample(partition):
    numbers = np.arange(900)
    data = Dataset(numbers, numbers % 2, ("a", "b"), np.repeat([0, 1, 2], [100, 500, 300]))
    split = cases.partition(Case("images", "", partition, sizes=(400, 100, 20)), data, seed=0)

    assert [len(rows) for rows in split.sites.values()] == [400, 100, 20]
    assert (len(split.outside), sorted(split.data.inputs)) == (380, list(numbers))
    if partition == "natural":
        assert [set(split.data.origins[rows]) for rows in split.sites.values()] == [{1}, {2}, {0}]


@pytest.mark.slow
def test_large_table_gets_the_model_that_auto_chooses(tmp_path, monkeypatch):
    table = pd.DataFrame(np.random.default_rng(0).normal(size=(6000, 2)).round(3), columns=["x", "y"])
    table.assign(outcome=np.where(table["x"] * table["y"] > 0, "yes", "no")).to_csv(tmp_path / "xor.csv", index=False)
    monkeypatch.setitem(LARGE_CASES, "diamonds", Case("table", "xor.csv", "random", sizes=(4000, 800, 200)))
    monkeypatch.setattr("bflnode.node.testnets.auto.choice.TREE_ROUNDS", 12)

    result = invoke(tmp_path, "--case", "diamonds", "--split", "0")

    assert result.exit_code == 0, result.output
    largest = report.read_rows(tmp_path / "scores.csv").query("site == 'site0'").set_index("variant")
    assert largest["rounds"].to_dict() == {"auto": 12, "default": 8, "0": 15}
    assert largest.loc["auto", ["result", "served", "alone_boosting"]].min() > 95
    assert largest.loc[["default", "0"], ["result", "alone"]].max(axis=None) < 60, "no linear model learns XOR"


def test_large_cases_compare_with_the_largest_site_and_the_better_baseline():
    runs = []
    for split, shift in enumerate((-1, 0, 1)):
        unequal = invented_run("diamonds", split, "auto").assign(site=["site0", "site1"], alone=[52, 20])
        runs += [
            unequal.assign(served=52),
            invented_run("bikes", split, "auto", result=49 + shift, pooled=52),
            invented_run("covertype", split, "auto", result=62, alone_boosting=55, pooled=63),
        ]
    assert set(report.summary(pd.concat(runs)).splitlines()) > {
        "| `covertype` † | 2,400 | accuracy | 55.0 | 62.0 | 63.0 | +7.0 ± 0.0 | -1.0 ± 0.0 |",
        "| `bikes` † | 2,750 | accuracy | 50.0 | 49.0 | 52.0 | -1.0 ± 0.6 | -3.0 ± 0.6 |",
        "| `diamonds` † | 24,000 to 1,200 | accuracy | 52.0 | 49.0 | 49.0 | -3.0 ± 0.0 | +0.0 ± 0.0 |",
        "| `diamonds` † | +0.0 ± 0.0 | +31.0 ± 0.0 |",
    }
