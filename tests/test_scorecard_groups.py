"""The scorecard's grouped cases: their partitions, a small run on scikit-learn's digits, and invented scores."""

import json
from dataclasses import replace

import numpy as np
import pandas as pd
import pytest
from click.testing import CliRunner
from sklearn.datasets import load_digits

from benchmarks.scorecard import group_report, group_scores, groups
from benchmarks.scorecard.cases import Dataset, ScorecardError
from benchmarks.scorecard.grouped_cases import GROUPED_CASES, GroupedCase, grouped_partition
from benchmarks.scorecard.nodes import Update


def invoke(folder, *words):
    return CliRunner().invoke(groups.main, [str(folder), *words])


def invented_run(case, seed=0, **given):
    scores = dict.fromkeys(["served", "result", "alone", "fedavg_all", "fedavg_groups"], 50.0)
    scores |= {"fedavg_all_tuned": 0.0, "fedavg_groups_tuned": 0.0, "found_round": None, "has_lasting_split": False}
    facts = {"model": "mlp", "updates": 100, "left_out": 0, "label_warnings": 0, "clusters": "", "cpu_s": 1}
    return {"case": case, "seed": seed, "definition": repr(GROUPED_CASES[case]), **scores, **facts, **given}


@pytest.mark.parametrize("shift", ["natural", "rotation", "labels", "half the labels"])
@pytest.mark.parametrize("partition", ["random", "label skew"])
def test_outside_samples_are_at_no_site_and_have_the_shift_of_the_sites_group(shift, partition):
    numbers = np.arange(1, 2001)
    images = np.zeros((len(numbers), 1, 2, 2), int)
    images[:, 0, 0, 0] = numbers
    data = Dataset(images, numbers % 6, tuple("abcdef"), numbers // 1001)
    case = GroupedCase(file="", groups="00011", shift=shift, partition=partition, samples=40, size_ratio=4)
    split = grouped_partition(case, data, seed=1)

    ids, corners = (reduce(split.data.inputs.reshape(-1, 4), axis=1) for reduce in (np.max, np.argmax))
    held = ids[np.concatenate(list(split.sites.values()))]
    assert len(set(held) - set(ids[split.outside])) == len(held)
    assert sorted(map(len, split.sites.values())) == [20, 28, 40, 57, 80]
    for rows, weights, group in zip(split.sites.values(), split.weights, split.groups, strict=True):
        own = np.concatenate([rows, split.outside[weights > 0]])
        assert set(corners[own]) == {2 * group if shift == "rotation" else 0}
        assert shift != "natural" or set(ids[own] // 1001) == {group}
        meanings = set(zip(ids[own] % 6, split.data.targets[own], strict=True))
        assert len(meanings) == len(set(ids[own] % 6))
        if partition == "random":
            changed = sum(before != after for before, after in meanings)
            assert changed == group * {"labels": 6, "half the labels": 3}.get(shift, 0)
        else:
            rates = np.bincount(split.data.targets[rows], minlength=6) / len(rows)
            assert np.bincount(split.data.targets[split.outside], weights) == pytest.approx(rates)
    with pytest.raises(ScorecardError, match="samples left for a site"):
        grouped_partition(replace(case, samples=400), data, seed=1)


@pytest.mark.parametrize(
    ("clusters", "found"),
    [
        ("0000 0011 1100", 2),
        ("0011 0000 0011", 3),
        ("0011 0-11 0011", 1),
        ("0011 00--", None),
        ("0011 0012", None),
        ("0011 0111", None),
    ],
)
def test_groups_are_found_from_the_round_after_which_the_clusters_equal_them(clusters, found):
    rounds = [[Update(None if one == "-" else int(one), False) for one in text] for text in clusters.split()]
    assert group_scores.found_round(rounds, (0, 0, 1, 1)) == found


def test_tables_take_the_better_reference_by_its_mean_and_count_splits_and_false_alarms():
    runs = [
        invented_run("scripts", 0, served=58, fedavg_groups=64, fedavg_groups_tuned=59, found_round=5, left_out=9),
        invented_run("scripts", 1, served=60, fedavg_groups=54, fedavg_groups_tuned=61, found_round=6),
        *(invented_run("pacs-pairs", seed, served=48, fedavg_all=40, fedavg_groups=45) for seed in (0, 1)),
        invented_run("skew-four", has_lasting_split=True, label_warnings=1),
    ]
    assert set(group_report.summary(pd.DataFrame(runs).assign(commit="abc")).splitlines()) > {
        "| `scripts` † | 50.0 | 50.0 | 60.0 | 59.0 | +9.0 ± 1.0 | -1.0 ± 0.0 | 50.0 | 5, 6 |",
        "| `pacs-pairs` † | 50.0 | 40.0 | 45.0 | 48.0 | -2.0 ± 0.0 | +3.0 ± 0.0 | 50.0 | never, never |",
        "| `skew-four` † | 50.0 | 50.0 | 1 of 1 |",
        "| `scripts` † | 200 | 4.5 | 0.0 |",
        "| all 3 cases | 500 | 1.8 | 0.2 |",
    }


def test_command_resumes_each_label_and_compares_two_in_pairs(tmp_path, monkeypatch):
    (tmp_path / "groups").mkdir()
    (tmp_path / "groups" / "scripts.npz").touch()
    measured, faults = [], {1: KeyboardInterrupt()}

    def measure(name, seed, *_, on_nodes):
        if seed in faults:
            raise faults.pop(seed)
        measured.append(seed)
        return invented_run(name, seed, served=50 + 10 * seed + 2 * on_nodes)

    def run(*words):
        return invoke(tmp_path, "--case", "scripts", *words)

    monkeypatch.setattr(groups, "measure", measure)
    monkeypatch.setattr(groups, "current_commit", lambda: "abc")
    assert (run().exit_code, run().exit_code, measured) == (130, 0, [0, 1, 2])
    assert "the label abc has runs on experiments" in run("--nodes").stderr
    assert "the label old has none of these runs" in run("--against", "old").stderr
    compared = run("--nodes", "--label", "real", "--against", "abc").stdout
    assert "| `scripts` † | 3 | 60.0 | +2.0 ± 0.0 | 50.0 | +0.0 ± 0.0 |" in compared
    monkeypatch.setattr(groups, "current_commit", lambda: "abc+")
    assert "uncommitted changes" in run().stderr


def test_confirmation_cases_run_only_on_request_and_label_skew_has_forty_runs(tmp_path):
    default, everything = (groups.selected_runs((), (), confirm) for confirm in (False, True))
    assert {name for name, _ in set(everything) - set(default)} == {"speakers", "clothing-labels"}
    assert len(groups.selected_runs(("skew-*",), (), False)) == 40
    assert "speakers only confirms: add --confirm" in invoke(tmp_path, "--case", "speakers").stderr
    assert "benchmarks.prepare_data SOURCES" in invoke(tmp_path, "--label", "new").stderr


@pytest.mark.slow
def test_small_case_with_two_label_conventions_is_scored_in_this_process(tmp_path, monkeypatch):
    pixels, labels = load_digits(return_X_y=True)
    images = (15 * pixels).astype(np.uint8).reshape(-1, 1, 8, 8)
    np.savez(tmp_path / "digits.npz", inputs=images, outcome=[f"digit{label}" for label in labels])
    case = GroupedCase(file="digits.npz", groups="0011", shift="labels", model="mlp")
    for cases in (GROUPED_CASES, group_report.ALL_CASES):
        monkeypatch.setitem(cases, "scripts", case)

    result = invoke(tmp_path, "--case", "scripts", "--seed", "0", "--label", "test")

    assert result.exit_code == 0, result.output
    run = json.loads((tmp_path / "groups" / "runs" / "test" / "scripts-0.json").read_text())
    assert min(run["served"], run["alone"], run["fedavg_groups"], run["fedavg_groups_tuned"]) > 75
    assert max(run["result"], run["fedavg_all"]) <= 50, "one model cannot follow both conventions"
    assert (run["updates"], run["has_lasting_split"], run["clusters"][-4:]) == (40, True, "0011")
    assert run["found_round"] <= 5
