"""Before edition 7, an own model's manifest has only the fields that version 0.5.0 reads."""

import json
from types import SimpleNamespace

import pytest
import torch
from torch import nn

from bflnode.fl.data.manifest import RecipeSpec, TaskManifest
from bflnode.fl.data.samples import save_shard
from bflnode.fl.loaders.datasets import load_digits
from bflnode.fl.models import inference
from bflnode.fl.train.own_trial import Trial
from bflnode.node.tasks.recipe_task import for_older_nodes

RELEASED_FIELDS = {"head", "classes", "class_names", "input_shape", "loads_data", "frozen"}


@pytest.mark.parametrize("loss", [None, nn.CrossEntropyLoss()])
@pytest.mark.parametrize("load_data", [None, lambda *_: (torch.eye(64), torch.arange(64) % 10)])
def test_a_model_without_hooks_stays_readable(tmp_path, monkeypatch, loss, load_data):
    monkeypatch.setattr(inference, "_determinism", "error")
    save_shard(path := tmp_path / "digits.npz", load_digits())
    code = SimpleNamespace(
        build_model=lambda: nn.Sequential(nn.Flatten(), nn.Linear(64, 10)),
        loss=loss,
        load_data=load_data,
        CLASSES=list("abcdefghij"),
    )
    trial = Trial(code, None, path, print)
    module = trial.describe("cpu")
    assert bool(module.scores) == (loss is not None)
    spec, _ = for_older_nodes(
        RecipeSpec(name="own", digest="0" * 64, tensors=trial.network.table.tensors, module=module)
    )
    assert json.loads(TaskManifest(recipe=spec).to_bytes())["recipe"]["module"].keys() <= RELEASED_FIELDS
