"""Scores a run of a grouped case: its models, its clusters, and the references that know the true groups."""

from collections.abc import Sequence
from pathlib import Path

import numpy as np

from . import references
from .cases import Case, Split
from .nodes import Delivery, Update
from .scores import points

LASTING_ROUNDS = 3
"""A split lasts if so many final rounds all have more than one cluster."""


def run_scores(split: Split, delivery: Delivery) -> dict[str, object]:
    """Accuracies, and counts of updates. `clusters` shows each round with a character per site, `-` if left out."""
    updates = [update for one in delivery.updates for update in one]
    result = points("accuracy", split.data.targets[split.outside], delivery.result_outputs, split.union_weights)
    return {
        "model": delivery.architecture.partition("/")[0],
        "served": _mean_accuracy(split, [site.served_outputs for site in delivery.sites]),
        "result": result,
        "found_round": found_round(delivery.updates, split.groups) if len(set(split.groups)) > 1 else None,
        "has_lasting_split": all(len(_clusters(one)) > 1 for one in delivery.updates[-LASTING_ROUNDS:]),
        "updates": len(updates),
        "left_out": delivery.missed_updates,
        "label_warnings": sum(update.has_label_report for update in updates),
        "clusters": " ".join(map(_cluster_text, delivery.updates)),
    }


def found_round(rounds: Sequence[Sequence[Update]], groups: Sequence[int]) -> int | None:
    """The round from which the clusters equal the true groups until the end; None if they differ in the last.

    A site that is left out of a round does not count in it, but each group must have a cluster.
    """
    found = None
    for number, updates in enumerate(rounds, 1):
        pairs = {(one.cluster, group) for one, group in zip(updates, groups, strict=True) if one.cluster is not None}
        is_equal = len(pairs) == len(_clusters(updates)) == len({group for _, group in pairs}) == len(set(groups))
        found = (found or number) if is_equal else None
    return found


def _clusters(updates: Sequence[Update]) -> list[int]:
    return list(dict.fromkeys(update.cluster for update in updates if update.cluster is not None))


def _cluster_text(updates: Sequence[Update]) -> str:
    names = {cluster: f"{place:x}" for place, cluster in enumerate(_clusters(updates))}
    return "".join(names.get(update.cluster, "-") for update in updates)


def reference_scores(case: Case, split: Split, delivery: Delivery, cache: Path) -> dict[str, float]:
    """Training alone, and FedAvg over all sites and inside the true groups, each without and with fine-tuning."""
    targets, sites = split.data.targets, [site.training_rows for site in delivery.sites]
    inputs, new = delivery.inputs, delivery.inputs[split.outside]

    def alone(rows: np.ndarray) -> np.ndarray:
        if not case.encoder:
            return references.cached(
                cache, references.plain_loop, inputs[rows], targets[rows], delivery.architecture, new
            )
        own, others = (part.reshape(len(part), -1) for part in (inputs[rows], new))
        return references.cached(cache, references.logistic, own, targets[rows], len(split.data.classes), others)

    found = {"alone": _mean_accuracy(split, list(map(alone, sites)))}
    for name, groups in (("fedavg_all", np.zeros(len(sites))), ("fedavg_groups", np.array(split.groups))):
        averaged, tuned = {}, {}
        for members in (np.flatnonzero(groups == group) for group in np.unique(groups)):
            rows = np.concatenate([sites[member] for member in members])
            owners = np.repeat(members, [len(sites[member]) for member in members])
            arguments = inputs[rows], targets[rows], owners, delivery.architecture, delivery.rounds, new
            shared, *own = references.cached(cache, references.fine_tuned_fedavg, *arguments)
            averaged |= dict.fromkeys(members, shared)
            tuned |= dict(zip(members, own, strict=True))
        for key, outputs in ((name, averaged), (f"{name}_tuned", tuned)):
            found[key] = _mean_accuracy(split, [outputs[site] for site in range(len(sites))])
    return found


def _mean_accuracy(split: Split, outputs: Sequence[np.ndarray]) -> float:
    """The mean over the sites, each scored on its own distribution."""
    targets = split.data.targets[split.outside]
    return float(np.mean([points("accuracy", targets, *pair) for pair in zip(outputs, split.weights, strict=True)]))
