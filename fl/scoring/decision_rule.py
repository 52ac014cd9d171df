"""Turns a model's outputs into predictions: classes, with an optional threshold, or numeric values. No torch."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Self

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data.samples import Inputs, Labels

from .comparison import Outputs
from .evaluation import log_probabilities

ModelFunction = Callable[[Inputs], Outputs]


@dataclass(frozen=True, slots=True)
class Prediction:
    """What a model says about some inputs.

    Attributes:
        labels: (samples,) int64, by default the most probable class; of equal ones the lowest.
        probabilities: (samples, classes) float64, rows sum to 1.
        reasons: (samples, parts) float64, by how much that class's log-odds, or the predicted value, would fall if a
            part of the input were 0. None if no parts were given.
        values: (samples,) float64, the predictions of a numeric target; None for a classifier.
        _intercepts: (samples,) for an additive model, whose `reasons` are instead its terms, and add up with these.
        _rivals: (samples,), the class against which an additive model's log-odds are taken.
    """

    labels: Labels
    probabilities: NDArray[np.float64]
    reasons: NDArray[np.float64] | None = None
    values: NDArray[np.float64] | None = None
    _intercepts: NDArray[np.float64] | None = None
    _rivals: Labels | None = None


@dataclass(frozen=True, slots=True)
class Threshold:
    """Predict the class `label` if it has at least this probability, and otherwise the most probable other class."""

    probability: float
    label: int

    @classmethod
    def of(cls, probability: float | None, positive: str, class_names: Sequence[str]) -> Self | None:
        """The threshold for the class `positive`, by default the second of two; None without a probability.

        Raises:
            ValueError: the probability is out of range, or the model has no such class.
        """
        if probability is None:
            if positive:
                raise ValueError("a positive class needs a threshold: give both, or neither")
            return None
        if len(class_names) == 1:
            raise ValueError("this model predicts a number, not a class: leave out the threshold")
        if not 0 <= probability <= 1:
            raise ValueError(f"the threshold {probability} is not a probability: give a number from 0 to 1")
        if not positive and len(class_names) == 2:
            return cls(probability, 1)
        if positive not in class_names:
            fault = f"there is no class {positive!r}" if positive else f"this model has {len(class_names)} classes"
            raise ValueError(f"{fault}: name the positive class, such as {' or '.join(map(repr, class_names[:5]))}")
        return cls(probability, class_names.index(positive))


def predicted_labels(logits: Outputs, threshold: Threshold | None = None) -> Labels:
    """Each sample's class."""
    if threshold is not None:
        is_positive = np.exp(log_probabilities(logits)[:, threshold.label]) >= threshold.probability
        logits = logits.copy()
        logits[:, threshold.label] = np.where(is_positive, np.inf, -np.inf)
    return np.asarray(logits.argmax(axis=1), dtype=np.int64)


def prediction_of(
    model: ModelFunction, inputs: Inputs, parts: Sequence[slice] = (), threshold: Threshold | None = None
) -> Prediction:
    """Apply a model, and explain each prediction by `parts` of the inputs' last axis."""
    outputs, reasons = model(inputs), None
    labels = predicted_labels(outputs, threshold)
    if parts:
        whole, changed, reasons = _explained(outputs, labels), inputs.copy(), np.empty((len(inputs), len(parts)))
        for index, part in enumerate(parts):
            changed[..., part] = 0
            reasons[:, index] = whole - _explained(model(changed), labels)
            changed[..., part] = inputs[..., part]
    values = outputs[:, 0] if outputs.shape[1] == 1 else None
    return Prediction(labels, np.exp(log_probabilities(outputs)), reasons, values)


def _explained(outputs: Outputs, labels: Labels) -> NDArray[np.float64]:
    """The log-odds of each sample's class against all others, or its predicted value."""
    if outputs.shape[1] == 1:
        return outputs[:, 0]
    rows, others = np.arange(len(outputs)), outputs.copy()
    others[rows, labels] = -np.inf
    highest = others.max(axis=1)
    result: NDArray[np.float64] = outputs[rows, labels] - highest - np.log(np.exp(others.T - highest).sum(axis=0))
    return result
