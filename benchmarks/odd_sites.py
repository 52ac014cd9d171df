"""Sites with label skew for `faulty_sites`. The last fifth, and at least one, are faulty or honest but unusual."""

from dataclasses import dataclass, replace
from functools import cache
from pathlib import Path

import numpy as np
import torch

from benchmarks import tabular_data
from bflnode.fl.data.samples import LabelledData, Shard, as_float
from bflnode.fl.simulation.population import Population, PopulationOptions, load_data, population_of_sites

TWO_CLASSES = "two-classes"
"""T-shirts and pullovers of Fashion-MNIST."""

STROKE = "stroke"
"""The outcome at six months in the International Stroke Trial: a table, whose rows stand in for images."""

OTHER_SCANNER = {"mnist": "usps", "usps": "mnist"}
SITE_IMAGES, TINY_SITE_IMAGES, SITE_TEST_IMAGES, TEST_IMAGES = 200, 12, 50, 1_200


@cache
def images(folder: Path, name: str, side: int) -> LabelledData:
    if name == STROKE:
        _, countries = tabular_data.load(folder, tabular_data.SOURCES["stroke-countries"])
        inputs = np.concatenate([country.inputs for country in countries])
        return LabelledData(inputs, np.concatenate([country.labels for country in countries]), countries[0].class_names)
    if name == TWO_CLASSES:
        fashion = load_data("fashion-mnist", None).train
        chosen = np.flatnonzero(np.isin(fashion.labels, (0, 2)))
        inputs, labels = as_float(fashion.inputs[chosen]), fashion.labels[chosen] // 2
    else:
        with np.load(folder / f"{name}.npz") as file:
            inputs, labels = file["x"].astype(np.float32), file["y"].astype(np.int64)
    pooled = torch.nn.functional.adaptive_avg_pool2d(torch.from_numpy(inputs), side).numpy()
    return LabelledData(pooled, labels, tuple(map(str, range(labels.max() + 1))))


class Source:
    """A shuffled dataset that deals out its training images by class. It starts again when a class runs out."""

    def __init__(self, data: LabelledData, seed: int) -> None:
        order = np.random.default_rng(seed).permutation(len(data))
        self.test, self._train = data.take(order[:TEST_IMAGES]), data.take(order[TEST_IMAGES:])
        self._used = np.zeros(data.classes, int)

    def deal(self, counts: np.ndarray) -> LabelledData:
        chosen = [
            np.flatnonzero(self._train.labels == label).take(self._used[label] + np.arange(count), mode="wrap")
            for label, count in enumerate(counts)
        ]
        self._used += counts
        return self._train.take(np.concatenate(chosen))


@dataclass(frozen=True, kw_only=True)
class Sites:
    """The ordinary sites have the same images with every `oddity`."""

    folder: Path
    dataset: str
    count: int
    side: int
    alpha: float
    oddity: str

    @property
    def odd(self) -> range:
        return range(self.count - max(1, self.count // 5), self.count)

    def population(self, options: PopulationOptions) -> Population:
        """The first `options.clients` sites. The global test set has ordinary images of all classes."""
        usual = unusual = Source(images(self.folder, self.dataset, self.side), options.seed)
        if self.oddity == "scanner" and self.dataset in OTHER_SCANNER:
            unusual = Source(images(self.folder, OTHER_SCANNER[self.dataset], self.side), options.seed)
        sources = [unusual if site in self.odd else usual for site in range(options.clients)]
        shards = [self._shard(source, site, options.seed) for site, source in enumerate(sources)]
        population = population_of_sites(shards, options)
        return replace(population, held=replace(population.held, global_test=usual.test))

    def _shard(self, source: Source, site: int, seed: int) -> Shard:
        generator, classes = np.random.default_rng((seed, site)), source.test.classes
        oddity = self.oddity if site in self.odd else ""
        proportions = generator.dirichlet([self.alpha] * classes)
        if oddity == "one class":
            proportions = np.eye(classes)[proportions.argmax()]
        counts = generator.multinomial(TINY_SITE_IMAGES if oddity == "tiny" else SITE_IMAGES, proportions)
        parts = source.deal(counts), source.deal(generator.multinomial(SITE_TEST_IMAGES, proportions))
        return Shard(*(self._changed(part, oddity, counts, seed) for part in parts))

    def _changed(self, data: LabelledData, oddity: str, counts: np.ndarray, seed: int) -> LabelledData:
        generator, order = np.random.default_rng((seed, 99)), np.arange(data.classes)
        match oddity:
            case "x 255":
                return replace(data, inputs=255 * data.inputs)
            case "rotated":
                return replace(data, inputs=np.rot90(data.inputs, axes=(2, 3)).copy())
            case "scanner" if self.dataset not in OTHER_SCANNER:
                return replace(data, inputs=0.2 + 0.6 * np.sign(data.inputs) * np.sqrt(np.abs(data.inputs)))
            case "shuffled":
                return replace(data, labels=generator.permutation(data.labels))
            case "order":
                order = order[::-1] if data.classes == 2 else generator.permutation(order)
            case "swap":
                largest = np.argsort(counts)[-2:]
                order[largest] = largest[::-1]
        return replace(data, labels=order[data.labels])
