"""Scores the delivered models and the references on the outside samples, in points from 0 to 100."""

from collections.abc import Callable
from functools import partial
from pathlib import Path

import numpy as np
import pandas as pd
from sklearn.metrics import r2_score, roc_auc_score

from . import references
from .cases import Case, Split
from .nodes import Delivery, SiteDelivery

UNION = "union"
"""The `site` of the row that scores global models on all sites' distributions together."""


def metric_name(case: Case, split: Split) -> str:
    classes = len(split.data.classes)
    return "R²" if not classes else "AUC" if case.kind == "table" and classes == 2 else "accuracy"


def points(metric: str, targets: np.ndarray, outputs: np.ndarray, weights: np.ndarray) -> float:
    if metric == "R²":
        return 100 * r2_score(targets, outputs[:, 0], sample_weight=weights)
    if metric == "AUC":
        return 100 * roc_auc_score(targets, outputs[:, 1] - outputs[:, 0], sample_weight=weights)
    return 100 * np.average(outputs.argmax(axis=1) == targets, weights=weights)


def score(case: Case, split: Split, delivery: Delivery, cache: Path) -> pd.DataFrame:
    """A row for each site, and one for their union."""
    metric, targets = metric_name(case, split), split.data.targets
    measure = partial(points, metric, targets[split.outside])
    training = np.concatenate([site.training_rows for site in delivery.sites])
    owners = np.concatenate([np.full(len(site.training_rows), number) for number, site in enumerate(delivery.sites)])
    rivals = baselines(case, split, [site.training_rows for site in delivery.sites], delivery.inputs, cache)
    rows = []
    for number, (name, site) in enumerate(zip(split.sites, delivery.sites, strict=True)):
        outputs = {"served": site.served_outputs} | {key: found[number] for key, found in rivals.items()}
        row = {"site": name, "training_samples": len(site.training_rows), "served_kind": site.served_kind}
        row |= {key: measure(found, split.weights[number]) for key, found in outputs.items()}
        if metric == "accuracy":
            absent = np.setdiff1d(targets[training], targets[split.sites[name]])
            row |= partner_class_scores(site, absent, targets[split.outside], split.weights[number])
        rows.append(row)
    task = delivery.architecture, delivery.rounds
    inputs, new = delivery.inputs[training], delivery.inputs[split.outside]
    outputs = {
        "result": delivery.result_outputs,
        "result_pooled_rates": delivery.pooled_rates_outputs,
        "fedavg": references.cached(cache, references.fedavg, inputs, targets[training], owners, *task, new),
    }
    union = {key: measure(found, split.union_weights) for key, found in outputs.items()}
    return pd.DataFrame([*rows, {"site": UNION, "training_samples": len(training), **union}]).assign(metric=metric)


def partner_class_scores(
    site: SiteDelivery, absent: np.ndarray, labels: np.ndarray, weights: np.ndarray
) -> dict[str, float]:
    """Scores for the classes that only partners have; empty if the outside samples have none.

    Recall is a mean over these classes. The cost is the accuracy on the site's own distribution that the served model
    would gain if it never predicted them.
    """
    tested = np.intersect1d(absent, labels)
    if not len(tested):
        return {}

    def recall(outputs: np.ndarray) -> float:
        return np.mean([points("accuracy", labels, outputs, labels == label) for label in tested])

    restricted = site.served_outputs.copy()
    restricted[:, absent] = -np.inf
    with_them, without = (points("accuracy", labels, one, weights) for one in (site.served_outputs, restricted))
    return {
        "partner_recall": recall(site.served_outputs),
        "partner_recall_global": recall(site.global_outputs),
        "partner_cost": without - with_them,
    }


def baselines(
    case: Case, split: Split, sites: list[np.ndarray], inputs: np.ndarray | None, cache: Path
) -> dict[str, list[np.ndarray]]:
    """Each site's outputs of training alone and of pooled training, by the column that stores their score.

    `sites` has each site's training rows, and `inputs` the model's inputs unless the case is a table.

    A pooled model is adapted to the site, as the served model is. A table's gets the site as an input, and the others
    get its class rates unless the partition is random. Otherwise pooling could lose for lack of that knowledge.
    """
    data = split.data
    pooled_rows, classes = np.concatenate(sites), len(data.classes)

    def fitted(train: Callable[..., np.ndarray], inputs: np.ndarray, rows: np.ndarray) -> np.ndarray:
        return references.cached(cache, train, inputs[rows], data.targets[rows], classes, inputs[split.outside])

    def pair(suffix: str, train: Callable[..., np.ndarray], own: np.ndarray) -> dict[str, list[np.ndarray]]:
        joined = own if data.origins is None else np.column_stack([own, pd.get_dummies(data.origins).to_numpy(float)])
        return {
            f"alone{suffix}": [fitted(train, own, rows) for rows in sites],
            f"pooled{suffix}": [fitted(train, joined, pooled_rows)] * len(sites),
        }

    if case.kind == "table":
        inputs = pd.get_dummies(data.inputs).to_numpy(float)
        return pair("", references.linear, inputs) | pair("_boosting", references.boosting, inputs)
    if case.sizes:
        inputs = inputs.reshape(len(inputs), -1)
        found = pair("", references.logistic, inputs) | pair("_boosting", references.embedding_boosting, inputs)
        if case.kind == "text":
            found |= pair("_tfidf", references.tfidf, np.array(list(data.inputs["text"])))
        return found

    def log_rates(rows: np.ndarray) -> np.ndarray:
        return np.log((np.bincount(data.targets[rows], minlength=classes) + 0.5) / len(rows))

    train = references.convolutional
    if case.kind == "text":
        train, inputs = references.logistic, inputs.reshape(len(inputs), -1)
    pooled, is_skewed = fitted(train, inputs, pooled_rows), case.partition != "random"
    return {
        "alone": [fitted(train, inputs, rows) for rows in sites],
        "pooled": [pooled + log_rates(rows) - log_rates(pooled_rows) if is_skewed else pooled for rows in sites],
    }
