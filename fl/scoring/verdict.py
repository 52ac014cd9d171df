"""The one comparison of a site's federated model with its local-only model. No torch.

Every statement about training alone, all advice, and the choice to serve the local-only model come from its result.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from math import sqrt
from typing import Any, Literal, Self

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data.samples import LabelledData

from .evaluation import evaluate_outputs, sample_losses
from .intervals import CONFIDENT
from .metrics import metrics_of

MIN_UNITS = 20
"""With fewer test samples or persons, the standard error of a difference is itself too uncertain."""

MIN_STANDARD_ERRORS = 0.84
"""The lead that changes the served model: a one-sided test at the 20 % level. Keeping a worse model costs more than a
needless change between similar ones. Chosen with `benchmarks.served_model` on seeds 11 to 18."""

NEGLIGIBLE = 0.01
"""The relative difference of two losses that counts where no test is possible."""

Outcome = Literal["better", "worse", "cannot tell"]
"""The federated model's result against the local-only one, by a two-sided test at the 5 % level."""

Obstacle = Literal["", "few samples", "no losses", "repeated rows"]
"""Why no test was possible: fewer than `MIN_UNITS` samples or persons, only the metrics of the whole split, or test
rows with copies in the training data."""


@dataclass(frozen=True, slots=True)
class Measured:
    """One model on some of a site's samples.

    Attributes:
        metrics: of all these samples.
        samples: their number; 0 if it is unknown, or if the metrics are a recipe's own and may mean anything.
        losses: one per sample: the log loss, the squared error, or a recipe's own loss.
        hits: for a classifier, whether each sample was predicted correctly.
        units: each sample's person, if persons have several samples.
    """

    metrics: Mapping[str, float]
    samples: int = 0
    losses: NDArray[np.float64] | None = field(default=None, repr=False)
    hits: NDArray[np.bool_] | None = field(default=None, repr=False)
    units: NDArray[Any] | None = field(default=None, repr=False)

    @classmethod
    def of(cls, outputs: NDArray[np.float64], data: LabelledData) -> Self:
        """From finite logits (samples, classes), or the predicted values (samples, 1) of a numeric target."""
        hits = outputs.argmax(axis=1) == data.labels if data.targets is None else None
        metrics = metrics_of(evaluate_outputs(outputs, data))
        return cls(metrics, len(data), sample_losses(outputs, data), hits, data.units)


@dataclass(frozen=True, slots=True)
class Verdict:
    """A site's federated model against its local-only model.

    Attributes:
        model: the kind of the federated model.
        round: the learning round of that model; None if it is unknown.
        metric: `accuracy`, `rmse` or `loss`.
        federated: the federated model's value.
        alone: the local-only model's value.
        samples: the number of samples behind both values; 0 if it is unknown.
        difference: the federated model's lead in the metric's units, so positive is good for every metric.
        margin: half the width of the difference's 95 % confidence interval; None with an `obstacle`.
        is_cross_validated: the samples include the training rows, each predicted by a fit without it.
    """

    model: str
    round: int | None
    metric: str
    federated: float
    alone: float
    samples: int
    difference: float
    margin: float | None = None
    outcome: Outcome = "cannot tell"
    obstacle: Obstacle = ""
    is_cross_validated: bool = False

    @property
    def favours_local(self) -> bool:
        """Whether the local-only model should be served, which needs less evidence than the outcome `worse`."""
        if self.margin is None:
            return self.obstacle == "no losses" and -self.difference > NEGLIGIBLE * abs(self.federated)
        return -self.difference > MIN_STANDARD_ERRORS * self.margin / CONFIDENT


def compare_with_alone(
    federated: Measured,
    alone: Measured,
    *,
    model: str,
    round_number: int | None,
    is_table: bool,
    all_rows: tuple[Measured, Measured] | None = None,
) -> Verdict | None:
    """Make a site's verdict by a paired z-test; None if the models share no metric whose direction is known.

    Args:
        federated: on the test split.
        alone: on the same samples.
        model: as in `Verdict`.
        round_number: as `Verdict.round`.
        is_table: tables are judged by their loss, since accuracy says little about a rare outcome.
        all_rows: both models on the test rows and the cross-validated training rows, which detect far smaller
            differences. The global weights have learnt from the training rows, so `better` needs the test split alone.
    """
    if all_rows is not None:
        found = compare_with_alone(*all_rows, model=model, round_number=round_number, is_table=is_table)
        if found is not None and found.outcome != "better":
            return replace(found, is_cross_validated=True)
    has_accuracy = not is_table and federated.samples > 0 and (federated.losses is None or federated.hits is not None)
    names = ("rmse", "loss") if is_table else ("accuracy", "loss") if has_accuracy else ("loss", "accuracy")
    if (metric := next((name for name in names if name in federated.metrics and name in alone.metrics), None)) is None:
        return None
    ours, theirs = federated.metrics[metric], alone.metrics[metric]
    lead = ours - theirs if metric == "accuracy" else theirs - ours
    found = Verdict(model, round_number, metric, ours, theirs, federated.samples, lead)
    error = _standard_error_of(metric, federated, alone)
    if isinstance(error, str):
        return replace(found, obstacle=error)
    margin = CONFIDENT * error
    return replace(
        found, margin=margin, outcome="better" if lead > margin else "worse" if -lead > margin else "cannot tell"
    )


def standard_error(gains: NDArray[np.float64], units: NDArray[Any] | None = None) -> float | None:
    """The standard error of the mean of paired differences; None with fewer than `MIN_UNITS` samples or persons.

    The samples of one person are not independent, so their deviations are summed first.
    """
    if len(gains) < MIN_UNITS:
        return None
    deviations = gains - gains.mean()
    if units is not None:
        deviations = np.bincount(np.unique(units, return_inverse=True)[1], deviations).astype(np.float64)
    count = len(deviations)
    return None if count < MIN_UNITS else sqrt(count / (count - 1) * float(deviations @ deviations)) / len(gains)


def _standard_error_of(metric: str, federated: Measured, alone: Measured) -> float | Obstacle:
    if metric == "accuracy" and federated.samples:
        error = standard_error(_accuracy_gains(federated, alone), federated.units)
        # One more disagreement keeps a few unanimous samples from looking certain (Agresti and Min 2005).
        return "few samples" if error is None else sqrt(error**2 + 1 / federated.samples**2)
    if metric == "accuracy" or federated.losses is None or alone.losses is None:
        return "no losses"
    if (error := standard_error(alone.losses - federated.losses, federated.units)) is None:
        return "few samples"
    # The losses are squared errors, and a - b = (a² - b²) / (a + b).
    return error / (federated.metrics[metric] + alone.metrics[metric] or 1) if metric == "rmse" else error


def _accuracy_gains(federated: Measured, alone: Measured) -> NDArray[np.float64]:
    """Given only the accuracies, the models disagree as often as they can, which gives the widest interval."""
    if federated.hits is not None and alone.hits is not None:
        return federated.hits.astype(np.float64) - alone.hits
    places = np.arange(federated.samples) + 0.5
    ours, theirs = (places < one.metrics["accuracy"] * federated.samples for one in (federated, alone))
    return ours.astype(np.float64) - theirs[::-1]
