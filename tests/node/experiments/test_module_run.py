"""Experiments with a recipe that leaves the training to bflnode."""

import shutil
import subprocess
import sys

import pytest

from bflnode.fl.data.partition import Spread, iid, shards_of
from bflnode.fl.loaders.datasets import load_digits, save_shard
from bflnode.fl.methods.registry import methods
from bflnode.node.experiments.file import METHODS_WITH_CLASSES, ExperimentError
from bflnode.node.experiments.module_run import ModuleRun
from bflnode.node.experiments.report import write_report
from bflnode.node.experiments.results import read_table
from bflnode.node.experiments.run import Workers, run_experiment
from bflnode.node.experiments.store import describe, open_folder
from tests.fl.recipes.modules import CLASSIFIER, SEGMENTER, SIGNALS, module_recipe
from tests.node.experiments.test_recipe_run import CACHING, interrupt, make, run

SMALL = {"data": {"samples": 240}, "clients": 3, "training": {"epochs": 4, "learning_rate": 0.03}}
METHODS = sorted(methods().keys() - {"private"})

RUN_AS_WITH_A_GPU = """
import pathlib, sys, torch
from bflnode.node.experiments.run import Workers, run_experiment
from bflnode.node.experiments.store import open_folder

torch.export.export(torch.nn.ReLU(), (torch.zeros(1),))  # from now on, autograd counts devices beside the CPU
run_experiment(open_folder(pathlib.Path(sys.argv[1])), Workers(2), lambda _: None)
"""

COPY_OF_MLP = """
import torch
from torch import nn
from bflnode.fl.models.architectures import architecture

def build_model():
    network = architecture("mlp/1x8x8/10")
    model = network.load(network.initial_weights(1))
    return nn.Sequential(nn.Flatten(), model.representation.hidden, nn.ReLU(), model.decision)
"""


def last_rounds(folder):
    report = write_report([open_folder(folder.path)], folder.path, with_plots=False)
    return {row["method"]: row for row in report["experiments"][0]["last_round"]}


def entries(names):
    return [{"name": name} for name in names]


@pytest.mark.slow
def test_with_every_method_a_renamed_copy_of_a_built_in_network_has_its_results(tmp_path):
    module_recipe(tmp_path / "recipe", COPY_OF_MLP)
    drawn_by_name = {"ifca"}
    settings = SMALL | {
        "methods": entries(sorted({*METHODS} - drawn_by_name)),
        "task": {"clusters": 2},
        "alphas": [0.1],
    }
    own, built_in = (run(make(tmp_path, name or "plain", **settings, recipe=name and "recipe")) for name in ("own", ""))

    ours, theirs = (read_table(folder, "clients.csv", dict) for folder in (own, built_in))
    for column, tolerance in (("loss", 0.01), ("post", 0.02), ("received", 0.02), ("cluster", 0)):
        found, expected = (
            {(row["method"], row["round"], row["client"]): float(row[column] or -1) for row in rows}
            for rows in (ours, theirs)
        )
        assert found == pytest.approx(expected, abs=tolerance), column
    assert read_table(own, "payouts.csv", lambda row: row["gross"]) != []


@pytest.mark.slow
def test_every_method_learns_from_the_recipes_own_dataset_and_reports_without_the_code(tmp_path):
    module_recipe(tmp_path / "recipe", SIGNALS)
    folder = run(make(tmp_path, **SMALL, methods=entries(METHODS)))
    shutil.rmtree(tmp_path / "recipe")

    assert sorted(name for name, row in last_rounds(folder).items() if row["post"]["mean"] > 0.4) == METHODS


@pytest.mark.slow
def test_every_method_without_classes_minimises_the_recipes_own_loss(tmp_path):
    module_recipe(tmp_path / "recipe", SEGMENTER)
    names = [name for name in METHODS if name not in METHODS_WITH_CLASSES]
    last = last_rounds(run(make(tmp_path, **SMALL, methods=entries(names), task={"pay": "shapley"})))

    assert sorted(name for name, row in last.items() if row["post/overlap"]["mean"] > 0.8) == [*names, "task"]


@pytest.mark.slow
@pytest.mark.parametrize(("recipe", "metric"), [(SIGNALS, "post"), (SEGMENTER, "post/overlap")], ids=["head", "loss"])
def test_both_papers_mechanisms_pay_for_a_recipe_and_score_absent_clients(tmp_path, recipe, metric):
    module_recipe(tmp_path / "recipe", recipe)

    folder = run(make(tmp_path, **SMALL, sample=2, methods=entries(["bfln", "wang"])))

    assert [name for name, row in last_rounds(folder).items() if row[metric]["mean"] > 0.4] == ["bfln", "wang"]
    assert {row["method"] for row in read_table(folder, "payouts.csv", dict) if int(row["net"])} == {"bfln", "wang"}
    assert len(list(read_table(folder, "absent.csv", dict))) == 2


