"""A training job gives the same files for a built-in network and for its copy in a recipe."""

from dataclasses import replace

import numpy as np
import pytest

from bflnode.fl.data.manifest import TaskManifest
from bflnode.fl.loaders.datasets import load_digits, save_shard
from bflnode.fl.models.architectures import architecture
from bflnode.fl.recipes.installation import RecipeConfig
from bflnode.fl.recipes.learner import describe, trial
from bflnode.fl.tensors.weights import parse
from bflnode.node.workers.learners import learner_for
from bflnode.node.workers.worker_protocol import LookAhead, PersonalFiles, RecipeRun, TrainJob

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
    job = TrainJob(NETWORK.id, "base", "data.npz", "trained", batch_size=2000, min_steps=8, has_prior=True)
    job = replace(job, ahead=LookAhead("before", 0.5), personal=files)

    with trial(tmp_path / "own") as installation:
        spec, _ = describe(installation, RecipeConfig(device="cpu"))
        manifest, recipe = TaskManifest(recipe=spec).to_bytes(), RecipeRun(installation)
        own = replace(job, architecture_id=spec.architecture_id, manifest=manifest, recipe=recipe)
        np.testing.assert_allclose(outputs(own), outputs(job), atol=1e-3)
        assert not np.array_equal(*(outputs(replace(own, batch_size=500)) for _ in range(2))), "the order is secret"
