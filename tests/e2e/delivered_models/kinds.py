"""One small task for each kind of predictive model. All data is imbalanced, and north lacks the third class."""

from dataclasses import dataclass
from importlib import import_module
from pathlib import Path
from types import ModuleType

import numpy as np

from tests.compat.studies import save_table
from tests.e2e.task_results.kinds import EXACT, SCHEMA, TABLE
from tests.fl.recipes.tiny import tiny_recipe

ROWS, TRAINING_ROWS = 400, 320
TOPICS = ("card", "loan", "tax")

STEPS = "rounds = 3\ntraining.learning_rate = 0.02\n"
IMAGES = f'architecture = "mlp/1x2x2/3"\n{STEPS}'
TEXTS = f'encoder = "tiny/bert"\ntext = "text"\ntarget = "topic"\nclasses = {list(TOPICS)}\n'
VALUES = f'{SCHEMA}outcome = "pulse"\n'
TREES = 'architecture = "trees"\ndepth = 2\nrounds = 4'
SELECT = 'select = "loss"\n'

MODULE = """
import numpy as np
from torch import nn

def build_model():
    return nn.Sequential(nn.Flatten(), nn.BatchNorm1d(4), nn.Linear(4, 8), nn.ReLU(), nn.Linear(8, {outputs}))
"""
LOADER = """
def load_data(path, split):
    arrays = np.load(path / (split + ".npz"))
    return arrays["x"], arrays["{target}"]
"""
RECIPES = {
    "module": MODULE.format(outputs=3),
    "batch-norm": MODULE.format(outputs=3) + LOADER.format(target="y"),
    "own-loss": MODULE.format(outputs=1) + LOADER.format(target="value") + "\nloss = nn.functional.mse_loss\n",
}


@dataclass(frozen=True)
class Kind:
    """A task file's settings, the sites' dataset, and further options of `task approve`."""

    settings: str
    dataset: str
    consent: str = ""
    recipe: str = ""
    is_numeric: bool = False
    assumes_equal_rates: bool = False
    maps_one_tensor: bool = True

    @property
    def approval(self) -> str:
        return f"--data {self.dataset} {self.consent}"


def own(recipe: str, dataset: str, settings: str = "", **traits) -> Kind:
    return Kind(f'recipe = "{recipe}"\n{STEPS}{settings}', dataset, recipe=recipe, **traits)


KINDS = {
    "prior-rows": Kind(IMAGES + SELECT, "points", "--share-metrics", assumes_equal_rates=True),
    "plain": Kind(f'{IMAGES}local_training = "plain"\ncompression = "int8"', "points", assumes_equal_rates=True),
    "paa": Kind(f'{IMAGES}rule = "paa"\nsimilarity = "updates"\nclusters = 2', "points"),
    "mean": Kind(f"{IMAGES}secure_aggregation = true", "points"),
    "dp-sgd": Kind(f"{IMAGES}epsilon = 4", "points"),
    "newton": Kind(f"{TABLE}rounds = 3\nepsilon = 0\nsolver = 'newton'", "shard", EXACT),
    "splines": Kind(f'{TABLE}{SELECT}architecture = "splines"\nrounds = 3\nepsilon = 4', "shard", "--share-metrics"),
    "regression": Kind(f"{VALUES}rounds = 3\nepsilon = 4", "shard", is_numeric=True),
    "table-linear": Kind(f"{TABLE}{STEPS}epsilon = 0", "shard", assumes_equal_rates=True),
    "table-mlp": Kind(f'{TABLE}{STEPS}architecture = "mlp"\nepsilon = 0', "shard", assumes_equal_rates=True),
    "trees": Kind(TABLE + TREES, "shard", f"{EXACT} --allow histograms"),
    "regression-trees": Kind(VALUES + TREES, "shard", f"{EXACT} --allow histograms", is_numeric=True),
    "text": Kind(TEXTS + STEPS, "tickets", assumes_equal_rates=True),
    "class-means": Kind(f'{TEXTS}epsilon = 4\nsolver = "class-means"', "tickets", assumes_equal_rates=True),
    "module": own("module", "points", SELECT, consent="--share-metrics", assumes_equal_rates=True),
    "module-mean": own("module", "points", "secure_aggregation = true"),
    "batch-norm": own("batch-norm", "incomes", assumes_equal_rates=True),
    "own-loss": own("own-loss", "incomes", is_numeric=True),
    "own-loop": own("own-loop", "points"),
}

WITH_OWN_LOSS = ("one_logit", "multi_label", "numeric_target", "causal_lm", "lightning_module", "vae", "class_weights")
WITH_HEAD = ("cnn", "data_frame", "string_labels", "lstm", "bert", "lora", "two_inputs", "resnet", "own_optimiser")
WITH_TREES = ("lstm", "bert", "lora", "two_inputs", "vae")
"""Their inputs or outputs are not one tensor."""

NOTEBOOKS = {
    name: Kind("", name, recipe=name, assumes_equal_rates=name in WITH_HEAD, maps_one_tensor=name not in WITH_TREES)
    for name in (*WITH_HEAD, *WITH_OWN_LOSS)
}
KINDS |= NOTEBOOKS


def notebook(name: str) -> ModuleType:
    return import_module(f"tests.e2e.delivered_models.notebooks.{name}")


def save_recipes() -> None:
    loop = tiny_recipe(Path("own-loop"), features=4, classes=3) / "recipe.py"
    loop.write_text(loop.read_text().replace("reshape(-1, 4)", "reshape(-1, 4) / 255"))  # its images are bytes
    for name, source in RECIPES.items():
        Path(name).mkdir()
        Path(name, "recipe.py").write_text(source)


def save_data(site: str, seed: int) -> None:
    """A table with a U-shaped risk, images, texts, and raw values around 50,000. The classes overlap."""
    draw = np.random.default_rng(seed)
    age = draw.normal(55, 10, ROWS).round(1)
    pulse = (195 - age + draw.normal(0, 12, ROWS)).round(1)
    ill = np.where(abs(age - 53) + draw.normal(0, 3, ROWS) > 14, "yes", "no")
    save_table(Path(f"{site}.csv"), age=age, pulse=pulse, days=draw.integers(1, 400, ROWS), ill=ill)
    Path(f"{site}.toml").write_text('missing.age = ["199"]\n')

    labels = draw.choice(3, ROWS, p=(0.85, 0.15, 0) if site == "north" else (0.8, 0.1, 0.1))
    signal = draw.normal(1.3 * np.eye(4)[labels])
    np.savez(f"{site}-points.npz", x=(110 + 25 * signal).clip(0, 255).astype(np.uint8).reshape(-1, 1, 2, 2), y=labels)

    texts = ["".join(draw.choice(list("abcdefghijklmn"[3 * label :][:8]), 8)) for label in labels]
    save_table(Path(f"{site}-tickets.csv"), text=texts, topic=np.array(TOPICS)[labels])

    Path(f"{site}-incomes").mkdir()
    incomes, values = (50_000 + 20_000 * signal).astype("f"), draw.normal(signal[:, :1], 0.3).astype("f")
    for split, rows in (("train", slice(TRAINING_ROWS)), ("test", slice(TRAINING_ROWS, None))):
        np.savez(f"{site}-incomes/{split}.npz", x=incomes[rows], y=labels[rows], value=values[rows])
