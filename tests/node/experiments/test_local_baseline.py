"""An experiment's `local` with `warm_up` is a node's local-only baseline, byte for byte."""

import secrets
from contextlib import ExitStack
from dataclasses import replace

import numpy as np
import pytest
from sklearn.datasets import load_digits

from benchmarks.local_baseline import baseline_accuracy
from benchmarks.scorecard.references import plain_loop
from bflnode.consensus.chain.edition import LATEST_EDITION, rules_of
from bflnode.consensus.chain.terms import terms_in_force
from bflnode.fl.data.manifest import TaskManifest
from bflnode.fl.data.samples import LabelledData, Shard, numbered_classes, save_shard
from bflnode.fl.methods.baselines import LocalOnly
from bflnode.fl.models.architectures import architecture
from bflnode.fl.models.networks import get_tensors
from bflnode.fl.recipes.learner import RecipeConfig, describe, trial
from bflnode.fl.tensors.weights import serialize
from bflnode.fl.train.fitting import TrainingConfig
from bflnode.fl.train.settings import TrainingOptions
from bflnode.node.duties.local_baseline import baseline_job
from bflnode.node.experiments.chain import VirtualChain
from bflnode.node.experiments.file import ExperimentError
from bflnode.node.experiments.report import write_report
from bflnode.node.experiments.run_task import with_task_defaults
from bflnode.node.workers.jobs import RecipeRun, TrainJob
from bflnode.node.workers.learners import learner_for
from tests.fl.encoders.tiny import install_tiny
from tests.fl.recipes.modules import module_recipe
from tests.fl.recipes.tiny import tiny_recipe
from tests.node.experiments.test_recipe_run import make, run

CLASSIFIER = """
from torch import nn

def build_model():
    return nn.Sequential(nn.Flatten(), nn.Linear(64, 16), nn.BatchNorm1d(16), nn.ReLU(), nn.Linear(16, 10))
"""

SMALL = {
    "recipe": "",
    "data": {"samples": 140, "test_samples": 30},
    "clients": 2,
    "rounds": 3,
    "training": {},
    "methods": [{"name": "local", "warm_up": True}],
}


def simulate(folder, monkeypatch):
    """Run an experiment; returns its ledger's task, and client 0's input and update in each round of `local`."""
    tasks, rounds, work, open_chain = [], [], LocalOnly.work, VirtualChain.open

    def recorded_work(method, local):
        update = yield from work(method, local)
        if local.client == 0:
            rounds.append((local, update))
        return update

    def recorded_open(chain, clients):
        open_chain(chain, clients)
        tasks.append(chain.task)

    monkeypatch.setattr(LocalOnly, "work", recorded_work)
    monkeypatch.setattr(VirtualChain, "open", recorded_open)
    run(folder)
    return tasks[0], rounds


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["built-in", "other strategy", "shifts", "own classifier", "encoder head"])
def test_a_node_and_an_experiment_train_the_same_baseline(tmp_path, monkeypatch, kind):
    settings = {
        "built-in": {"task": {"training": {"learning_rate": 0.003}}},
        "other strategy": {"task": {"rule": "paa"}},
        "shifts": {"task": {"image_shifts": "on", "min_steps": 13}},
        "own classifier": {"task": {}, "recipe": "recipe"},
        "encoder head": {"task": {}, "data": {"samples": 30, "test_samples": 20}, "alphas": [0]},
    }[kind]
    module_recipe(tmp_path / "recipe", CLASSIFIER)
    if kind == "encoder head":
        settings["encoder"] = install_tiny("dinov2", tmp_path, monkeypatch).name
    task, rounds = simulate(make(tmp_path, "run", **SMALL | settings), monkeypatch)
    specification, model, data = task.specification, tmp_path / "baseline.safetensors", tmp_path / "site.npz"
    terms = terms_in_force(task.terms, rules_of(LATEST_EDITION))
    assert len(rounds) == 3
    first, _ = rounds[0]
    model.write_bytes(serialize(first.received))
    save_shard(data, first.shard)
    job = TrainJob(
        specification.architecture,
        str(model),
        str(data),
        str(model),
        specification.epochs,
        specification.batch_size,
        specification.learning_rate_micro / 10**6,
    )
    with ExitStack() as stack:
        if kind == "own classifier":
            installation = stack.enter_context(trial(tmp_path / "recipe"))
            spec, _ = describe(installation, RecipeConfig(device="cpu"))
            manifest = TaskManifest(recipe=spec).to_bytes()
            job = replace(job, architecture_id=spec.architecture_id, manifest=manifest, recipe=RecipeRun(installation))
        for local, update in rounds:
            seed = local.config.seed
            monkeypatch.setattr(secrets, "randbits", lambda _, seed=seed: seed)  # a recipe's seed is secret
            current = baseline_job(replace(job, seed=seed), terms, is_first=local.round == 1)
            learner_for(current).train(current, lambda *_: None, 1)
            assert model.read_bytes() == serialize({name: update.kept[name] for name in local.received})
            assert model.with_suffix(".personal").read_bytes() == serialize(get_tensors(update.model.classifier))


