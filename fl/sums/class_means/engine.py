"""A nearest-class-mean classifier from noisy sums, in three rounds; see docs/internals/algorithms.md.

    round 1   the centre c of all embeddings, shrunk by the positive-part James-Stein estimator
    round 2   the class sums S, which give the logits s u(S) . (x - c)
    round 3   the inverse temperature s at which mean confidence equals accuracy

Sites run `sums`. The validators' half is here, and uses only exactly rounded operations. The solver state is c and,
from round 2 on, S, as little-endian float64.
"""

from dataclasses import dataclass
from math import sqrt

import numpy as np

from bflnode.fl.data.samples import DatasetError, Shard
from bflnode.fl.models.task_model import task_model
from bflnode.fl.sums.engine import Bounds, RoundResult, RoundStart, Statistic, UnsupportedTaskError
from bflnode.fl.sums.linalg import Array, dot, ordered_sum, product
from bflnode.fl.sums.ring import SpoiltSumError, Total
from bflnode.fl.sums.task import SumTask
from bflnode.fl.tensors.arithmetic import rounded
from bflnode.fl.tensors.weights import Tensors

from . import budget
from .sums import (
    CALIBRATION_SENSITIVITY,
    CENTRE_SENSITIVITY,
    COUNT_SENSITIVITY,
    EMBEDDING_NORM,
    SCALES,
    calibration_sums,
    centre_sums,
    class_sums,
)

UNCALIBRATED_SCALE = 20.0
"""The inverse temperature of a head before round 3, or if that round fails: the middle of `SCALES`."""

MAX_STATE_VALUE = 2.0**41
"""No sum of vectors in the ring is larger, and squares of such values stay finite."""


@dataclass(frozen=True, slots=True)
class ClassMeansEngine:
    """The `Engine` of a task on class means.

    The task survives a failed round. Without round 1 the centre is 0. Without round 2, round 3 collects the class sums
    with its own small budget.
    """

    classes: int
    dimension: int

    @property
    def length(self) -> int:
        """Values in a site's vector. Rounds 1 and 3 use only the first few; the others are 0."""
        return max(self.classes * self.dimension, self.dimension + 1, len(SCALES) + 1)

    def budget_share(self, number: int) -> float:
        """The round's part of the task's privacy loss."""
        return budget.budget_share(number)

    def statistic(self, start: RoundStart, shard: Shard) -> Statistic:
        """The sums over the site's training rows."""
        data = shard.train
        if (data.input_shape, data.classes) != ((1, 1, self.dimension), self.classes):
            raise DatasetError("the dataset does not have the task's encoder and classes: add it again with --task")
        try:
            centre, sums = self._state(start.state)
        except SpoiltSumError as error:
            raise DatasetError(f"{error}: check the task with `bflnode chain verify --reexecute`") from error
        if start.number == 1:
            values = centre_sums(data)
        elif sums is None:
            values = class_sums(data, centre).ravel()
        else:
            values = calibration_sums(data, centre, sums)
        return Statistic(np.pad(values, (0, self.length - len(values))), self.bounds(start).sensitivity)

    def bounds(self, start: RoundStart) -> Bounds:
        """Only the first round counts persons."""
        counts = np.arange(0)
        if start.number == 1:
            used = np.append(np.full(self.dimension, CENTRE_SENSITIVITY), COUNT_SENSITIVITY)
            counts = np.array([self.dimension])
        elif self._state(start.state)[1] is None:
            used = np.ones(self.classes * self.dimension)
        else:
            used = np.full(len(SCALES) + 1, CALIBRATION_SENSITIVITY)
        return Bounds(np.pad(used, (0, self.length - len(used))), counts)

    def advance(self, start: RoundStart, total: Total) -> RoundResult:
        """The next global model and solver state. Round 1 leaves the model as it is."""
        centre, sums = self._state(start.state)
        if start.number == 1:
            return RoundResult(start.model, self._centre(total).astype("<f8").tobytes())
        if sums is None:
            sums, scale = total.values[: self.classes * self.dimension].reshape(self.classes, -1), UNCALIBRATED_SCALE
        else:
            scale = _calibrated_scale(total.values[: len(SCALES)].tolist(), float(total.values[len(SCALES)]))
        return RoundResult(_head(centre, sums, scale), np.vstack([centre, sums]).astype("<f8").tobytes())

    def _state(self, state: bytes) -> tuple[Array, Array | None]:
        """The centre, and the class sums once there are any."""
        if not state:
            return np.zeros(self.dimension), None
        if len(state) not in (8 * self.dimension, 8 * self.dimension * (self.classes + 1)):
            raise SpoiltSumError("the solver state has the wrong size")
        rows = np.frombuffer(state, "<f8").reshape(-1, self.dimension)
        if not (np.abs(rows) <= MAX_STATE_VALUE).all():
            raise SpoiltSumError("the solver state is out of range")
        return rows[0], rows[1:] if len(rows) > 1 else None

    def _centre(self, total: Total) -> Array:
        """The mean embedding, which is no longer than 1 whatever noise the count has."""
        summed, count = total.values[: self.dimension], float(total.values[self.dimension])
        square = dot(summed, summed)
        noise = self.dimension * total.noise_variance * CENTRE_SENSITIVITY * CENTRE_SENSITIVITY
        if square <= noise:
            return np.zeros(self.dimension)
        shrinkage = 1 - noise / square
        return summed * (shrinkage / max(count, shrinkage * sqrt(square), 1.0))


