"""A report says which seeds, rounds, samples and models its figures cover."""

import shutil
from dataclasses import replace
from math import isnan

import pytest

from bflnode.node.experiments import report as report_module
from bflnode.node.experiments.comparison import compare
from bflnode.node.experiments.report_figures import _figures
from bflnode.storage.home_lock import HomeLock

from .test_own_rules import make as make
from .test_own_rules import run
from .test_report import invoke
from .test_what_ran import BATCH_NORM, report
from .test_what_ran import recipe as recipe

SMALL = {"rounds": 2, "clients": 4}


def section(text, heading):
    return text.partition(f"## {heading}")[2].partition("\n## ")[0]


def diverge(folder, name):
    (files,) = (folder.run(plan) for plan in folder.plans if plan.name == name)
    files.save(replace(files.state(), round=1, divergence="NaN"))


@pytest.mark.slow
def test_tables_and_figures_mark_missing_and_diverged_seeds(make):
    pytest.importorskip("matplotlib", reason="the extra `experiments` isn't installed")
    attack = {"name": ["sign-flip"], "share": [0, 0.25, 0.5]}
    folder = run(make(None, ["fedavg"], seeds=[1, 2], attack=attack, **SMALL))
    assert not any(mark in report(folder)[0] for mark in ("(n = ", "cover only"))

    shutil.rmtree(folder.path / "runs" / "fedavg-alpha0.5-no-attack-seed2")
    for seed in (1, 2):
        diverge(folder, f"fedavg-alpha0.5-sign-flip-share0.25-seed{seed}")
    text, _ = report(folder)
    figures = dict(_figures(compare(folder)))

    rows = [line for line in section(text, "Further metrics").splitlines() if line.startswith("| fedavg")]
    assert [(row.count("(n = 1)"), row.count("diverged (2 of 2)")) for row in rows] == [(5, 0), (0, 5), (0, 0)]
    assert "cover only 3 of 6 runs of fedavg" in section(text, "Communication")
    by_round, by_share = (
        figures[name].axes[0] for name in ("received-alpha0.5-no-attack", "received-by-share-alpha0.5-sign-flip")
    )
    assert by_round.get_legend_handles_labels()[1] == ["fedavg (n = 1)"]
    assert by_share.get_legend_handles_labels()[1] == ["fedavg (n = 1 at 0 %; diverged at 25 %)"]
    assert [isnan(value) for value in by_share.lines[0].get_ydata()] == [False, True, False]


@pytest.mark.slow
@pytest.mark.parametrize("has_batch_norm", [True, False])
def test_a_recipes_report_names_its_samples_and_the_reestimation_of_batch_norm(make, recipe, has_batch_norm):
    source = BATCH_NORM if has_batch_norm else BATCH_NORM.replace("nn.BatchNorm2d(4), ", "")
    data = {"samples": 200, "test_samples": 120}

    text, _ = report(run(make(None, ["fedavg"], recipe=recipe(source), data=data, **SMALL), jobs=2))

    assert ("In fedavg, clients re-estimated BatchNorm's running statistics" in text) is has_batch_norm
    assert "training sets come from 200 samples" in text
    assert "The local test sets come from 38 samples; the global one has 30." in text


def test_a_report_shows_one_snapshot_while_runs_go_on(make, monkeypatch):
    folder = run(make(None, ["fedavg"], seeds=[1, 2], **SMALL), stop_after=1)
    before = report(folder)
    with HomeLock(folder.path):
        assert "The experiment is still running" in report(folder)[0]

    def compare_and_go_on(*arguments):
        comparison = compare(*arguments)
        run(folder)
        return comparison

    monkeypatch.setattr(report_module, "compare", compare_and_go_on)

    assert report(folder) == before
    assert "0 of 2 runs are done" in before[0]
    assert "2 of 2 runs are done" in report(folder)[0]


def test_a_grown_experiment_says_how_many_runs_it_reused(make, tmp_path):
    def output(seeds):
        folder = make(None, ["fedavg"], seeds=seeds, **SMALL)
        return invoke("run", str(tmp_path / "x.toml"), "-o", str(folder.path)).output

    assert "reused" not in output([1])
    assert "reused 1 of 2 runs" in output([1, 2])


def test_the_stored_model_is_the_one_that_a_further_round_would_score(make):
    short, longer = (make(None, ["fedavg"], into=f"{rounds}", rounds=rounds, clients=4) for rounds in (2, 3))
    stored, last = (run(one).run(one.plans[0]).state() for one in (short, longer))

    assert set(stored.received.values()) == set(last.given.values()) != set(stored.given.values())
    models = (short.run(short.plans[0]).path / "models").iterdir()
    assert {path.stem for path in models} == set(stored.received.values())
