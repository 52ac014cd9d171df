"""Recipes whose model bflnode trains, and recipes' baselines, on running nodes."""

import json
import runpy
from pathlib import Path

import numpy as np
import pytest
import torch
from safetensors.torch import load_file

from bflnode.consensus.chain.task import Phase
from bflnode.consensus.state.tables import PARTICIPANTS, all_tasks, participant_key
from bflnode.fl.data.samples import load_shard
from bflnode.node.duties.client import ClientDuties
from bflnode.node.ingest.datasets import uniform_histogram
from bflnode.node.ingest.recipes import RecipeStore
from bflnode.node.models.model_files import checked_model
from bflnode.node.models.personal_models import personal_memory
from tests.contrib.test_recipe_sandbox import bubblewrap_obstacle
from tests.fl.recipes.tiny import tiny_recipe
from tests.node.command_line import read
from tests.node.duties.test_recipes import never_reveal
from tests.node.networks import eventually
from tests.node.nodes import by_command, learning_round, running, small_network, until_done, until_scored
from tests.node.tasks.site_data import COLOURS, write_images

pytestmark = pytest.mark.slow

SIGNALS = """
import numpy as np
from torch import nn

def build_model():
    frozen = nn.Sequential(nn.Conv1d(1, 4, 3), nn.BatchNorm1d(4)).requires_grad_(False)
    return nn.Sequential(frozen, nn.BatchNorm1d(4), nn.Flatten(), nn.Dropout(0.1), nn.Linear(4 * 62, 4))

def load_data(path, split):
    with np.load(path) as arrays:
        return arrays[f"x_{split}"].reshape(-1, 1, 64), 1 + arrays[f"y_{split}"] % 3
"""

IMAGES = f"""
from torch import nn

CLASSES, INPUT_SHAPE = {list(COLOURS)}, (3, 8, 8)

def build_model():
    return nn.Sequential(nn.Flatten(), nn.Linear(192, 3))
"""


def write_recipe(folder, source):
    folder.mkdir()
    (folder / "recipe.py").write_text(source)
    return folder


async def publish(node, folder, settings):
    (folder / "task.toml").write_text(f'name = "own"\nrecipe = "own"\nreward = 0.1\nparticipants = 2\n{settings}')
    result = await by_command(node, "task", "publish", folder / "task.toml", "--yes")
    assert result.exit_code == 0, result.output
    return all_tasks(node.chain.tree)[1].id


def loss_in_plain_pytorch(folder, model_file, data):
    code = runpy.run_path(folder / "recipe.py")
    torch.manual_seed(0)
    model = code["build_model"]().eval()
    assert "0.0.weight" in model.load_state_dict(load_file(model_file), strict=False).missing_keys
    inputs, labels = map(torch.from_numpy, code["load_data"](data, "test"))
    counts = torch.from_numpy(np.bincount(code["load_data"](data, "train")[1], minlength=4))
    return torch.nn.functional.cross_entropy(model(inputs) + (counts + 0.5).log(), labels).item()


@pytest.mark.parametrize("sandbox", [False, pytest.param(True, marks=pytest.mark.release)])
async def test_an_own_model_is_personalised_across_a_restart_and_compared_with_its_baseline(
    tmp_path, monkeypatch, sandbox
):
    homes, folder = small_network(tmp_path, validators=2, alpha=0).homes, write_recipe(tmp_path / "own", SIGNALS)
    for home in homes:
        RecipeStore(home).add(folder, ["shard"], sandbox=sandbox and not bubblewrap_obstacle())
    async with running(homes) as nodes:
        await until_done(nodes)
        with monkeypatch.context() as held:
            held.setattr(ClientDuties, "reveal", never_reveal)
            task = await publish(nodes[0], tmp_path, 'rounds = 2\ncompression = "int8"\ntraining.learning_rate = 0.01')
            await eventually(lambda: all(getattr(learning_round(one), "phase", None) is Phase.REVEAL for one in nodes))
    settings = homes[0].configuration_file
    settings.write_text(settings.read_text().replace("control = false", "control = true"))
    async with running(homes) as nodes:
        first = nodes[0]
        await until_done(nodes)
        await eventually(lambda: first.journal.entries(task=task)[-1].control)
        last = first.journal.entries(task=task)[-1]
        registered = PARTICIPANTS.get(first.chain.tree, participant_key(task, first.key.account))
    assert registered.histogram == (0, *uniform_histogram(registered.samples, 3))  # no true class counts
    # Training seeds are secret. On these 26 rows, the baseline's AUC is 0.86 to 0.91, but its accuracy 0.58 to 0.73.
    assert min(last.received.auc, last.post.auc, last.control.auc) > 0.8
    personal = Path(personal_memory(homes[0], task).path)
    assert loss_in_plain_pytorch(folder, personal, homes[0].shard) == pytest.approx(last.post.loss, abs=1e-5)


async def test_images_are_imported_in_the_size_and_class_order_of_an_own_model(tmp_path):
    (home,) = small_network(tmp_path, validators=1).homes
    write_recipe(tmp_path / "own", IMAGES)
    images = write_images(tmp_path / "images", list(COLOURS)[1:])
    async with running([home]) as (node,):
        await until_done([node])
        await publish(node, tmp_path, "")
        result = await by_command(node, "data", "add", "images", images, "--task", "own")
    assert result.exit_code == 0, result.output
    imported = load_shard(home.data_sets / "images.npz").train
    assert (imported.input_shape, imported.class_names, imported.histogram()[0]) == ((3, 8, 8), tuple(COLOURS), 0)


async def test_a_recipe_with_its_own_loop_gets_a_baseline_with_a_separate_state(tmp_path):
    homes = small_network(tmp_path, validators=2, control=True).homes
    folder = tiny_recipe(tmp_path / "own", in_train="(config.state / 'trained').touch(exist_ok=False)")
    (folder / "recipe.py").write_text((folder / "recipe.py").read_text() + "\nBASELINE = True\n")
    for home in homes:
        RecipeStore(home).add(folder, ["shard"])
    async with running(homes) as nodes:
        await until_done(nodes)
        await publish(nodes[0], tmp_path, "rounds = 1")
        await until_done(nodes)
        await until_scored(nodes[:1])
        metrics = json.loads((await by_command(nodes[0], "status", "--json")).stdout)["accuracy"]["metrics"]
        assert metrics["control"] == metrics["post"] != metrics["received"]  # both start from the initial model
        assert "local only" in (await by_command(nodes[0], "status")).output
    place = ("--task", "own", "--home", homes[0].root)
    scores = {one["kind"]: one for one in read("model", "list", "--scores", *place)["scores"]}
    assert scores["local-only"]["metrics"] == metrics["control"]
    assert scores["global"]["metrics"] == read("model", "eval", "--which", "global", *place)["metrics"]
    read("model", "get", "--which", "local-only", "-o", tmp_path / "local", *place)
    assert checked_model((tmp_path / "local").read_bytes())[1].id == scores["local-only"]["id"]
