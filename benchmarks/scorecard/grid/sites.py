"""Draws the training data of a layout's sites, and the outside samples on which models are scored."""

from dataclasses import dataclass, replace
from functools import cache
from pathlib import Path
from zlib import crc32

import numpy as np
from sklearn.datasets import load_digits
from torch import nn

from benchmarks import odd_sites
from benchmarks.scorecard.cases import Case, Dataset, class_weights, load, training_and_test
from benchmarks.scorecard.grouped_cases import GROUPED_CASES, GroupedCase, _shifted, grouped_partition
from benchmarks.scorecard.nodes import model_inputs
from bflnode.fl.data.samples import LabelledData
from bflnode.fl.models.inference import logits

from .cells import Drawn, Layout, TwoClasses

SOURCES = {
    "fashion": GROUPED_CASES["skew-ten"],
    "kannada": GROUPED_CASES["skew-four"],
    "scripts": GROUPED_CASES["scripts"],
    "cifar": GROUPED_CASES["cifar-encoder"],
    "spoken": replace(GROUPED_CASES["speakers"], side=14, model="mlp"),
    "spoken-convnet": replace(GROUPED_CASES["speakers"], side=8),
    "digits": replace(GROUPED_CASES["skew-ten"], file="", side=0),
    "digits-convnet": replace(GROUPED_CASES["skew-ten"], file="", side=0, model="convnet"),
    "fashion-convnet": replace(GROUPED_CASES["skew-ten"], side=8, model="convnet"),
}
"""The cases whose file, image size and model the drawn layouts use. No rule was designed on the spoken digits.

A case without a file has scikit-learn's digits.
"""

MERGED_CLASSES = {2: [0, 1] * 5, 4: [0, 0, 0, 0, 1, 1, 2, 2, 3, 3], 10: list(range(10))}
OUTSIDE_SAMPLES, OUTSIDE_DIGITS = 1000, 350
"""There are only 1,797 digits, of which the largest layout needs 1,390."""

CHANCE_SEED = 3
"""Fixes the partition of `TwoClasses`. The run's seed still decides the initial weights and the batches."""


@cache
def _load(case: Case, folder: Path) -> Dataset:
    if case.file:
        return load(case, folder)
    pixels, labels = load_digits(return_X_y=True)
    return Dataset((pixels * 255 / 16).astype(np.uint8).reshape(-1, 1, 8, 8), labels, tuple("0123456789"), None)


@dataclass(frozen=True, slots=True)
class Sites:
    """A layout's data, as the model takes it.

    Attributes:
        settings: the experiment's architecture and encoder.
        own_weights: (sites, outside samples); gives the outside samples each site's distribution.
        group_weights: (groups, outside samples); the same for each group, with equal class rates.
    """

    settings: dict[str, str]
    training: list[LabelledData]
    outside: LabelledData
    own_weights: np.ndarray
    group_weights: np.ndarray

    def accuracies(self, model: nn.Module, weights: np.ndarray) -> np.ndarray:
        """The percentage under each row of weights."""
        used = np.flatnonzero(weights.any(axis=0))
        is_right = logits(model, self.outside.inputs[used]).argmax(axis=1) == self.outside.labels[used]
        return 100 * weights[:, used] @ is_right / weights.sum(axis=1)


def source_of(layout: Drawn | GroupedCase) -> GroupedCase:
    return SOURCES[layout.data] if isinstance(layout, Drawn) else layout


def draw(layout: Layout, folder: Path, seed: int) -> Sites:
    if isinstance(layout, TwoClasses):
        return _two_classes(len(layout.groups), folder)
    case = source_of(layout)
    if isinstance(layout, Drawn):
        data, rows, outside, weights, members = _partition(layout, _load(case, folder), seed)
    else:
        split = grouped_partition(case, _load(case, folder), seed)
        data, outside, weights = split.data, split.outside, split.weights
        rows = [training_and_test(own)[0] for own in split.sites.values()]
        groups = np.array(list(map(int, layout.groups)))
        members = np.array([weights[groups == one].any(axis=0) for one in np.unique(groups)])
    whole = LabelledData(model_inputs(case, data), data.targets, data.classes)
    settings = {"architecture": case.model, "encoder": case.encoder}
    balanced = _balanced(whole.take(outside), members)
    return Sites(settings, [whole.take(own) for own in rows], whole.take(outside), weights, balanced)


def _balanced(data: LabelledData, members: np.ndarray) -> np.ndarray:
    return np.array([own / np.bincount(data.labels, own).clip(1)[data.labels] for own in members])


