"""A training job gives the same files for a built-in network and for its copy in a recipe."""

import tracemalloc
from contextlib import contextmanager
from dataclasses import replace

import numpy as np
import pytest

from bflnode.fl.data.manifest import TaskManifest
from bflnode.fl.loaders.datasets import load_digits, save_shard
from bflnode.fl.models.architectures import architecture
from bflnode.fl.models.task_model import compressed_format, task_model
from bflnode.fl.recipes.installation import RecipeConfig, RecipeError
from bflnode.fl.recipes.learner import describe, trial
from bflnode.fl.tensors.compression import encoded
from bflnode.fl.tensors.weights import parse, serialize
from bflnode.fl.train.settings import SiteTraining
from bflnode.node.workers.jobs import LookAhead, PersonalFiles, RecipeRun, TrainJob
from bflnode.node.workers.learners import learner_for

TRAINING = SiteTraining(has_prior=True, smooths_labels=True, personalises=True)
NETWORK = architecture("mlp/1x8x8/10")

COPY = f"""
from bflnode.fl.models.architectures import architecture

def build_model():
    network = architecture("{NETWORK.id}")
    return network.load(network.initial_weights(0))
"""


@pytest.mark.slow
def test_momentum_and_a_stored_moving_average_reach_the_recipes_process(tmp_path, monkeypatch):
    def outputs(job):
        result = learner_for(job).train(job, lambda *_: None, 1)
        models = (parse((tmp_path / name).read_bytes(), NETWORK.table) for name in ("trained", "personal", "average"))
        weights = [tensor.ravel() for model in models for tensor in model.values()]
        return np.concatenate([*weights, [result.received.loss, result.loss, result.post.loss]])

    monkeypatch.chdir(tmp_path)
    save_shard(tmp_path / "data.npz", load_digits())
    for seed, name in enumerate(["base", "before", "previous"]):
        (tmp_path / name).write_bytes(NETWORK.initial_weights(seed))
    (tmp_path / "own").mkdir()
    (tmp_path / "own" / "recipe.py").write_text(COPY)
    files = PersonalFiles("personal", "average", "previous", age=2)
    job = TrainJob(NETWORK.id, "base", "data.npz", "trained", batch_size=2000, training=replace(TRAINING, min_steps=8))
    job = replace(job, ahead=LookAhead("before", 0.5), personal=files)

    with trial(tmp_path / "own") as installation:
        spec, _ = describe(installation, RecipeConfig(device="cpu"))
        manifest, recipe = TaskManifest(recipe=spec).to_bytes(), RecipeRun(installation)
        own = replace(job, architecture_id=spec.architecture_id, manifest=manifest, recipe=recipe)
        np.testing.assert_allclose(outputs(own), outputs(job), atol=1e-3)
        assert not np.array_equal(*(outputs(replace(own, batch_size=500)) for _ in range(2))), "the order is secret"


WIDE = """
from torch import nn

def build_model():
    return nn.Sequential(nn.Flatten(), nn.Linear(64, 2048), nn.Linear(2048, 2048), nn.Linear(2048, 10))
"""

SPOILS_ITS_LAST_VALUE = """
from bflnode.fl.train import own_site

def spoiled(*arguments, run_round=own_site.run_round, **options):
    response, arrays = run_round(*arguments, **options)
    name, last = arrays.popitem()
    arrays[name] = last.copy()
    arrays[name].reshape(-1)[-1] = float("nan")
    return response, arrays

own_site.run_round = spoiled
"""


@contextmanager
def later_round(folder, code):
    """A job of three steps with momentum, which replaces its moving average as a baseline does."""
    shard = load_digits()
    save_shard(folder / "data.npz", replace(shard, train=shard.train.take(np.arange(24))))
    (folder / "own").mkdir()
    (folder / "own" / "recipe.py").write_text(code)
    with trial(folder / "own") as installation:
        spec, tensors = describe(installation, RecipeConfig(device="cpu"))
        for name in ("base", "average"):
            (folder / name).write_bytes(serialize(tensors))
        yield TrainJob(
            spec.architecture_id,
            "base",
            "data.npz",
            "trained",
            epochs=1,
            batch_size=8,
            training=TRAINING,
            ahead=LookAhead("base", 0.5),
            personal=PersonalFiles("personal", "average", "average"),
            manifest=TaskManifest(recipe=spec).to_bytes(),
            recipe=RecipeRun(installation),
        )


@pytest.mark.slow
def test_the_worker_reports_steps_and_never_holds_a_whole_model(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    seen = []
    with later_round(tmp_path, WIDE) as job:
        tracemalloc.start()
        try:
            learner_for(job).train(job, lambda *progress: seen.append(progress), 1)
            peak_bytes = tracemalloc.get_traced_memory()[1]
        finally:
            tracemalloc.stop()
    assert peak_bytes < (tmp_path / "trained").stat().st_size / 3
    assert (seen[1], seen[-1]) == ((1 / 3, "step 1 of 3"), (1.0, "step 3 of 3"))


@pytest.mark.slow
def test_a_nan_at_the_end_of_a_response_leaves_every_file_as_it_was(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with later_round(tmp_path, COPY + SPOILS_ITS_LAST_VALUE) as job, pytest.raises(RecipeError, match="returned a NaN"):
        learner_for(job).train(job, lambda *_: None, 1)
    assert sorted(path.name for path in tmp_path.iterdir()) == ["average", "base", "data.npz", "own"]
    assert (tmp_path / "average").read_bytes() == (tmp_path / "base").read_bytes()


@pytest.mark.slow
def test_a_last_round_writes_only_its_compressed_update_and_its_personalised_model(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with later_round(tmp_path, WIDE) as job:
        job = replace(job, personal=PersonalFiles("personal", "", "average"), is_repeatable=True)
        for one in (job, replace(job, output_path="update", compresses=True)):
            learner_for(one).train(one, lambda *_: None, 1)
    model = task_model(job.architecture_id, job.manifest)
    trained, base = (parse((tmp_path / name).read_bytes(), model.table) for name in ("trained", "base"))
    assert (tmp_path / "update").read_bytes() == encoded(compressed_format(model), trained, base)
    assert {path.name for path in tmp_path.iterdir()} == {
        *("average", "base", "data.npz", "own"),
        *("trained", "update", "personal"),
    }
