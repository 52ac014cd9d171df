"""The results of testing a site's models on its own test data."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Self

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data.class_rates import ClassRates
from bflnode.fl.data.samples import LabelledData, Labels, Shard

from .comparison import Outputs
from .evaluation import evaluate_outputs, evaluation_of, log_losses
from .mean_check import MeanCheck, check_mean
from .metrics import Metrics, metrics_of
from .served_model_choice import Errors, is_uninformative
from .verdict import Measured, Verdict


@dataclass(frozen=True, slots=True)
class Assessment:
    """One model on the test split. A recipe with its own loop reports only metrics.

    Attributes:
        units: each sample's person, if persons have several samples.
        is_uninformative: the model is no better than a constant prediction.
        test_classes: the labels that occur in a classifier's test split.
        log_losses: a classifier's, one per sample.
        hits: whether a classifier predicted each sample correctly.
        binary_labels: each sample's label, if the model has two classes.
        class_counts: for each label of a classifier, its test samples and the correct predictions among them.
        mean_check: for a numeric target.
    """

    metrics: Metrics
    samples: int = 0
    errors: Errors | None = None
    units: NDArray[Any] | None = None
    is_uninformative: bool = False
    test_classes: frozenset[int] = frozenset()
    log_losses: NDArray[np.float64] | None = None
    hits: NDArray[np.bool_] | None = None
    binary_labels: Labels | None = None
    class_counts: tuple[tuple[int, int], ...] = ()
    mean_check: MeanCheck | None = None

    @property
    def measured(self) -> Measured:
        """The input of `compare_with_alone`."""
        if self.errors is None or len(self.errors.losses) != self.samples:
            return Measured(self.metrics, self.samples, units=self.units, has_own_metrics=True)
        losses = self.errors.losses if self.log_losses is None else self.log_losses
        return Measured(self.metrics, self.samples, losses, self.hits, self.units, self.binary_labels)

    @classmethod
    def of(cls, outputs: Outputs, dataset: Shard) -> Self:
        """From a model's outputs for a dataset's test split."""
        train, test = dataset.train, dataset.test
        if test.targets is None or train.targets is None:
            return cls.of_logits(outputs, test.labels, ClassRates.of_counts(train.histogram()), test.units)
        metrics = metrics_of(evaluate_outputs(outputs, test))
        is_useless = is_uninformative(outputs, test.targets, [float(train.targets.mean())])
        means = check_mean(outputs[:, 0], test.targets, train.targets, test.units)
        return cls(metrics, len(test), Errors.of(outputs, test.targets), test.units, is_useless, mean_check=means)

    @classmethod
    def of_logits(cls, logits: Outputs, labels: Labels, rates: ClassRates, units: NDArray[Any] | None) -> Self:
        """From a classifier's logits; `rates` are those of the training split."""
        metrics = metrics_of(evaluation_of(logits, labels))
        is_useless = is_uninformative(logits, labels, np.log(rates.values).tolist())
        tested = frozenset(np.unique(labels).tolist())
        losses, hits = log_losses(logits, labels), logits.argmax(axis=1) == labels
        binary = labels if logits.shape[1] == 2 else None
        samples, correct = (np.bincount(own, minlength=logits.shape[1]).tolist() for own in (labels, labels[hits]))
        errors, counts = Errors.of(logits, labels), tuple(zip(samples, correct, strict=True))
        return cls(metrics, len(labels), errors, units, is_useless, tested, losses, hits, binary, counts)


@dataclass(frozen=True, slots=True)
class ModelMetrics:
    """A model's identity and its metrics. `class_rates` is the source of the rates that were applied, if any."""

    kind: str
    id: str
    round: int | None
    class_rates: str | None
    metrics: tuple[tuple[str, float], ...]
    samples: int
    class_counts: tuple[tuple[int, int], ...] = ()
    """As in `Assessment`; empty in the scores of releases before 0.10."""


@dataclass(frozen=True, slots=True)
class SiteScores:
    """A site's models of one task, the kind that is best, and whether the task's result is uninformative."""

    models: tuple[ModelMetrics, ...] = ()
    best: str = ""
    is_uninformative: bool = False
    prefers_boosting: bool = False
    """Only in the scores of release 0.7: cross-validation made local boosting the model to beat."""
    absent_classes: tuple[int, ...] = ()
    """The labels that the training split lacks."""
    untested_classes: tuple[int, ...] = ()
    """The labels that the test split lacks too."""
    label_finding: str = ""
    """Says which classes the task's result ranks backwards, if its labels were checked."""
    verdict: Verdict | None = None
    """None without a local-only model, and in the scores of releases before 0.8."""
    is_boosted: bool = False
    """The local-only model is gradient boosting."""
    global_verdict: Verdict | None = None
    """The same test of the global model, if `verdict` is about another one. None in releases before 0.10."""
    has_informative_own_model: bool | None = None
    """Whether the local-only or the personalised model beats a constant prediction; None if that is unknown."""
    previous_task: int | None = None
    """The number of the last comparable task, if there is one."""
    previous_verdict: Verdict | None = None
    """The global model against that task's, which takes the place of the local-only model."""
    previous_obstacle: str = ""
    """Why that task's model has no `previous_verdict`, as a clause."""
    mean_check: MeanCheck | None = None
    """The global model's means for a numeric target. None in releases before 0.11."""
    previous_served_verdict: Verdict | None = None
    """As `previous_verdict`, for the two tasks' models in service, unless both are the global ones."""


def have_same_outcomes(first: LabelledData, second: LabelledData) -> bool:
    """Whether two views of a dataset have the same rows and outcomes in the same order, as a paired test needs."""
    pairs = (first.labels, second.labels), (first.targets, second.targets), (first.row_keys, second.row_keys)
    return all(one is other if one is None or other is None else np.array_equal(one, other) for one, other in pairs)


def absent_labels(counts: Sequence[int]) -> tuple[int, ...]:
    """The labels without a sample, given the number of samples in each class."""
    return tuple(label for label, count in enumerate(counts) if not count)
