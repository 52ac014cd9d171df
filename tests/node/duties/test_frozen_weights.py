"""A running node holds frozen weights once, and applies the site's settings."""

from itertools import groupby

import pytest

from bflnode.node.config.settings import change_settings
from bflnode.node.ingest.recipes import RecipeStore
from bflnode.node.workers import pool
from tests.node.duties.test_final_scoring import scored
from tests.node.duties.test_own_models import publish, write_recipe
from tests.node.nodes import running, small_network, until_done

RECIPE = """
import os, time, torch
from torch import nn

class Net(nn.Sequential):
    def forward(self, inputs):
        outputs = super().forward(inputs)
        print("<pass>", time.monotonic_ns(), os.getpid(), len(inputs), outputs.dtype)
        return outputs

def build_model():
    net = Net(nn.Flatten(), nn.Linear(64, 32).requires_grad_(False), nn.Linear(32, 10))
    net.backbone = nn.Parameter(torch.zeros(2**22), requires_grad=False)
    return net

INPUT_SHAPE = (1, 8, 8)
"""


@pytest.mark.slow
async def test_the_baseline_loads_large_frozen_weights_only_after_the_task_is_done_with_them(tmp_path, monkeypatch):
    monkeypatch.setattr(pool, "RELOAD_S", 600)
    homes, folder = small_network(tmp_path, validators=2, control=True).homes, write_recipe(tmp_path / "own", RECIPE)
    change_settings(homes[0], {"training": {"precision": "bfloat16"}})
    for home in homes:
        RecipeStore(home).add(folder, ["shard"])
    async with running(homes) as nodes:
        await until_done(nodes)
        task = await publish(nodes[0], tmp_path, "rounds = 2\ntraining.batch_size = 24\ntraining.epochs = 1")
        await until_done(nodes)
        await scored(nodes[0], "own")
        assert [entry.control is not None for entry in nodes[0].journal.entries(task=task)] == [True, True]
    lines = [line for log in homes[0].root.rglob(f"{task.hex()[:32]}*.log") for line in log.read_text().splitlines()]
    passes = sorted((line.split() for line in lines if line.startswith("<pass>")), key=lambda words: int(words[1]))
    _, _, processes, sizes, types = zip(*passes, strict=True)
    assert (len([*groupby(processes)]), max(map(int, sizes))) == (2, 24), "one process after the other"
    assert ("torch.bfloat16" in types, types[-1]) == (True, "torch.float32")