def _two_classes(count: int, folder: Path) -> Sites:
    partition = odd_sites.Sites(folder=folder, dataset=odd_sites.TWO_CLASSES, count=count, side=8, alpha=0.5, oddity="")
    source = odd_sites.Source(odd_sites.images(folder, partition.dataset, partition.side), CHANCE_SEED)
    training = [partition._shard(source, site, CHANCE_SEED).train for site in range(count)]
    balanced = _balanced(source.test, np.ones((1, len(source.test))))
    own = balanced * np.array([site.histogram() for site in training])[:, source.test.labels]
    return Sites({"architecture": "mlp", "encoder": ""}, training, source.test, own, balanced)


def class_rates(skew: str, count: int, classes: int, generator: np.random.Generator) -> np.ndarray:
    """Each site's rates, (sites, classes). A case is a sample of any class but the first."""
    match skew:
        case "equal":
            return np.full((count, classes), 1 / classes)
        case "sharp":
            return generator.dirichlet([0.5] * classes, count)
        case "pairs":  # the honest sites split into two clusters, and then a sign flipper can pass screening
            first = np.repeat([0.96, 0.04], classes // 2) * 2 / classes
            return np.array([first, first, first[::-1], first[::-1], np.full(classes, 1 / classes)])
        case "rates":
            cases = 0.5 * 10 ** -generator.random(count)
        case "rare":
            cases = np.append(0.3, 0.5 * 100 ** -generator.random(count - 1))
        case "centre":
            cases = np.append(0.5, np.zeros(count - 1))
        case "clinic":
            cases = np.append(np.full(count - 1, 0.3), 0)
        case _:
            raise ValueError(f"unknown skew {skew}")
    return np.column_stack([1 - cases, cases[:, None] * generator.dirichlet([2] * (classes - 1), count)])


def _partition(
    layout: Drawn, data: Dataset, seed: int
) -> tuple[Dataset, list[np.ndarray], np.ndarray, np.ndarray, np.ndarray]:
    """The used samples, each site's rows, the outside rows, and their weights for each site and each group."""
    case, groups = replace(SOURCES[layout.data], shift=layout.shift), np.array(list(map(int, layout.groups)))
    generator = np.random.default_rng([seed, crc32(repr(layout).encode())])
    labels = generator.permutation(MERGED_CLASSES[layout.classes])[data.targets]
    data = replace(data, targets=labels, classes=data.classes[: layout.classes])
    pool = generator.permutation(np.random.default_rng(0).permutation(len(labels))[: case.pool or None])
    sizes = np.array(layout.sizes or 60 * 4 ** generator.random(len(groups)))
    counts = generator.multinomial(sizes.astype(int), class_rates(layout.skew, len(groups), layout.classes, generator))
    if layout.skew == "rates":
        counts = counts.clip(3)
    if layout.shift == "natural":
        origins = generator.permutation(np.unique(data.origins))[: groups.max() + 1]
        dealt = [_deal(pool[data.origins[pool] == one], labels, counts[groups == at]) for at, one in enumerate(origins)]
        held, tests = [rows for own, _ in dealt for rows in own], [test for _, test in dealt]
    else:
        held, test = _deal(pool, labels, counts, OUTSIDE_SAMPLES if case.file else OUTSIDE_DIGITS)
        tests = [test] * (groups.max() + 1)
    row_groups = np.repeat([*groups, *range(len(tests))], list(map(len, held + tests)))
    used = _shifted(case, data.take(np.concatenate(held + tests)), row_groups, generator)
    *rows, outside = np.split(np.arange(len(row_groups)), np.cumsum(list(map(len, held))))
    members = row_groups[outside] == np.arange(len(tests))[:, None]
    weights = np.zeros((len(groups), len(outside)))
    for site, is_own in enumerate(members[groups]):
        weights[site, is_own] = class_weights(used, rows[site], outside[is_own])
    return used, rows, outside, weights, members


def _deal(
    pool: np.ndarray, labels: np.ndarray, counts: np.ndarray, held_out: int = OUTSIDE_SAMPLES
) -> tuple[list[np.ndarray], np.ndarray]:
    """Disjoint rows for the sites, and the outside rows. A class that runs out is divided in proportion."""
    by_class = []
    for label, wanted in enumerate(counts.T):
        rows = pool[labels[pool] == label]
        outside, free = np.split(rows, [min(held_out // counts.shape[1], len(rows) // 3)])
        ends = wanted.cumsum() * len(free) // max(len(free), wanted.sum())
        by_class.append([*np.split(free, ends)[:-1], outside])
    *held, outside = map(np.concatenate, zip(*by_class, strict=True))
    return held, outside
