"""Sites with unequal classes and image sizes import their folders once, and train a built-in model and their own."""

import shlex
from pathlib import Path

import numpy as np
import pytest
from PIL import Image

import bflnode
from bflnode.consensus.state.tables import all_tasks
from bflnode.node.api.site_model_types import NextStep
from bflnode.node.config.settings import load_configuration
from bflnode.node.models.next_step import _publish_command
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.ledger import Event
from tests.node.command_line import read
from tests.node.nodes import by_command, running, small_network, until_done

COLOURS = {"blue": (30, 30, 220), "green": (30, 220, 30), "red": (220, 30, 30)}

SITES = [(("blue", "green", "red"), [8]), (("Blue", "Red"), [12, 20])]

NETWORK = """
from torch import nn

def build_model():
    return nn.Sequential(nn.Conv2d(3, 4, 3), nn.ReLU(), nn.Flatten(), nn.Linear(144, 3))
"""

OWN_LOADING = """
import numpy as np
import torch
from torch import nn

CLASSES = ["red", "green", "blue"]

def build_model():
    return nn.Linear(3, 3)

def load_data(path, split):
    arrays = np.load(path)
    colours = torch.from_numpy(arrays[f"x_{split}"]).float().mean((2, 3)) / 64 - 2
    return torch.utils.data.TensorDataset(colours, torch.from_numpy(arrays[f"y_{split}"]))
"""


def photographs(folder, classes, sides, count=20):
    generator = np.random.default_rng(list(str(folder.name).encode()))
    for name in classes:
        (folder / name).mkdir(parents=True)
        for number in range(count):
            side = sides[number % len(sides)]
            pixels = generator.normal(COLOURS[name.lower()], 20, (side, side, 3)).clip(0, 255)
            Image.fromarray(pixels.astype(np.uint8)).save(folder / name / f"{number}.jpg")
    return folder


async def do(node, line):
    result = await by_command(node, *shlex.split(line))
    assert result.exit_code == 0, result.output
    return result.output


@pytest.mark.slow
async def test_sites_with_unequal_classes_and_sizes_train_without_a_refusal(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    homes = small_network(tmp_path, clients=1, samples=150).homes
    for number, (home, site) in enumerate(zip(homes, SITES, strict=True)):
        read("data", "add", "photos", photographs(Path(f"site{number}"), *site), "--home", home.root)
    for name, text in {"network": NETWORK, "loading": OWN_LOADING}.items():
        Path(name).mkdir()
        Path(name, "recipe.py").write_text(text)
    assert load_configuration(homes[1]).tasks.automatic
    publish = "task publish --set rounds=2 --set participants=2 --data photos --approve --yes"

    async with running(homes) as nodes:
        assert "generated images" in await do(nodes[0], f"{publish} --name built-in --set rule=paa --set clusters=1")
        for name in ("network", "loading"):
            options = f"--set recipe={name} --set training.learning_rate=0.03 --allow code"
            await do(nodes[0], f"{publish} --name {name} {options}")
            await do(nodes[1], f"task approve {name} --recipe {name} --data photos --yes")
        await until_done(nodes)
        for name in ("built-in", "network"):
            await do(nodes[1], f"model export --task {name} --which global -o {name}.safetensors")
        scores = [await do(nodes[1], f"model eval --task {name} --which global") for name in ("network", "loading")]
        await do(nodes[1], "model export --task loading --which global -o loading.safetensors")
        task = all_tasks(nodes[0].chain.tree)[-1]
        step = NextStep(kind="rounds", settings={"rounds": 15}, reason="", caution="")
        again = _publish_command(task, step).removeprefix("bflnode ").replace("FOLDER", "loading")
        assert "15 learning rounds" in await do(nodes[0], f"{again} --data photos --dry-run")

    assert all("100.0 %" in text for text in scores), scores
    for store in map(DatasetStore.of, homes):
        trained = {one.task for one in store.ledger.entries() if (one.event, one.dataset) == (Event.MODEL, "photos")}
        assert (len(trained), store.names()) == (3, ("shard", "photos"))
    shared = ["blue", "red"]  # two rounds may not teach the class that only one site has
    files = sorted(photographs(Path("fresh"), shared, [30], count=1).glob("*/*"))
    for name in ("built-in", "network"):
        model = bflnode.load_model(f"{name}.safetensors", **({"recipe": name} if name == "network" else {}))
        assert list(model.predict(files)) == shared, name
    model = bflnode.load_model("loading.safetensors", recipe="loading")
    assert list(model.predict(np.float32([COLOURS[one] for one in shared]) / 64 - 2)) == shared
