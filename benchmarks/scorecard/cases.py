"""The scorecard's datasets, and their partition into sites and outside samples that no site holds."""

from collections import ChainMap
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Literal, Self

import numpy as np
import pandas as pd

DEFAULT, NO_NOISE, AUTO, ON_NODES = "default", "0", "auto", "nodes"
"""A run's variants: no setting, `epsilon = 0`, and `--architecture auto` in one process or on real nodes."""

SPLITS = (0, 1, 2)

MAX_SITES, MAX_SITE_SHARE = 5, 0.6
"""A case uses up to five natural sites: the largest that can hold out 40 % of their samples."""

OUTSIDE_SAMPLES, LARGE_OUTSIDE_SAMPLES = 1000, 5000
"""The maximum for each natural site, or for all other sites together; and the same in a large case."""

ALPHA, MAX_DRAWS = 0.5, 1000
"""The Dirichlet concentration of label skew, and the attempts to give each site half the mean number of samples."""


class ScorecardError(Exception):
    """A run cannot be made or scored."""


@dataclass(frozen=True, slots=True)
class Case:
    """A dataset and its partition.

    Attributes:
        file: the output of `benchmarks.prepare_data`, relative to the data folder.
        partition: by the column `site`, at random, or with label skew and a class that each site lacks.
        samples: per site, including those that its node holds out for testing. With label skew, this is the mean.
        sites: their number, unless the partition is natural.
        only_confirms: no default may be chosen by looking at this case's scores.
        encoder: the pretrained encoder whose embeddings the model takes; a text needs one.
        sizes: each site's samples in a large case, descending. They replace `samples` and `sites`.
    """

    kind: Literal["images", "text", "table"]
    file: str
    partition: Literal["natural", "random", "label skew"]
    samples: int = 0
    sites: int = 4
    only_confirms: bool = False
    encoder: str = ""
    sizes: tuple[int, ...] = ()

    @property
    def variants(self) -> tuple[str, ...]:
        """Only tables have noise by default."""
        if self.sizes:
            return (AUTO, DEFAULT, NO_NOISE) if self.kind == "table" else (AUTO,)
        return (DEFAULT, NO_NOISE) if self.kind == "table" else (DEFAULT,)

    @property
    def has_unequal_sizes(self) -> bool:
        return len(set(self.sizes)) > 1


CASES = {
    "signs": Case("images", "scorecard/signs.npz", "label skew", 200),
    "pacs": Case("images", "scorecard/pacs.npz", "natural", 200),
    "steel": Case("images", "scorecard/steel.npz", "random", 150),
    "banking77": Case("text", "banking77/banking77-train.csv", "label skew", 400, encoder="minilm"),
    "support": Case("table", "scorecard/support.csv", "natural", 350),
    "ames": Case("table", "scorecard/ames.csv", "natural", 200),
    "chile": Case("table", "scorecard/chile.csv", "natural", 180),
    "jobs": Case("table", "scorecard/jobs.csv", "natural", 220),
    "clothing": Case("images", "scorecard/clothing.npz", "label skew", 200, only_confirms=True),
    "solar": Case("images", "scorecard/solar.npz", "random", 200, only_confirms=True),
    "insurance": Case("table", "scorecard/insurance.csv", "natural", 500, only_confirms=True),
    "wages": Case("table", "scorecard/wages.csv", "natural", 200, only_confirms=True),
}
"""The small cases, which have default settings."""

LARGE_CASES = {
    "covertype": Case("table", "large/covertype.csv", "random", sizes=(2400,) * 5),
    "bikes": Case("table", "large/bikes.csv", "random", sizes=(2750,) * 5),
    "diamonds": Case("table", "large/diamonds.csv", "random", sizes=(24000, 12000, 6000, 2400, 1200)),
    "stroke": Case("table", "large/stroke.csv", "natural", sizes=(4000, 2000, 1000, 400, 200)),
    "hands": Case("images", "large/hands.npz", "random", sizes=(300,) * 5),
    "reviews": Case("text", "large/reviews.csv", "random", sizes=(1200,) * 5),
    "crashes": Case("table", "large/crashes.csv", "natural", sizes=(1050,) * 5, only_confirms=True),
    "packages": Case("table", "large/packages.csv", "random", sizes=(5000, 2500, 1250, 500, 250), only_confirms=True),
    "garments": Case("images", "large/garments.npz", "random", sizes=(1200, 600, 300, 120, 60), only_confirms=True),
}
"""The cases for `--architecture auto`."""

BOTH_SIZES = ChainMap(LARGE_CASES, CASES)


@dataclass(frozen=True, slots=True)
class Dataset:
    """Labelled samples.

    Attributes:
        inputs: images (samples, channels, height, width) uint8, or a table's input columns, or the column `text`.
        targets: (samples,) indices into `classes`, or numbers if there are no classes.
        origins: (samples,) each sample's natural site; None if the dataset has none.
    """

    inputs: np.ndarray | pd.DataFrame
    targets: np.ndarray
    classes: tuple[str, ...]
    origins: np.ndarray | None

    @property
    def outcomes(self) -> np.ndarray:
        """The targets as a user would write them: class names or numbers."""
        return np.array(self.classes)[self.targets] if self.classes else self.targets

    def take(self, rows: np.ndarray) -> Self:
        origins = None if self.origins is None else self.origins[rows]
        return replace(self, inputs=self.inputs.take(rows, axis=0), targets=self.targets[rows], origins=origins)


