"""The "skewed" archive: a seeded testnet of four validators with label skew, one of which flips its updates.

North lacks a class. West multiplies every update by -1, so screening finds it opposed.

    task        kind                                        state
    builtin     the default method on a built-in network    done, with final scores of each site's three models
    small       the same on a linear model of 15 weights    done, likewise
    own         an own model with an own loss               done, likewise
    loss        like "own"                                  stopped in the middle
    compressed  like "builtin", with 8-bit updates          stopped in the middle

`sites/` has the sources, `results/` the result proofs and north's exported models, and `released.json` the release's
JSON output for the stopped homes.
"""

from pathlib import Path

import numpy as np

from bflnode.node.config.home import Home
from bflnode.node.config.settings import change_settings
from bflnode.studies import start_testnet
from tests.compat.studies import do
from tests.node.command_line import run

CLASS_RATES = {"north": (0.6, 0.4, 0), "south": (0.5, 0.2, 0.3), "east": (0.2, 0.5, 0.3), "west": (0.3, 0.2, 0.5)}

SITES, FLIPPED = tuple(CLASS_RATES), "west"

RECORDED_SITES = ("north", FLIPPED)

DONE = ("builtin", "small", "own")

RUNNING_ROUNDS = {"loss": 8, "compressed": 5}

KINDS = ("global", "personalised", "local-only")

RECIPE = """from torch import nn


def build_model():
    return nn.Sequential(nn.Flatten(), nn.Linear(4, 16), nn.Tanh(), nn.Linear(16, 3))


def loss(outputs, targets):
    return nn.functional.cross_entropy(outputs, targets, label_smoothing=0.1)
"""

TASKS = {
    "builtin": 'architecture = "mlp/1x2x2/3"\nrounds = 3',
    "small": 'architecture = "linear/1x2x2/3"\nrounds = 2',
    "own": 'recipe = "network"\nrounds = 2',
    "loss": f'recipe = "network"\nrounds = {RUNNING_ROUNDS["loss"]}',
    "compressed": f'architecture = "mlp/1x2x2/3"\ncompression = "int8"\nrounds = {RUNNING_ROUNDS["compressed"]}',
}

PREDICT = "model predict FOLDER/sites/inputs.npz --task"

COMMANDS = (
    *("status", "account", "chain head", "journal", "members", "reward audit", "reputation show", "queue"),
    *("data list", "recipe list", "task list"),
    *(f"task show {task}" for task in TASKS),
    *(f"{command} --task {task}" for command in ("rounds", "round 1", "round 2", "reward show") for task in TASKS),
    *(f"{command} --task {task}" for command in ("model list", "model list --scores", "clusters") for task in DONE),
    *(f"{PREDICT} {task}" for task in ("builtin", "small", "compressed")),
    *(f"{PREDICT} builtin --which {kind}" for kind in KINDS),
    *(f"{PREDICT} builtin --class-rates {rates}" for rates in ("site", "equal")),
    *(f"model eval --task builtin --which {kind}" for kind in KINDS),
)

COMMANDS_WITH_RECIPE = (f"{PREDICT} own", f"{PREDICT} loss", *(f"{PREDICT} own --which {kind}" for kind in KINDS))


def save_sources(folder: Path) -> None:
    """Write the recipe, the task files, and each site's synthetic images."""
    (folder / "network").mkdir(parents=True)
    (folder / "network" / "recipe.py").write_text(RECIPE)
    for name, settings in TASKS.items():
        common = f'name = "{name}"\nreward = 0.01\nparticipants = 4\nmin_participants = 4\n'
        (folder / f"{name}.toml").write_text(f"{common}{settings}\ntraining.learning_rate = 0.005\n")
    for seed, (site, rates) in enumerate(CLASS_RATES.items()):
        generator = np.random.default_rng([7, seed])
        labels = generator.choice(3, 150, p=rates)
        pixels = generator.normal(0.3 + 0.4 * np.eye(4)[labels], 0.2).clip(0, 1).astype(np.float32)
        np.savez(folder / f"{site}.npz", x=pixels.reshape(-1, 2, 2), y=labels)
    np.savez(folder / "inputs.npz", inputs=pixels[:8].reshape(-1, 1, 2, 2))


def found(folder: Path) -> None:
    """Make the homes, and start their nodes."""
    sources = folder.with_name("sites")
    save_sources(sources)
    start_testnet(sites={site: sources / f"{site}.npz" for site in SITES}, seed=1, directory=folder).close()
    sources.rename(folder / "sites")
    change_settings(Home(folder / FLIPPED), {"training": {"update_scale": -1.0}})
    approval = ("--data", "shard", "--requesters", "any")
    for site in SITES:
        do("recipe", "add", folder / "sites" / "network", *approval, "--home", folder / site)
    do("testnet", "up", folder)


def scored_kinds(folder: Path, site: str, task: str) -> set[str]:
    """The models of a site that have a final score."""
    found = run("model", "list", "--scores", "--task", task, "--home", folder / site, "--json")
    return {kind for kind in KINDS if f'"kind": "{kind}"' in found.stdout}
