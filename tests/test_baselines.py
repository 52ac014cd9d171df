"""The comparison with baselines gives all methods the same training, tunes on its own seed, and resumes."""

from collections import Counter
from dataclasses import replace
from math import log

import numpy as np
import pytest

from benchmarks import baselines, evidence_tables, result_tables, served_model
from bflnode.fl.data.samples import Shard
from bflnode.fl.simulation.population import load_data
from bflnode.fl.train import eager, personalisation, sampling, settings, trainer


@pytest.mark.slow
@pytest.mark.parametrize("method", [*baselines.METHODS, result_tables.NO_REFIT])
def test_every_method_takes_the_steps_and_image_shifts_of_the_default(method, monkeypatch):
    digits = load_data("digits", None).train
    images = replace(digits, inputs=digits.inputs.repeat(2, axis=2).repeat(2, axis=3))
    small, large, test = map(images.take, np.split(np.arange(40), [10, 30]))
    steps, shifts, sizes = Counter(), Counter(), []

    def spy(owner, name, record):
        original = getattr(owner, name)
        monkeypatch.setattr(owner, name, lambda *arguments: record(arguments[0]) or original(*arguments))

    spy(trainer, "_train_alone", lambda fit: sizes.append(len(fit.data)))
    spy(eager, "step", lambda _: steps.update(sizes[-1:]))
    spy(sampling.RandomShifts, "__call__", lambda _: shifts.update(sizes[-1:]))
    options = {"architecture": "cnn", "rounds": 2, "training": {"batch_size": 4, "learning_rate": 0.003}}

    found = baselines.train_and_predict([Shard(small, test), Shard(large, test)], method, 1, options)

    # By the number of samples: the small site adds two epochs of three steps, and only the large one shifts images.
    exceptions = {
        "local": ({10: 300 + 21, 20: 300 + 25}, {10: 300, 20: 300 + 25}),
        "centralised": ({30: 2 * 48}, {30: 2 * 48}),  # 21 + 25, in whole epochs of eight
    }
    assert (steps, shifts) == exceptions.get(method, ({10: 2 * 21, 20: 2 * 25}, {20: 2 * 25}))
    assert found["steps"] == steps.total() / 2


@pytest.mark.slow
def test_only_the_personalised_models_differ_without_the_refit(monkeypatch):
    monkeypatch.setattr(personalisation, "MAX_MISFIT", -1)  # every site refits
    shards = baselines.Case("two", 1.0, samples=100, sites=2).shards(load_data("digits", None), 1)

    default, without = (
        baselines.train_and_predict(shards, method, 1, {"rounds": 2}) for method in ("default", result_tables.NO_REFIT)
    )

    assert [name for name in default if not np.array_equal(default[name], without[name])] == ["personalised"]


def test_a_rival_with_fewer_steps_than_the_default_ends_the_comparison():
    default, rival = ({"case": "a", "seed": 1, "method": method, "steps": 200} for method in ("default", "fedavg"))
    baselines.require_equal_steps([default, rival])

    with pytest.raises(SystemExit, match="a: fedavg took 50 steps per site, and the default 200"):
        baselines.require_equal_steps([default, rival | {"steps": 50}])


@pytest.mark.slow
@pytest.mark.parametrize("method", ["default", "fedavg", "fedrod", "centralised"])
def test_the_result_includes_the_last_round_and_is_scored_on_all_sites(method):
    first, second = baselines.Case("two", 0.0, samples=400, sites=2).shards(load_data("digits", None), 1)
    mislabelled = replace(second, test=replace(second.test, labels=(second.test.labels + 1) % 10))

    found = baselines.train_and_predict(
        [first, mislabelled], method, 1, {"rounds": 1, "training": {"learning_rate": 0.01}}
    )

    assert 35 < found["accuracy"] < 55


@pytest.mark.parametrize(
    ("best", "tried"),
    [
        (0.003, [0.001, 0.003, 0.01]),
        (0.03, [0.001, 0.003, 0.01, 0.03, 0.1]),
        (1e-9, [0.00001, 0.00003, 0.0001, 0.0003, 0.001, 0.003, 0.01]),
    ],
)
def test_the_grid_grows_until_it_encloses_the_best_rate(best, tried):
    assert sorted(baselines.search_rates(lambda rate: -abs(log(rate / best)), 0.003)) == tried


