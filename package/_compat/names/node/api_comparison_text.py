"""Retired names of `bflnode.node.api.comparison_text` and `bflnode.node.api.site_scores`."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from math import sqrt
from statistics import fmean

from bflnode.fl.scoring.intervals import CONFIDENT, accuracy_variance
from bflnode.node.api.named_metrics import Entry, has_custom_metrics
from bflnode.node.api.site_model_types import LOCAL_ONLY, SiteModels
from bflnode.node.formatting import percent


@dataclass(frozen=True, slots=True)
class Accuracies:
    """A round's test accuracies; `margin` is half the width of the 95 % confidence interval.

    The baseline counts with its best round, since a site on its own would stop before it overfits. `is_peak` says that
    this was not the last round.
    """

    federated: float
    alone: float
    samples: int | None = None
    margin: float = 0.0
    is_peak: bool = False

    @property
    def alone_text(self) -> str:
        """Such as `at best 80.1 %`."""
        return f"{'at best ' * self.is_peak}{percent(self.alone)}"


def last_accuracies(journal: Sequence[Entry]) -> Accuracies | None:
    """The last accuracy of a classifier of images or texts, and the best one of its baseline.

    Args:
        journal: the entries of one whole task, in order. Tables and recipes have other metrics, and give None.
    """
    if any(entry.get("comparison") or has_custom_metrics(entry) for entry in journal):
        return None
    for entry in reversed(journal):
        federated, alone, post = entry["post_accuracy"], entry["control_accuracy"], entry["post"]
        if federated is None or alone is None:
            continue
        peak = max(one["control_accuracy"] or 0.0 for one in journal)
        if post is None:
            return Accuracies(federated, peak, is_peak=peak > alone)
        half_width = CONFIDENT * sqrt(accuracy_variance(post["accuracy"], post["samples"]))
        return Accuracies(federated, peak, post["samples"], half_width, is_peak=peak > alone)
    return None


def default_and_baseline(sites: Mapping[str, SiteModels], metric: str) -> tuple[float, float] | None:
    """The means of the default federated model and of the baseline, over the sites that have scored both.

    The served models would flatter federation, because the same test samples have chosen them.
    """
    pairs = []
    for site in sites.values():
        values = {one["kind"]: one["metrics"][metric] for one in reversed(site["scores"]) if metric in one["metrics"]}
        if site["default"] in values and LOCAL_ONLY in values:
            pairs.append((values[site["default"]], values[LOCAL_ONLY]))
    return (fmean(pair[0] for pair in pairs), fmean(pair[1] for pair in pairs)) if pairs else None