@pytest.mark.slow
def test_an_edited_recipe_is_refused_also_when_all_runs_are_done(tmp_path):
    module_recipe(tmp_path / "recipe")
    folder = run(make(tmp_path, rounds=1, methods=entries(["fedavg"])))
    (tmp_path / "recipe" / "more.py").write_text("RATE = 2")

    with pytest.raises(ExperimentError, match="the recipe has changed"):
        run(folder)


@pytest.mark.slow
def test_dropout_depends_neither_on_workers_nor_on_interruptions_and_a_faulty_client_is_screened(tmp_path):
    module_recipe(tmp_path / "recipe")
    attack = {"name": "scale", "share": 0.25, "strength": 100}
    whole, stopped = (make(tmp_path, name, methods=entries(["prior-rows"]), attack=attack) for name in "ab")
    with pytest.raises(KeyboardInterrupt):
        run_experiment(stopped, Workers(), interrupt)

    resumed = run(open_folder(stopped.path), jobs=2)
    assert describe(resumed)["runs"][0]["head"] == describe(run(whole))["runs"][0]["head"]
    assert sum(row["gross"] == "0" for row in read_table(whole, "payouts.csv", dict)) == 2


@pytest.mark.slow
def test_jobs_work_where_the_trial_of_an_own_loss_starts_autograds_device_threads(tmp_path):
    loss = "def loss(outputs, targets):\n    return nn.functional.cross_entropy(outputs, targets)"
    module_recipe(tmp_path / "recipe", CLASSIFIER + loss)
    alone, parallel = (make(tmp_path, name, rounds=1, **SMALL) for name in "ab")

    command = [sys.executable, "-P", "-c", RUN_AS_WITH_A_GPU, parallel.path]
    ended = subprocess.run(command, capture_output=True, text=True, check=False)

    assert ended.returncode == 0, ended.stderr
    assert "continuing with --jobs 1: processes forked from this one cannot train" in ended.stderr
    assert describe(open_folder(parallel.path))["runs"][0]["head"] == describe(run(alone))["runs"][0]["head"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("source", "file"), [(SIGNALS, "{}/data.npz"), (CLASSIFIER, "{}.npz")], ids=["own", "imported"]
)
def test_sites_keep_their_own_data(tmp_path, source, file):
    module_recipe(tmp_path / "recipe", source)
    digits = load_digits()
    for site, shard in zip("ab", shards_of(digits, iid(digits, Spread(clients=8, seed=1))), strict=False):
        (path := tmp_path / "sites" / file.format(site)).parent.mkdir(parents=True, exist_ok=True)
        save_shard(path, shard)
    settings = SMALL | {"clients": 2, "data": {"kind": "sites", "path": "sites"}}
    last = last_rounds(run(make(tmp_path, **settings, methods=entries(["paa", "centralised"]))))

    assert min(row["post"]["mean"] for row in last.values()) > 0.6


@pytest.mark.parametrize(
    ("source", "settings", "reason"),
    [
        (CLASSIFIER, {"methods": entries(["private"])}, "differential privacy cannot be enforced"),
        (CLASSIFIER, {"python": "python3"}, "runs in bflnode's process"),
        (SEGMENTER, {"methods": entries(["fedper"])}, "fedper needs classes"),
        (SEGMENTER, {"recipe_kind": "classifier"}, 'set recipe_kind = "loss"'),
        (CLASSIFIER.replace("64", "65"), {}, "the model fails on torch.float32 inputs"),
        (CLASSIFIER.replace("10", "5"), {}, "the head has 5 outputs"),
        (CLASSIFIER.replace("ReLU", "Relu"), {}, r"failed in recipe.py, line 6 \(AttributeError"),
    ],
    ids=lambda value: value if isinstance(value, str) and "\n" not in value else "",
)
def test_a_run_that_cannot_work_is_refused_with_the_cause(tmp_path, source, settings, reason):
    module_recipe(tmp_path / "recipe", source)
    with pytest.raises(ExperimentError, match=reason):
        run(make(tmp_path, **settings))


