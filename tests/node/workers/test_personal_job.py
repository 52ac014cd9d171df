"""Training and a later personalisation give the bits of one job that does both."""

from dataclasses import fields, replace
from pathlib import Path

import numpy as np
import pytest

from bflnode.fl.data.manifest import TaskManifest
from bflnode.fl.data.samples import load_shard
from bflnode.fl.loaders.datasets import load_digits, save_shard
from bflnode.fl.models.architectures import architecture
from bflnode.fl.recipes.installation import RecipeConfig
from bflnode.fl.recipes.learner import describe, stop_processes, trial
from bflnode.fl.tensors.weights import parse, serialize
from bflnode.fl.train.fitting import TrainingConfig
from bflnode.fl.train.personalisation import MovingAverage
from bflnode.fl.train.settings import TrainingOptions
from bflnode.fl.train.site_round import SiteRound
from bflnode.node.workers.handlers import run_job
from bflnode.node.workers.jobs import LookAhead, PersonalFiles, PersonalJob, RecipeRun, TrainJob
from tests.fl.train.rounds import run_round

pytestmark = pytest.mark.slow

TRAINING = replace(TrainingOptions(local_training="regularised").for_task(), smooths_rates=True)

AUGMENTED = """
import random

import numpy as np
import torch
from torch import nn

class Noisy(torch.utils.data.Dataset):
    def __init__(self, split):
        self.inputs = torch.rand(40, 1, 8, 8, generator=torch.Generator().manual_seed(len(split)))
        self.is_noisy = split == "train"

    def __len__(self):
        return len(self.inputs)

    def __getitem__(self, index):
        noise = torch.rand(1, 8, 8) * random.random() * np.random.rand() if self.is_noisy else 0
        return self.inputs[index] + noise, index % 3

def load_data(path, split):
    return Noisy(split)

def build_model():
    return nn.Sequential(nn.Conv2d(1, 4, 3), nn.BatchNorm2d(4), nn.Dropout(), nn.Flatten(), nn.Linear(144, 4))

def evaluate(model, data, config):
    return {"margin": model(data.inputs).std().item()}
"""

OWN_LOSS = """
from torch import nn

def build_model():
    return nn.Sequential(nn.Flatten(), nn.Linear(64, 3))

def step(model, batch):
    return model(batch[0]).square().mean()
"""


@pytest.fixture(autouse=True)
def data(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    shard = load_digits()
    train = shard.train.take(np.flatnonzero(shard.train.labels < 7)[:48])
    save_shard(tmp_path / "data.npz", replace(shard, train=train, test=shard.test.take(np.arange(40))))


def later_round(identifier, models, **changes):
    for name, model in zip(("base", "earlier", "previous"), models, strict=True):
        Path(name).write_bytes(model)
    files = PersonalFiles("personal", "average", "previous", age=2)
    job = TrainJob(identifier, "base", "data.npz", "update", epochs=1, batch_size=16, seed=5, training=TRAINING)
    return replace(job, **{"ahead": LookAhead("earlier", 0.5), "personal": files, "is_repeatable": True, **changes})


def recipe_round(installation):
    described = [describe(installation, RecipeConfig(device="cpu", seed=seed), Path("data.npz")) for seed in range(3)]
    spec, models = described[0][0], [serialize(tensors) for _, tensors in described]
    manifest = TaskManifest(recipe=spec).to_bytes()
    return later_round(spec.architecture_id, models, manifest=manifest, recipe=RecipeRun(installation))


def run(job):
    return run_job(job, lambda *_: None, 1)


def taken(*names):
    contents = [Path(name).read_bytes() for name in names]
    for name in names:
        Path(name).unlink()
    return contents


def deferring(job):
    return replace(job, defers_personalisation=True, personal=replace(job.personal, model_path="trained"))


def in_one_job(job):
    result = run(job)
    return taken("update", "personal", "average"), result.received_metrics, result.post, result.post_metrics


def in_two_jobs(job, between=lambda: None):
    first = run(deferring(job))
    assert (first.needs_personal_job, first.post, Path("personal").exists()) == (True, None, False)
    between()
    shared = {field.name: getattr(job, field.name) for field in fields(PersonalJob) if hasattr(job, field.name)}
    second = run(PersonalJob(trained_path="trained", generators=first.generators, **shared))
    return taken("update", "personal", "average"), first.received_metrics, second.evaluation, second.metrics


@pytest.mark.parametrize(
    ("identifier", "changes"),
    [
        ("mlp/1x8x8/10", {}),
        ("mlp/1x8x8/10", {"ahead": None, "personal": PersonalFiles("personal", "average")}),
        ("mlp/1x8x8/10", {"compresses": True}),
        ("mlp/1x8x8/10", {"update_scale": 3.0}),
        ("resnet18/1x8x8/10", {}),
    ],
    ids=["later round", "first round", "compressed", "scaled", "BatchNorm"],
)
def test_a_built_in_network_keeps_every_bit(identifier, changes):
    job = later_round(identifier, map(architecture(identifier).initial_weights, range(3)), **changes)
    assert in_two_jobs(job) == in_one_job(job)


def test_the_two_steps_give_the_bits_of_the_undivided_round_that_experiments_run():
    network, shard = architecture("mlp/1x8x8/10"), load_shard(Path("data.npz"), exact=False)
    job = later_round(network.id, map(network.initial_weights, range(3)), ahead=None)
    base, previous = (parse(Path(name).read_bytes(), network.table) for name in ("base", "previous"))
    site = SiteRound(network, shard.train, TrainingConfig(epochs=1, batch_size=16, seed=5), TRAINING)
    expected = run_round(site, base, shard.test, average=MovingAverage(previous, 2))
    files, _, post, _ = in_one_job(job)
    assert (files, post) == (
        [serialize(expected.trained), serialize(expected.state["personal"]), serialize(expected.state["average"])],
        expected.post,
    )
    assert not Path("update.trained").exists()


def test_a_recipe_with_random_augmentation_keeps_every_bit_also_in_a_new_process(tmp_path):
    (tmp_path / "own").mkdir()
    (tmp_path / "own" / "recipe.py").write_text(AUGMENTED)
    with trial(tmp_path / "own") as installation:
        job = recipe_round(installation)
        assert run(deferring(replace(job, is_repeatable=False))).generators == "", "a secret state stays in the process"
        compressed = replace(job, compresses=True)
        assert in_two_jobs(compressed) == in_one_job(compressed)
        assert in_one_job(job) == in_two_jobs(job, between=stop_processes)


def test_a_model_with_an_own_loss_needs_no_second_job(tmp_path):
    (tmp_path / "own").mkdir()
    (tmp_path / "own" / "recipe.py").write_text(OWN_LOSS)
    with trial(tmp_path / "own") as installation:
        job = recipe_round(installation)
        (update, personal, _), _, _, metrics = in_one_job(job)
        result = run(deferring(job))
        assert (result.needs_personal_job, result.post_metrics) == (False, metrics)
        assert taken("update", "trained") == [update, personal]
