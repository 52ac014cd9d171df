"""Three hospitals whose patients each have a row, an image and a text, and one small task of each kind."""

import json
from dataclasses import dataclass
from pathlib import Path

import numpy as np
from PIL import Image

from bflnode.node.config.settings import change_settings
from bflnode.node.queries.reader import connect
from bflnode.node.testnets.folder import free_ports
from tests.compat.studies import save_table
from tests.e2e.task_results.consortium import SITES, Consortium, wait
from tests.e2e.task_results.kinds import DICTIONARY, EXACT, SCHEMA, TABLE, TEXTS
from tests.e2e.test_first_year import ask, catch_up, do, home
from tests.fl.encoders.tiny import tiny_checkpoint
from tests.fl.recipes.tiny import tiny_recipe
from tests.node.command_line import read
from tests.waiting import DEADLINE_S

SITE, PATIENTS, SIDE = "north", 120, 6

IMAGES = f'architecture = "mlp/1x{SIDE}x{SIDE}/2"\nrounds = 2\nlabel_check = false\n'

CACHING = "np.save(config.state / 'cache.npy', x)"
"""The recipe keeps its records, as one that caches preprocessed data does."""


@dataclass(frozen=True)
class Kind:
    """The row of docs/task-kinds.md, a task file's settings, the options of `task approve`, and who takes part."""

    row: str
    settings: str
    approval: str
    sites: tuple[str, ...] = (SITE,)


KINDS = {
    "images": Kind("Image classifier", IMAGES, "--data scans", SITES[:2]),
    "plain": Kind("Image classifier", f'{IMAGES}local_training = "plain"', "--data scans", SITES[:2]),
    "masked": Kind("Image classifier", f"{IMAGES}secure_aggregation = true", "--data scans --allow site-totals", SITES),
    "texts": Kind("Pretrained encoder", f"{TEXTS}rounds = 1", "--data notes"),
    "recipe": Kind("Recipe", 'recipe = "softmax"\nrounds = 1', "--data scans --allow other-sites"),
    "table": Kind("Tabular model", f"{TABLE}rounds = 2\nepsilon = 2", "--data shard"),
    "trees": Kind(
        "Boosted trees", f'{TABLE}architecture = "trees"\ndepth = 1\nrounds = 2', f"{EXACT} --allow histograms", SITES
    ),
    "analysis": Kind("Analysis", f'{SCHEMA}analysis = "describe"\ncolumns = ["age"]', EXACT, SITES),
}


@dataclass(frozen=True)
class Patients:
    """A site's sources. Every value has enough digits to occur nowhere else."""

    names: list[str]
    ages: np.ndarray
    pulses: np.ndarray
    images: np.ndarray
    texts: list[str]
    labels: np.ndarray
    notes: list[str]
    """Cells that the column mapping quotes."""


def save_patients(site: str, seed: int) -> Patients:
    draw, labels = np.random.default_rng(seed), np.arange(PATIENTS) % 2
    names = [f"{site}-{number}" for number in draw.integers(10**9, 10**10, PATIENTS)]
    ages, pulses = draw.normal(50 + 10 * labels, 8).round(7), draw.normal(140, 20, PATIENTS).round(7)
    ill, days = np.where(labels, "unwell", "no"), draw.integers(1, 400, PATIENTS)
    notes = [f"seen-by-doctor-{number}" for number in range(1000, 1000 + PATIENTS)]
    save_table(Path(f"{site}.csv"), patient=names, age=ages, pulse=pulses, days=notes, ill=ill)
    mapping = [f"value.days.{note} = {day}" for note, day in zip(notes, days, strict=True)]
    Path(f"{site}.toml").write_text("\n".join(['value.ill.unwell = "yes"', *mapping]))
    texts = ["".join(draw.choice(list("uvwxyz" if label else "abcdef"), 16)) for label in labels]
    save_table(Path(f"{site}-notes.csv"), patient=names, text=texts, topic=np.where(labels, "loan", "card"))
    images = (draw.integers(0, 160, (PATIENTS, SIDE, SIDE)) + 60 * labels[:, None, None]).astype(np.uint8)
    for name, image, label in zip(names, images, labels, strict=True):
        (folder := Path(f"{site}-scans", str(label), name)).mkdir(parents=True)
        Image.fromarray(image).save(folder / "scan.png")
    return Patients(names, ages, pulses, images, texts, labels, notes)


class Hospitals(Consortium):
    """North validates and publishes, and only it trains baselines."""

    patience_s = DEADLINE_S

    def found(self) -> None:
        Path("dictionary.toml").write_text(DICTIONARY)
        agreed = f'name = "first"\nfounders = {json.dumps(SITES)}\nvalidators = ["{SITE}"]\n'
        Path("network.toml").write_text(f"{agreed}reward = 3000\nrounds = 1\n{TABLE}")
        ports = iter(free_ports(0, 2 * len(SITES)))
        self.patients = {site: save_patients(site, seed) for seed, site in enumerate(SITES)}[SITE]
        for site in SITES:
            own = f"--name {site} --data {site}.csv --unit patient --port {next(ports)} --rpc-port {next(ports)}"
            do(site, f"init --network network.toml {own}")
        read("found", "network.toml", *(f"{site}/{site}.member" for site in SITES), "-o", "genesis.json")
        for site in SITES:
            do(site, "join genesis.json --yes --approval manual")
            change_settings(home(site), {"training": {"control": site == SITE, "epsilon": 100, "sandbox": False}})
            do(site, "data policy shard --privacy optional")
            do(site, f"data add scans {site}-scans --privacy optional")
        read("encoder", "fetch", "tiny/bert", "--from", tiny_checkpoint("bert", Path("bert").absolute()))
        texts = "--encoder tiny/bert --text text --target topic --classes card,loan"
        do(SITE, f"data add notes {SITE}-notes.csv {texts} --privacy optional")
        tiny_recipe(Path("softmax"), features=SIDE * SIDE, classes=2, in_train=CACHING)
        do(SITE, "recipe add softmax --data scans")
        self.start(*SITES)
        self.wait_for_end("first")

    def run(self, name: str, kind: Kind) -> None:
        count = len(kind.sites)
        terms = f"participants = {count}\nmin_participants = {count}\nwait_for_all = true\ntimes.training = 1200"
        Path("task.toml").write_text(f'name = "{name}"\nreward = 0.001\n{terms}\n{kind.settings}\n')
        task = ask(SITE, "task publish task.toml --yes")["id"]
        for site in kind.sites:
            self._approve(site, task, kind.approval)
        assert self.wait_for_end(task)["status"] == "done"

    def _approve(self, site: str, task: str, options: str) -> None:
        catch_up(site, SITE)
        needed = ("schema", "manifest", "analysis-plan")
        with connect(site) as node:
            wait("the files", lambda: all(one["is_stored"] for one in node.models(task=task) if one["kind"] in needed))
        do(site, f"task approve {task} {options}")
