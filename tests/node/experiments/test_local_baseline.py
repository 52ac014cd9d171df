"""An experiment's `local` is a node's local-only baseline, byte for byte."""

import secrets
from contextlib import ExitStack
from dataclasses import replace

import pytest

from bflnode.fl.data.manifest import TaskManifest
from bflnode.fl.data.samples import save_shard
from bflnode.fl.methods.controls import LocalOnly
from bflnode.fl.models.networks import get_tensors
from bflnode.fl.recipes.learner import RecipeConfig, describe, trial
from bflnode.fl.tensors.weights import serialize
from bflnode.node.duties.local_baseline import baseline_job
from bflnode.node.experiments.chain import VirtualChain
from bflnode.node.experiments.file import ExperimentError
from bflnode.node.experiments.report import write_report
from bflnode.node.experiments.run_task import with_task_defaults
from bflnode.node.workers.learners import learner_for
from bflnode.node.workers.worker_protocol import RecipeRun, TrainJob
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
    "methods": [{"name": "local"}],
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
            current = baseline_job(replace(job, seed=seed), task.terms, is_first=local.round == 1)
            learner_for(current).train(current, lambda *_: None, 1)
            assert model.read_bytes() == serialize({name: update.kept[name] for name in local.received})
            assert model.with_suffix(".personal").read_bytes() == serialize(get_tensors(update.model.classifier))


@pytest.mark.parametrize(
    ("edition", "settings", "is_tabular", "expected"),
    [
        (7, {}, False, LocalOnly(local_training="regularised", min_steps=20, warm_up=True)),
        (7, {"warm_up": False, "min_steps": 0}, False, LocalOnly(local_training="regularised")),
        (7, {}, True, LocalOnly(warm_up=True)),
        (7, {"local_training": "plain"}, False, LocalOnly()),
        (7, {"interpolation": 0.5}, False, LocalOnly(interpolation=0.5)),
        (6, {}, False, LocalOnly()),
    ],
)
def test_older_editions_and_plain_training_keep_the_papers_baseline(tmp_path, edition, settings, is_tabular, expected):
    experiment = make(
        tmp_path, "run", **SMALL | {"edition": edition, "methods": [{"name": "local", **settings}]}
    ).experiment
    assert (
        with_task_defaults(LocalOnly(**settings), experiment, experiment.methods[0], is_tabular=is_tabular) == expected
    )


@pytest.mark.slow
@pytest.mark.parametrize("edition", [6, 7])
def test_the_report_states_the_training_and_warns_of_a_weak_baseline(tmp_path, edition):
    folder = run(make(tmp_path, "run", **SMALL | {"edition": edition, "rounds": 1, "task": {}}))
    write_report([folder], folder.path, with_plots=False)
    report = " ".join((folder.path / "report.md").read_text().split())
    assert "Training of task: regularised; image shifts auto; local label prior; min_steps 20" in report
    assert ("first round of at least 300 steps" in report, "Caution: local" in report) == (edition == 7, edition == 6)


def test_a_recipes_own_loop_refuses_the_baselines_settings(tmp_path):
    tiny_recipe(tmp_path / "recipe")
    with pytest.raises(ExperimentError, match="warm_up cannot change a recipe's own training loop"):
        make(tmp_path, "run", methods=[{"name": "local", "warm_up": True}])
