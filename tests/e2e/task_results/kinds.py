"""One small task of each kind, and the synthetic data that they use."""

from dataclasses import dataclass
from pathlib import Path

import numpy as np

from tests.compat.studies import save_table

ROWS = 200

DICTIONARY = """[schema]
version = 2
[schema.columns]
age = { centre = 55, scale = 10 }
pulse = { centre = 140, scale = 20 }
days = { centre = 200, scale = 100 }
ill = { levels = ["no", "yes"] }
"""

SCHEMA = 'schema = "dictionary.toml"\n'
TABLE = f'{SCHEMA}outcome = "ill"\n'
IMAGES = 'architecture = "linear/1x2x2/2"\nrounds = 3\ntraining.learning_rate = 0.02\nlabel_check = false\n'
TEXTS = 'encoder = "tiny/bert"\ntext = "text"\ntarget = "topic"\nclasses = ["card", "loan"]\n'
SELECT = 'select = "loss"\npatience = 1\n'
EXACT = "--data shard --exact --allow-differencing"
POINTS = "--data points --allow other-sites --allow site-totals"
METRICS = f"{POINTS} --share-metrics"


@dataclass(frozen=True)
class Kind:
    """A task file's settings, and the options of `task approve`."""

    settings: str
    approval: str
    is_masked: bool = False
    """It needs all three sites."""
    is_exact: bool = False
    """The same sites give the same result, bit for bit."""


def analysis(name: str, settings: str) -> Kind:
    return Kind(f'{SCHEMA}analysis = "{name}"\n{settings}', EXACT, is_masked=True, is_exact=True)


KINDS = {
    "prior-rows": Kind(f'{IMAGES}{SELECT}rule = "prior-rows"\nclusters = 2', METRICS),
    "paa": Kind(f'{IMAGES}{SELECT}rule = "paa"\nsimilarity = "updates"\nclusters = 2', METRICS),
    "mean": Kind(f"{IMAGES}{SELECT}secure_aggregation = true", METRICS, is_masked=True),
    "optimiser": Kind(f'{IMAGES}server_optimiser = "adam"\ncompression = "int8"', POINTS),
    "recipe": Kind(f'recipe = "softmax"\nrounds = 3\n{SELECT}', METRICS),
    "newton": Kind(f'{TABLE}rounds = 3\nepsilon = 2\nselect = "loss"', "--data shard --share-metrics"),
    "gam": Kind(f'{TABLE}architecture = "gam"\nrounds = 7', "--data shard"),
    "class-means": Kind(f'{TEXTS}epsilon = 2\nsolver = "class-means"', "--data tickets"),
    "trees": Kind(
        f'{TABLE}architecture = "trees"\ndepth = 2\nrounds = 4',
        f"{EXACT} --allow histograms",
        is_masked=True,
        is_exact=True,
    ),
    "describe": analysis("describe", 'columns = ["age"]'),
    "linear": analysis("linear", 'formula = "pulse ~ age"'),
    "logistic": analysis("logistic", 'formula = "ill == yes ~ pulse"'),
    "poisson": analysis("poisson", 'formula = "ill == yes ~ pulse"'),
    "cox": analysis("cox", 'formula = "Surv(days, ill == yes) ~ pulse"'),
    "evaluate": Kind('evaluate = "first"', EXACT, is_masked=True, is_exact=True),
}


def save_data(site: str, seed: int) -> None:
    """A table, images and texts. East's images have the opposite labels, so it needs its own cluster model."""
    draw = np.random.default_rng(seed)
    age, pulse = draw.normal(55, 10, ROWS).round(1), draw.normal(140, 20, ROWS).round(1)
    ill = np.where(age + draw.normal(0, 12, ROWS) > 55, "yes", "no")
    save_table(Path(f"{site}.csv"), age=age, pulse=pulse, days=draw.integers(1, 400, ROWS), ill=ill)
    labels = np.arange(ROWS) % 2
    images = draw.normal(0.3 + 0.4 * labels[:, None, None], 0.1, (ROWS, 2, 2)).clip(0, 1).astype(np.float32)
    np.savez(f"{site}-points.npz", x=images, y=1 - labels if site == "east" else labels)
    texts = ["".join(draw.choice(list("xyz" if label else "abc"), 6)) for label in labels[:40]]
    save_table(Path(f"{site}-tickets.csv"), text=texts, topic=np.where(labels[:40], "loan", "card"))