def _calibrated_scale(confidences: list[float], accuracy: float) -> float:
    """The first scale at which the confidence, interpolated linearly, reaches the accuracy."""
    if accuracy <= confidences[0]:
        return SCALES[0]
    below = confidences[0]
    for low, high, confidence in zip(SCALES, SCALES[1:], confidences[1:], strict=False):
        if accuracy <= confidence:
            return low + (high - low) * (accuracy - below) / (confidence - below)
        below = max(below, confidence)
    return SCALES[-1]


def _head(centre: Array, sums: Array, scale: float) -> Tensors:
    """The `linear` weights.

    A constant in all biases changes no probability. It is chosen so that their mean is the head's `self_influence`,
    which lets a site personalise the model from its file alone.
    """
    norms = np.maximum(np.sqrt(ordered_sum((sums * sums).T)), 1.0)
    slopes = sums * (scale / norms)[:, None]
    biases = -product(slopes, centre)
    radius = sqrt(max(0.0, 1 - dot(centre, centre)))  # the root mean square distance of an embedding from the centre
    influence = scale * radius * len(sums) / float(ordered_sum(norms))
    biases += influence - float(ordered_sum(biases)) / len(sums)
    return {"decision.bias": rounded(biases), "decision.weight": rounded(slopes / EMBEDDING_NORM)}


def self_influence(model: Tensors) -> float:
    """About how much a training row has raised the logit of its own class in a head from this engine."""
    return float(np.clip(model["decision.bias"].mean(dtype=np.float64), 0.0, SCALES[-1]))


def class_means_engine(task: SumTask) -> ClassMeansEngine:
    """The engine of a task.

    Raises:
        UnsupportedTaskError: the task has no encoder, no epsilon, another head than `linear`, or other rounds.
        ValueError: its architecture or manifest is invalid.
    """
    model = task_model(task.architecture_id, task.manifest)
    encoder = model.manifest.preprocessing.encoder
    if encoder is None or encoder.norm != EMBEDDING_NORM or model.network.name != "linear" or model.classes < 2:
        raise UnsupportedTaskError(
            'class means need an encoder, a linear head and two or more classes: use these, or set solver = "gradient"'
        )
    if not task.is_private or task.rounds != budget.ROUNDS:
        raise UnsupportedTaskError(
            f'class means need an epsilon and {budget.ROUNDS} rounds: use these, or set solver = "gradient"'
        )
    return ClassMeansEngine(model.classes, model.network.input_shape[-1])
