"""Three unequal sites on real nodes, which train one recipe after another and log the batches that they draw."""

import json
import subprocess
import sys
from itertools import chain
from pathlib import Path

import numpy as np
import torch

from bflnode.node.config.settings import change_settings
from bflnode.node.testnets import processes
from bflnode.studies import start_testnet
from tests.e2e.plain_fedavg.recipes.site_samples import FEATURES, VALUES
from tests.e2e.plain_fedavg.reference import EPOCHS, LEARNING_RATE, ROUNDS, SEED, Batches, Site
from tests.waiting import DEADLINE_S

SITES = {
    "north": {"train": range(22), "test": range(44, 50)},
    "south": {"train": range(22, 35), "test": range(50, 56)},
    "west": {"train": range(35, 44), "test": range(56, 62)},
}
"""The numbers of their samples. In batches of four, every epoch ends with a smaller one."""

SITE_DEFAULTS = {"control": False, "device": "cpu", "precision": "float32", "loader_workers": 0}
"""A local-only baseline would log its batches too."""


class Network:
    """`log` is the file that the nodes' environment names for the batches."""

    def __init__(self, folder: Path, log: Path) -> None:
        self._log = log
        self._folders = {name: write_site(folder / name, splits) for name, splits in SITES.items()}
        self._settings = SITE_DEFAULTS
        self.testnet = start_testnet(
            sites={name: f"folder:{path}" for name, path in self._folders.items()},
            seed=1,
            config={"training": self._settings},
            directory=folder / "net",
        )

    def configure(self, settings: dict) -> None:
        """Restart the nodes if they have other settings under `[training]`."""
        if self._settings != SITE_DEFAULTS | settings:
            self._settings, nodes = SITE_DEFAULTS | settings, self.testnet.sites.testnet
            processes.down(nodes)
            for home in nodes.homes:
                change_settings(home, {"training": self._settings})
            processes.up(nodes)

    def train(self, recipe: Path, **settings) -> dict[str, np.ndarray]:
        """Run a task, and return the `state_dict` that a new process loads from its result."""
        self._log.write_text("")
        settings |= {"rounds": ROUNDS, "epochs": EPOCHS, "learning_rate": LEARNING_RATE, "seed": SEED}
        settings.setdefault("min_steps", 0)  # the reference trains exactly these epochs
        task = self.testnet.train(recipe=recipe, name=recipe.name, min_participants=len(SITES), **settings)
        file = task.wait(DEADLINE_S).save(recipe.with_name("model.safetensors"))
        program, loaded = Path(__file__).with_name("load_delivered.py"), recipe.with_name("loaded.npz")
        subprocess.run([sys.executable, program, file, recipe, loaded], check=True)
        return dict(np.load(loaded))

    def sites(self, batch_size: int | None) -> list[Site]:
        """The sites for the reference; with the last task's batches, if bflnode drew them in this size."""
        if batch_size is None:
            return [Site(folder, [], []) for folder in self._folders.values()]
        logged = [json.loads(line) for line in self._log.read_text().splitlines()]
        return [logged_site(folder, SITES[name]["train"], logged, batch_size) for name, folder in self._folders.items()]


def logged_site(folder: Path, numbers: range, logged: list[dict], batch_size: int) -> Site:
    """The site with its last passes in the log, which begins with those of trials."""
    steps, calibrations = [], []
    for entry in logged:
        if entry["batch"][0] in numbers:
            (steps if entry["is_step"] else calibrations).append([one - numbers.start for one in entry["batch"]])
    epochs = [pop_last_pass(steps, len(numbers)) for _ in range(ROUNDS * EPOCHS)][::-1]
    assert {len(batch) for epoch in epochs for batch in epoch[:-1]} == {batch_size}
    return Site(folder, epochs, pop_last_pass(calibrations, len(numbers)) if calibrations else [])


def pop_last_pass(batches: Batches, samples: int) -> Batches:
    taken = []
    while batches and sum(map(len, taken)) < samples:
        taken.insert(0, batches.pop())
    assert sorted(chain(*taken)) == list(range(samples)), "a pass has each of the site's samples once"
    return taken


def write_site(folder: Path, splits: dict[str, range]) -> Path:
    folder.mkdir()
    for split, numbers in splits.items():
        (folder / f"{split}.json").write_text(json.dumps(list(numbers)))
    torch.cat([FEATURES, VALUES], 1).numpy().tofile(folder / "records.bin")
    return folder