@pytest.mark.slow
def test_a_cache_that_mixes_up_clients_is_refused_but_equal_datasets_are_not(tmp_path):
    module_recipe(tmp_path / "recipe", SIGNALS + CACHING)
    with pytest.raises(ExperimentError, match="gives client 1 another client's train data"):
        run(make(tmp_path, **SMALL))
    for site in "ab":
        (tmp_path / "sites" / site).mkdir(parents=True)
        save_shard(tmp_path / "sites" / site / "data.npz", load_digits())
    run(make(tmp_path, "equal", clients=2, rounds=1, training={"epochs": 1}, data={"kind": "sites", "path": "sites"}))


def test_a_recipe_can_ask_for_a_gpu_at_import_without_initialising_cuda(tmp_path, monkeypatch):
    monkeypatch.delenv("PYTORCH_NVML_BASED_CUDA_CHECK", raising=False)
    module_recipe(tmp_path / "recipe", f"{CLASSIFIER}\nimport os\nassert os.environ['PYTORCH_NVML_BASED_CUDA_CHECK']")
    run(make(tmp_path, rounds=1, **SMALL))


TWO_INPUTS = """
import numpy as np, torch
class Net(torch.nn.Sequential):
    def forward(self, top, bottom): return super().forward(torch.cat([top, bottom], 1))
def build_model(): return Net(torch.nn.Linear(64, 10))
def load_data(path, split):
    arrays = np.load(path)
    rows = torch.tensor(arrays[f"x_{split}"]).flatten(1).float()
    return *(rows / rows.max()).chunk(2, 1), arrays[f"y_{split}"]
optimiser = torch.optim.AdamW
"""


@pytest.mark.slow
def test_a_model_with_two_inputs_and_its_own_optimiser_learns(tmp_path):
    module_recipe(tmp_path / "recipe", TWO_INPUTS)
    settings = SMALL | {"methods": entries(["fedavg", "prior-rows"]), "task": {"clusters": 2}, "alphas": [0.1]}
    folder = run(make(tmp_path, "own", **settings, recipe="recipe"))
    accuracies = [float(row["post"]) for row in read_table(folder, "clients.csv", dict)]
    assert sum(accuracies) / len(accuracies) > 0.6


BOUNDED = """
from torch import nn

class Bounded(nn.Linear):
    def forward(self, images):
        assert len(images) <= 8, "out of memory"
        return super().forward(images.flatten(1))

def build_model():
    return Bounded(64, 10)
"""


@pytest.mark.slow
@pytest.mark.parametrize("loss", ["", "loss = nn.CrossEntropyLoss()"])
def test_the_batch_size_also_bounds_evaluation(tmp_path, loss):
    module_recipe(tmp_path / "recipe", BOUNDED + loss)
    settings = SMALL | {"training": {"epochs": 1, "batch_size": 8}, "methods": entries(["fedavg"])}
    assert "fedavg" in last_rounds(run(make(tmp_path, **settings)))


OWN_LOSS_CLASSIFIER = CLASSIFIER + "loss = nn.CrossEntropyLoss()"
FEDAVG = (1000, 0, "SAMPLES")
DEFAULT_METHOD = (1250, 700, "UNIFORM")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("source", "expected", "has_accuracy"),
    [
        (SEGMENTER, FEDAVG, False),
        (OWN_LOSS_CLASSIFIER, DEFAULT_METHOD, True),
    ],
    ids=["segmenter", "classifier"],
)
def test_an_own_loss_has_the_defaults_and_metrics_of_a_node(tmp_path, monkeypatch, source, expected, has_accuracy):
    def record(self):
        start(self)
        task, method = self.chain.task.specification, self._method
        found.append((task.step_permille, task.momentum_permille, task.weighting.name))
        assert (method.server_step, method.momentum) == (task.step_permille / 1000, task.momentum_permille / 1000)

    found, start = [], ModuleRun._open
    monkeypatch.setattr(ModuleRun, "_open", record)
    module_recipe(tmp_path / "recipe", source)
    listed = [{"name": "prior-rows"}, {"name": "prior-rows", "label": "chosen", "momentum": 0.5}]
    settings = {"data": {"samples": 240}, "clients": 3, "rounds": 1, "training": {"epochs": 5}}
    folder = run(make(tmp_path, **settings, methods=listed, task={}))

    assert found == [expected, expected, (expected[0], 500, *expected[2:])]
    assert ("post/auc" in last_rounds(folder)["task"]) == has_accuracy
    assert f"image shifts auto; min_steps {20 if has_accuracy else 100}" in (folder.path / "report.md").read_text()