def test_the_table_leaves_out_tuning_runs_and_names_a_rate_at_the_edge(tmp_path):
    scores = dict.fromkeys(result_tables.BASELINE_COLUMNS, ("50,20", "50,20"))
    scores |= {"default": ("60,40", "80,40"), "local": ("61,10", "83,10"), "centralised": ("90,90", "90,90")}
    scores["no-refit"] = ("60,40", "78,40")
    rows = [f"a,{method},{seed},0.01,{pair},200" for method in scores for seed, pair in enumerate(scores[method], 1)]
    grids = {"default": (0.003, 0.01, 0.03), "paa": (0.003, 0.01)}
    rows += [f"a,{method},0,{rate},0,0,0" for method in grids for rate in grids[method]]
    (tmp_path / "baselines-made.csv").write_text("\n".join(("case,method,seed,rate,served,result,steps", *rows)))
    cases = result_tables.baseline_cases([tmp_path / "baselines-made.csv"])

    assert result_tables.baselines(cases).splitlines()[2] == (
        "| a | 50.0 (20.0) | 70.0 (40.0) | 50.0 (20.0), rate at the grid's edge | 50.0 (20.0) | 50.0 (20.0) "
        "| 50.0 (20.0) | 72.0 (10.0) | 90.0 (90.0) | -2.0 ± 1.0 | +20.0 ± 0.0 |"
    )
    headline, *tables = evidence_tables.rivals([tmp_path]).split("\n\n")
    assert "FedAvg's by +20.0 to +20.0 points, and from the best\nalternative's by -2.0 to -2.0 points" in headline
    assert [table.splitlines()[2] for table in tables] == [
        "| a | 70.0 | 50.0 | 50.0 PAA | 72.0 | +20.0 ± 10.0 | -2.0 ± 1.0 | -22.0 ± 11.0 | -3.0 ± 2.0 |",
        "| a | 40.0 | 20.0 | +20.0 ± 0.0 | +20.0 ± 0.0 |",
        "| a | 200 | 200 | 200 | 200 | 200 | 200 |",
    ]


@pytest.mark.slow
def test_an_interrupted_comparison_repeats_no_run_and_scores_the_tuned_rates(tmp_path, monkeypatch, capsys):
    case = baselines.Case("two sites", 1.0, samples=100, sites=2)
    monkeypatch.setitem(baselines.PARTS, "digits", replace(baselines.PARTS["digits"], cases=[case]))
    monkeypatch.setattr(baselines, "SEEDS", (1, 2))
    monkeypatch.setattr(baselines, "RATES", (0.001, 0.003, 0.01))
    monkeypatch.setattr(served_model, "ROUNDS", 1)
    monkeypatch.setattr(settings, "WARM_UP_STEPS", 20)
    train, runs, command = baselines.train_and_predict, [], [str(tmp_path), "--parts", "digits"]

    def interrupted_once(shards, *run):
        runs.append(repr(run))
        if len(runs) == 5:
            raise KeyboardInterrupt
        return train(shards, *run)

    monkeypatch.setattr(baselines, "train_and_predict", interrupted_once)
    with pytest.raises(KeyboardInterrupt):
        baselines.main(command)
    baselines.main(command)

    assert Counter(runs) - Counter(set(runs)) == {runs[4]: 1}
    assert "| digits, two sites | 0.001 |" in capsys.readouterr().out
    (stored,) = result_tables.baseline_cases([tmp_path / "baselines-digits.csv"])
    for method in baselines.METHODS:
        tuning = {float(run["rate"]): float(run["served"]) for run in stored.runs[method] if run["seed"] == "0"}
        assert tuning[stored.rate(method)] == max(tuning.values()) > min(tuning.values())


def test_missing_data_is_named_before_any_run(tmp_path, capsys):
    with pytest.raises(SystemExit):
        baselines.main([str(tmp_path)])

    assert "the part cifar10 needs --cifar10" in capsys.readouterr().err
    assert not list(tmp_path.iterdir())