@dataclass(frozen=True, slots=True)
class Split:
    """One partition of a dataset.

    Attributes:
        data: only the samples that the partition uses.
        sites: each site's rows of `data`, by the name of its node.
        outside: the rows that no site holds.
        weights: (sites, outside samples). A row sums to 1, and gives the outside samples that site's distribution.
        groups: each site's true group, from 0; empty if the sites have none.
    """

    data: Dataset
    sites: dict[str, np.ndarray]
    outside: np.ndarray
    weights: np.ndarray
    groups: tuple[int, ...] = ()

    @property
    def union_weights(self) -> np.ndarray:
        """The mixture of the sites' distributions, in proportion to their samples."""
        return np.average(self.weights, axis=0, weights=[len(rows) for rows in self.sites.values()])


def training_and_test(rows: np.ndarray) -> list[np.ndarray]:
    """A site's rows without their last fifth, and that fifth."""
    return np.split(rows, [len(rows) - len(rows) // 5])


def load(case: Case, folder: Path) -> Dataset:
    path = folder / case.file
    if case.kind == "images":
        with np.load(path) as arrays:
            inputs, outcomes, origins = arrays["inputs"], arrays["outcome"], arrays.get("site")
    elif case.kind == "text":
        table = pd.read_csv(path).drop_duplicates("text")
        inputs, outcomes, origins = table[["text"]], table["label"].to_numpy(), None
    else:
        inputs = pd.read_csv(path)
        outcomes = inputs.pop("outcome").to_numpy()
        origins = inputs.pop("site").to_numpy() if "site" in inputs else None
    if outcomes.dtype.kind in "if":
        return Dataset(inputs, outcomes.astype(float), (), origins)
    classes, labels = np.unique(outcomes, return_inverse=True)
    return Dataset(inputs, labels, tuple(map(str, classes)), origins)


def partition(case: Case, data: Dataset, seed: int) -> Split:
    generator = np.random.default_rng(seed)
    order = generator.permutation(len(data.targets))
    limit = LARGE_OUTSIDE_SAMPLES if case.sizes else OUTSIDE_SAMPLES
    if case.partition == "natural":
        sites, outside = _natural_sites(case, data.origins, order, limit)
        weights = np.array([data.origins[outside] == data.origins[rows[0]] for rows in sites], dtype=float)
    else:
        ends = np.cumsum(case.sizes or [case.samples] * case.sites)
        held, outside = order[: ends[-1]], order[ends[-1] :][:limit]
        if case.partition == "random":
            sites, weights = np.split(held, ends[:-1]), np.ones((len(ends), len(outside)))
        else:
            sites = _skewed_sites(data, held, case.sites, generator)
            weights = np.array([class_weights(data, rows, outside) for rows in sites])
    used = np.concatenate([*sites, outside])
    *site_rows, outside_rows = np.split(np.arange(len(used)), np.cumsum([len(rows) for rows in sites]))
    named = {f"site{number}": rows for number, rows in enumerate(site_rows)}
    return Split(data.take(used), named, outside_rows, weights / weights.sum(axis=1, keepdims=True))


def _natural_sites(
    case: Case, origins: np.ndarray, order: np.ndarray, limit: int
) -> tuple[list[np.ndarray], np.ndarray]:
    groups = sorted((order[origins[order] == origin] for origin in np.unique(origins)), key=len, reverse=True)
    sizes = case.sizes or [case.samples for rows in groups if case.samples <= MAX_SITE_SHARE * len(rows)][:MAX_SITES]
    parts = [np.split(rows, [size]) for rows, size in zip(groups[: len(sizes)], sizes, strict=True)]
    return [held for held, _ in parts], np.concatenate([rest[:limit] for _, rest in parts])


def _skewed_sites(data: Dataset, held: np.ndarray, sites: int, generator: np.random.Generator) -> list[np.ndarray]:
    """Divide each class by Dirichlet proportions, after choosing for each site one class that it does not get."""
    for _ in range(MAX_DRAWS):
        shares = generator.dirichlet([ALPHA] * sites, len(data.classes))
        shares[generator.choice(len(data.classes), sites, replace=False), np.arange(sites)] = 0
        shares /= shares.sum(axis=1, keepdims=True)
        owners = np.array([generator.choice(sites, p=shares[label]) for label in data.targets[held]])
        if np.bincount(owners, minlength=sites).min() >= len(held) / sites / 2:
            return [held[owners == site] for site in range(sites)]
    raise ScorecardError(f"{MAX_DRAWS} draws of label skew each left a site too small: give the case fewer sites")


def class_weights(data: Dataset, rows: np.ndarray, outside: np.ndarray) -> np.ndarray:
    """Importance weights that give the outside samples the class rates of `rows`."""
    own, found = (np.bincount(data.targets[part], minlength=len(data.classes)) for part in (rows, outside))
    labels = data.targets[outside]
    return own[labels] / found[labels]
