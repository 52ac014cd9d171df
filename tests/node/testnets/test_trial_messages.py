"""A trial's warnings, and the commands that they advise."""

import re

import pytest

from bflnode.node.api.task_kinds import report_keys
from bflnode.node.privacy.guarantee import epsilon_asked, has_exact_sums
from bflnode.node.testnets.trial_summary import absence_lines, embedding_cache_text, is_class_count, noise_text
from tests.node.command_line import run
from tests.node.testnets.auto.trials import created, task_of, write_photos, write_table


def test_rounds_count_as_missed_also_after_the_task_dropped_the_site():
    present = {"node": "b", "exclusion": "none"}
    own = [[{"node": "a", "exclusion": "none"}], [{"node": "a", "exclusion": "no_commit"}], []]
    report = {
        "rounds": [{"number": at, "aggregator": "b", "payments": [present, *one]} for at, one in enumerate(own, 1)],
        "balances": [{"node": "a"}, {"node": "b"}],
        "models": {"a": {"scores": [{"kind": "global", "round": 3}, {"kind": "personalised", "round": 1}]}},
    }

    assert absence_lines(report) == ["Warning: a missed 2 of 3 rounds. Its personalised model is from round 1."]


def test_only_a_trial_with_an_encoder_names_the_cache(monkeypatch, tmp_path):
    monkeypatch.setenv("BFLNODE_EMBEDDINGS", str(tmp_path))
    report = {"options": {"encoder": "", "agreed": {}}, "chain": {"model": "linear/1x1x512/6"}}
    assert embedding_cache_text(report) == ""
    report["chain"]["model"] = "resnet18 + linear/1x1x512/6"

    assert str(tmp_path) in embedding_cache_text(report)


@pytest.mark.slow
def test_a_stopped_trial_advises_resume_and_its_class_counts_are_no_warning(tmp_path):
    testnet = created(tmp_path / "net", *write_photos(tmp_path / "photos"), "-v", 2)

    assert sum(map(is_class_count, testnet.samples["notes"])) == 1
    assert "bflnode testnet resume" in " ".join(run("model", "list", "--home", testnet.homes[0].root).output.split())


@pytest.mark.slow
def test_the_advised_option_makes_trees_wait_for_all_sites(tmp_path, caplog):
    options = (*write_table(tmp_path / "parts.csv", 250), "--architecture", "trees", "-v", 5)
    created(tmp_path / "first", *options)
    advised = re.search(r"give a trial (\S+) (\d+)", caplog.text).groups()

    assert task_of(created(tmp_path / "second", *options, *advised)).specification.clients_min == 5


@pytest.mark.slow
@pytest.mark.parametrize(("architecture", "warns"), [("trees", True), ("mlp", False)])
def test_the_short_report_warns_of_exact_sums_whatever_the_privacy_text_says(tmp_path, architecture, warns):
    options = (*write_table(tmp_path / "parts.csv", 250), "--architecture", architecture, "--epsilon", 0)
    task = task_of(created(tmp_path / "net", *options, "-v", 3))
    chain = {**report_keys(task), "epsilon": epsilon_asked(task.terms), "privacy": "Other words."}

    assert has_exact_sums(task.terms) == noise_text({"chain": chain}).startswith("No differential privacy") == warns


@pytest.mark.parametrize(
    ("method", "options", "sites", "is_limited"),
    [
        ("DP-SGD", {"data": "rows.csv"}, 2, True),
        ("DP-SGD", {"data": "rows.csv"}, 1, False),
        ("DP-SGD", {"data": "rows.csv", "address": "192.0.2.7"}, 2, False),
        ("Newton's method", {"data": "rows.csv"}, 2, False),
    ],
)
def test_gradient_training_on_seeded_parts_has_no_guarantee_for_the_whole_dataset(method, options, sites, is_limited):
    chain = {"epsilon": 2, "trains_locally": method == "DP-SGD"}
    report = {"chain": chain, "options": {"agreed": {}, **options}, "models": [{}] * sites}
    assert ("not for the whole dataset" in noise_text(report)) == is_limited