@pytest.mark.slow
def test_baseline_is_as_accurate_as_a_plain_loop(tmp_path):
    """Label smoothing overfits noisy images."""
    digits, network = load_digits(), architecture("mlp/1x16x16/10")
    images = np.kron(digits.images[:, None] / 16, np.ones((2, 2)))
    images = (images + np.random.default_rng(0).normal(0, 0.4, images.shape)).clip(0, 1).astype(np.float32)
    data = LabelledData(images, digits.target, numbered_classes(10))
    site = Shard(data.take(np.arange(100)), data.take(np.arange(100, len(data))))

    outputs = plain_loop(site.train.inputs, site.train.labels, network.id, site.test.inputs)
    plain = np.mean(outputs.argmax(axis=1) == site.test.labels)

    assert baseline_accuracy(network, site, tmp_path) > plain - 0.015


@pytest.mark.parametrize(
    ("name", "local_training", "version", "steps"),
    [
        ("mlp", "regularised", 2, 1000),
        ("mlp", "regularised", 1, 300),
        ("mlp", "plain", 2, 300),
        ("convnet", "regularised", 2, 300),
    ],
)
def test_only_a_regularised_mlp_of_the_second_version_has_the_longest_first_round(name, local_training, version, steps):
    training = TrainingOptions(local_training=local_training).for_baseline(warms_up=True, version=version)
    assert training.configured(TrainingConfig(), architecture(f"{name}/1x16x16/2"), samples=10).epochs == steps


@pytest.mark.parametrize(
    ("settings", "is_tabular", "expected"),
    [
        ({}, False, LocalOnly(local_training="regularised", version=2)),
        ({}, True, LocalOnly(version=2)),
        ({"local_training": "plain"}, False, LocalOnly()),
        ({"interpolation": 0.5}, False, LocalOnly(interpolation=0.5)),
    ],
)
def test_local_has_the_techniques_of_a_nodes_baseline_unless_its_training_is_plain(
    tmp_path, settings, is_tabular, expected
):
    experiment = make(tmp_path, "run", **SMALL | {"methods": [{"name": "local", **settings}]}).experiment
    assert (
        with_task_defaults(LocalOnly(**settings), experiment, experiment.methods[0], is_tabular=is_tabular) == expected
    )


@pytest.mark.slow
def test_the_report_states_the_training_of_the_task_and_its_baseline(tmp_path):
    folder = run(make(tmp_path, "run", **SMALL | {"rounds": 1, "task": {}}))
    write_report([folder], folder.path, with_plots=False)
    report = " ".join((folder.path / "report.md").read_text().split())
    assert "Training of task: regularised; image shifts auto; local label prior; min_steps 20" in report
    assert "first round of at least 300 steps" in report
    assert "| 20, more in the first round |" in report


def test_a_recipes_own_loop_refuses_the_baselines_settings(tmp_path):
    tiny_recipe(tmp_path / "recipe")
    with pytest.raises(ExperimentError, match="warm_up cannot change a recipe's own training loop"):
        make(tmp_path, "run", methods=[{"name": "local", "warm_up": True}])
