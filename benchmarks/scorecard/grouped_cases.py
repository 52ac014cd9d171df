"""Cases whose sites form known groups, and cases with label skew alone, whose sites form none."""

from dataclasses import dataclass, replace
from typing import Literal

import numpy as np
from PIL import Image

from .cases import Case, Dataset, ScorecardError, Split, class_weights

GROUP_OUTSIDE_SAMPLES = 500
"""The maximum for each group."""

MIN_CLASS_RATE = 1e-9
"""Lets a site with label skew fill up with other classes once its own are used up."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupedCase(Case):
    """A dataset and its partition into groups of sites. `partition` says how the samples of one group are divided.

    Attributes:
        groups: a digit for each site, which names its true group. Group 0 has the data as it is.
        shift: a group is one of the dataset's natural sites, rotates its images by a multiple of 90 degrees, or
            permutes all labels or half of them.
        alpha: the Dirichlet concentration of each site's class rates, with label skew.
        size_ratio: the largest site's samples over the smallest's. `samples` is their geometric mean.
        side: the pixels to which images are reduced; 0 keeps them.
        model: the name of the nodes' default architecture for these inputs, which an older experiment must be told.
        pool: the number of samples that all seeds draw from, to limit the cost of encoding; 0 for all.
    """

    kind: Literal["images", "text"] = "images"
    partition: Literal["random", "label skew"] = "random"
    samples: int = 125
    groups: str
    shift: Literal["none", "natural", "rotation", "labels", "half the labels"]
    alpha: float = 0.5
    size_ratio: float = 1
    side: int = 0
    model: str = ""
    pool: int = 0

    @property
    def has_groups(self) -> bool:
        return self.shift != "none"


_SCRIPTS, _KANNADA, _FASHION, _CIFAR = (f"groups/{name}.npz" for name in ("scripts", "kannada", "fashion", "cifar"))
_MLP, _CONVNET = {"side": 14, "model": "mlp"}, {"side": 16, "model": "convnet"}
_RESNET = {"encoder": "resnet18", "pool": 1500}
_SKEW = {"partition": "label skew"}

GROUPED_CASES = {
    "scripts": GroupedCase(file=_SCRIPTS, groups="001122", shift="natural", **_MLP),
    "scripts-minority": GroupedCase(file=_SCRIPTS, groups="000011", shift="natural", **_MLP),
    "rotated-minority": GroupedCase(file=_KANNADA, groups="000011", shift="rotation", samples=312, **_MLP),
    "rotated-four": GroupedCase(file=_KANNADA, groups="0011", shift="rotation", size_ratio=4, **_CONVNET),
    "rotated-twelve": GroupedCase(file=_FASHION, groups="000001111222", shift="rotation", size_ratio=6, **_MLP),
    "labels-skewed": GroupedCase(file=_KANNADA, groups="00001111", shift="labels", **_SKEW, **_MLP),
    "cifar-labels": GroupedCase(file=_CIFAR, groups="000111", shift="labels", **_CONVNET),
    "cifar-encoder": GroupedCase(file=_CIFAR, groups="000111", shift="labels", **_RESNET),
    "pacs-pairs": GroupedCase(file="scorecard/pacs.npz", groups="00112233", shift="natural", **_CONVNET),
    "banking-labels": GroupedCase(
        kind="text", file="banking77/banking77-train.csv", groups="00011", shift="half the labels", samples=400,
        size_ratio=2, encoder="minilm", pool=3500,
    ),
    # These two were defined before the method that they confirm first ran, and its design used neither dataset.
    "speakers": GroupedCase(
        file="groups/speakers.npz", groups="00112233", shift="natural", samples=100, only_confirms=True, **_CONVNET
    ),
    "clothing-labels": GroupedCase(
        file="scorecard/clothing.npz", groups="0000111", shift="half the labels", size_ratio=3, only_confirms=True,
        **_CONVNET,
    ),
    "skew-four": GroupedCase(file=_KANNADA, groups="0" * 4, shift="none", alpha=0.1, **_SKEW, **_MLP),
    "skew-ten": GroupedCase(file=_FASHION, groups="0" * 10, shift="none", size_ratio=6, **_SKEW, **_MLP),
    "skew-cifar": GroupedCase(file=_CIFAR, groups="0" * 5, shift="none", **_SKEW, **_CONVNET),
    "skew-encoder": GroupedCase(file=_CIFAR, groups="0" * 6, shift="none", **_SKEW, **_RESNET),
}  # fmt: skip


def grouped_partition(
    case: GroupedCase, data: Dataset, seed: int, outside_samples: int = GROUP_OUTSIDE_SAMPLES
) -> Split:
    """Each group has outside samples with its own shift, and each site weights them by its class rates if skewed."""
    generator, groups = np.random.default_rng(seed), tuple(map(int, case.groups))
    pool = np.random.default_rng(0).permutation(len(data.targets))[: case.pool or None]
    sizes = case.samples * np.geomspace(case.size_ratio**-0.5, case.size_ratio**0.5, len(groups))
    sources = _sources(case, data, generator.permutation(pool))
    outside = [rows[: min(outside_samples, len(rows) // 2)] for rows in sources]
    free, sites = ~np.isin(np.arange(len(data.targets)), np.concatenate(outside)), []
    for group, size in zip(groups, generator.permutation(sizes.round().astype(int)), strict=True):
        sites.append(_drawn_site(case, data, sources[group][free[sources[group]]], size, generator))
        free[sites[-1]] = False
    parts = [*sites, *outside]
    row_groups = np.repeat([*groups, *range(len(outside))], [len(rows) for rows in parts])
    used = _shifted(case, data.take(np.concatenate(parts)), row_groups, generator)
    *site_rows, outside_rows = np.split(np.arange(len(row_groups)), np.cumsum([len(rows) for rows in sites]))
    weights = np.zeros((len(groups), len(outside_rows)))
    for own, rows, group in zip(weights, site_rows, groups, strict=True):
        is_own = row_groups[outside_rows] == group
        own[is_own] = class_weights(used, rows, outside_rows[is_own]) if case.partition == "label skew" else 1
    named = {f"site{number:02}": rows for number, rows in enumerate(site_rows)}
    return Split(used, named, outside_rows, weights / weights.sum(axis=1, keepdims=True), groups)


def _sources(case: GroupedCase, data: Dataset, order: np.ndarray) -> list[np.ndarray]:
    """The rows that each group draws from."""
    count = len(set(case.groups))
    if case.shift != "natural":
        return [order] * count
    origins = np.unique(data.origins)
    if len(origins) < count:
        raise ScorecardError(f"{case.file} has {len(origins)} natural sites: give the case fewer than {count} groups")
    return [order[data.origins[order] == origin] for origin in origins[:count]]


def _drawn_site(
    case: GroupedCase, data: Dataset, free: np.ndarray, size: int, generator: np.random.Generator
) -> np.ndarray:
    if len(free) < size:
        raise ScorecardError(f"{case.file} has {len(free)} samples left for a site of {size}: give the case fewer")
    if case.partition == "random":
        return free[:size]
    weights = (generator.dirichlet([case.alpha] * len(data.classes)) + MIN_CLASS_RATE)[data.targets[free]]
    return generator.permutation(generator.choice(free, size, replace=False, p=weights / weights.sum()))


def _shifted(case: GroupedCase, data: Dataset, groups: np.ndarray, generator: np.random.Generator) -> Dataset:
    """The samples at the case's image size, each with the shift of its group."""
    inputs, targets = _reduced(data.inputs, case.side) if case.side else data.inputs.copy(), data.targets.copy()
    for group in range(1, groups.max() + 1):
        is_own = groups == group
        if case.shift == "rotation":
            inputs[is_own] = np.rot90(inputs[is_own], group, axes=(2, 3))
        elif case.shift in ("labels", "half the labels"):
            meanings = np.arange(len(data.classes))
            changed = generator.permutation(meanings)[: None if case.shift == "labels" else len(meanings) // 2]
            meanings[changed] = np.roll(changed, 1)
            targets[is_own] = meanings[targets[is_own]]
    return replace(data, inputs=inputs, targets=targets)


def _reduced(images: np.ndarray, side: int) -> np.ndarray:
    planes = images.reshape(-1, *images.shape[2:])
    small = [np.asarray(Image.fromarray(plane).resize((side, side), Image.Resampling.BILINEAR)) for plane in planes]
    return np.reshape(small, (*images.shape[:2], side, side))
