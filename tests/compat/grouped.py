"""The "grouped" archive: a seeded testnet of four validators in two groups, with three running tasks.

In the dataset `shard`, north and east show the class in an image's upper row, and south and west in its lower row. The
dataset `checked` has no groups, but west has swapped two of its classes.

    task      kind                                                    state
    groups    the default method, which finds two clusters            done, with final scores
    own       a recipe with its own `train`                           done, likewise
    loop      like "own"                                              stopped in the middle
    labels    8-bit updates on `checked`; west reports its labels     stopped in the middle
    clusters  like "groups"                                           stopped in the middle

`sites/` has the sources, `results/` the result proofs and north's exported models, and `released.json` the release's
JSON output for the stopped homes.
"""

from pathlib import Path

import numpy as np

from tests.compat.skewed import KINDS, PREDICT
from tests.compat.studies import do, wait_until
from tests.node.command_line import run

SITES, SWAPPED = ("north", "south", "east", "west"), "west"


DONE = ("groups", "own")

RUNNING_ROUNDS = {"loop": 9, "labels": 7, "clusters": 7}

SETTLED_ROUNDS = 3
"""The minimum number of settled rounds per running task. The clusters and the label report exist by then."""

RECIPE = """import torch
from torch import nn

BASELINE = True
CLASSES = ["0", "1", "2"]


def build_model():
    return nn.Sequential(nn.Flatten(), nn.Linear(8, 16), nn.Tanh(), nn.Linear(16, 3))


def whole(data):
    return torch.utils.data.default_collate([data[index] for index in range(len(data))])


def train(model, data, config):
    (images, labels), optimiser = whole(data), torch.optim.SGD(model.parameters(), lr=0.5)
    for _ in range(20):
        optimiser.zero_grad()
        nn.functional.cross_entropy(model(images), labels).backward()
        optimiser.step()


def evaluate(model, data, config):
    images, labels = whole(data)
    logits = model(images)
    accuracy = (logits.argmax(1) == labels).float().mean()
    return {"loss": nn.functional.cross_entropy(logits, labels), "accuracy": accuracy}
"""
"""It draws no random numbers, because an own `train` is not seeded."""

BUILT_IN = 'architecture = "mlp/1x2x4/3"\ntraining.learning_rate = 0.002'

TASKS = {
    "groups": f"{BUILT_IN}\nrounds = 4",
    "own": 'recipe = "network"\nrounds = 2',
    "loop": f'recipe = "network"\nrounds = {RUNNING_ROUNDS["loop"]}',
    "labels": f'{BUILT_IN}\ncompression = "int8"\nrounds = {RUNNING_ROUNDS["labels"]}',
    "clusters": f"{BUILT_IN}\nseed = 2\nrounds = {RUNNING_ROUNDS['clusters']}",
}

COMMANDS = (
    *("status", "account", "chain head", "journal", "members", "reward audit", "reputation show", "queue"),
    *("data list", "data labels", "recipe list", "task list"),
    *(f"task show {task}" for task in TASKS),
    *(f"{command} --task {task}" for command in ("rounds", "round 2", "clusters", "reward show") for task in TASKS),
    *(f"round {SETTLED_ROUNDS} --task {task}" for task in RUNNING_ROUNDS),
    *(f"{command} --task {task}" for command in ("model list", "model list --scores") for task in DONE),
    *(f"{PREDICT} {task}" for task in ("groups", "labels", "clusters")),
    *(f"{PREDICT} groups --which {kind}" for kind in KINDS),
    *(f"model eval --task groups --which {kind}" for kind in KINDS),
)

COMMANDS_WITH_RECIPE = (f"{PREDICT} loop", *(f"{PREDICT} own --which {kind}" for kind in KINDS))


def save_images(path: Path, seed: int, row: int, names: tuple[int, ...] = (0, 1, 2), count: int = 200) -> None:
    """Write images of two by four pixels, in which each class has its own bright pixel in one row."""
    generator = np.random.default_rng([8, seed])
    labels = generator.choice(3, count)
    pixels = generator.normal(0.3 + 0.4 * np.eye(8)[4 * row + labels], 0.15).clip(0, 1).astype(np.float32)
    np.savez(path, x=pixels.reshape(-1, 2, 4), y=np.array(names)[labels])


def save_sources(folder: Path) -> None:
    """Write the recipe, the task files, and each site's synthetic images."""
    (folder / "network").mkdir(parents=True)
    (folder / "network" / "recipe.py").write_text(RECIPE)
    for name, settings in TASKS.items():
        common = f'name = "{name}"\nreward = 0.01\nparticipants = 4\nmin_participants = 4\n'
        (folder / f"{name}.toml").write_text(f"{common}{settings}\n")
    for index, site in enumerate(SITES):
        save_images(folder / f"{site}.npz", index, row=index % 2)
        names = (1, 0, 2) if site == SWAPPED else (0, 1, 2)
        save_images(folder / f"{site}-checked.npz", len(SITES) + index, row=0, names=names)
    np.savez(folder / "inputs.npz", inputs=np.load(folder / "north.npz")["x"][:8, None])


def approve(folder: Path, name: str, site: str) -> None:
    """Approve a task once a site knows it."""
    home = ("--home", folder / site)
    wait_until(f"{site} has {name}", lambda: name in run("task", "pending", *home).stdout)
    do("task", "approve", name, "--data", "checked" if name == "labels" else "shard", *home)


def publish(folder: Path, name: str) -> None:
    """Publish a task at south. It starts when north approves it, as the last site."""
    do("task", "publish", folder / "sites" / f"{name}.toml", "--data", "shard", "--yes", "--home", folder / "south")
    for site in SITES[1:]:
        approve(folder, name, site)
