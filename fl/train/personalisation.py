"""A site's personalised model, which is kept apart from its update and never sent. Importing this imports torch.

The site keeps an exponential moving average of its trained models. After each round, a score test checks whether the
shared model fits the site's training data. If so, the site predicts with the midpoint of shared model and average.
Otherwise its data is shifted, and it predicts with the average, whose classifier head is refitted.

A site that predicts with smoothed class rates also sets the bias of the classes that it lacks. Their rows are trained
only at other sites, so the scale of their logits is arbitrary here.
"""

from dataclasses import dataclass

import numpy as np
import torch
from numpy.typing import NDArray

from bflnode.fl.data.class_rates import ClassRates
from bflnode.fl.data.samples import LabelledData
from bflnode.fl.models.batches import RepeatedPass, is_lazy
from bflnode.fl.models.inference import batch_limit, forward_batches, inference_batch
from bflnode.fl.models.networks import get_tensors, is_finite, set_tensors
from bflnode.fl.tensors.weights import Tensors

from .batch_norm import calibration_order, estimate_statistics
from .fine_tuning import MAX_SAMPLES
from .fitting import TrainingConfig
from .interpolation import between, continued_average
from .own_modes import own_part
from .prior import WithPrior

MAX_MISFIT = 1.5
"""The largest test statistic at which the shared model fits. Sampling noise alone gives about 1.
This and the next two were tuned on Fashion-MNIST."""

RIDGE = 0.1
"""The L2 penalty on the change of the head, for embeddings with a total variance of 1."""

REFIT_STEPS = 15

CURVATURE = 0.375
"""Replaces the softmax's curvature, which is at most 1/2. Nesterov's method is stable down to 3/4 of the true value."""

BIAS_INPUT = 0.5
"""The constant input of the bias, which is thus penalised four times as much as a weight."""

MAX_VALUES = 2**24
"""The most embedding values and logits in memory, 128 MiB. A site with more uses a random subsample."""

MIN_SUBSAMPLE = 2000
"""A smaller subsample is not used to refit a head that was trained on all samples."""

ABSENT_QUANTILE = 0.01
"""Stands for the smallest margin of a site's own classes over the absent ones, without following one wrong label."""

ABSENT_RESERVE = 0.55
"""New samples have smaller margins than training samples, so this fraction of the distance from that quantile to the
median is kept free. Chosen on digits, Fashion-MNIST, and split 0 of the scorecard's `banking77` and `signs`."""

_Matrix = NDArray[np.float64]


@dataclass(frozen=True, slots=True)
class MovingAverage:
    """The moving average of a site's trained models, last updated `age` rounds before the current one."""

    tensors: Tensors
    age: int = 1


@dataclass(frozen=True, slots=True)
class _HeadData:
    """A classifier head's view of the training samples, restricted to the classes that the prior allows.

    Attributes:
        classes: the indices of those classes.
        mean: the mean embedding.
        centred: the embeddings minus their mean, (samples, embedding dimension).
        logits: including the prior, (samples, classes).
        one_hot: the labels, (samples, classes).
        prior: the class proportions.
    """

    classes: NDArray[np.intp]
    mean: _Matrix
    centred: _Matrix
    logits: _Matrix
    one_hot: _Matrix
    prior: _Matrix


class _Passes:
    """The passes over the training data, up to five. At a site, all read the same batches of a user's `Dataset`.

    Attributes:
        labels: those of the subsample, in the order of `embeddings`.
    """

    def __init__(self, model: WithPrior, data: LabelledData, config: TrainingConfig) -> None:
        device, size = model.log_prior.device, inference_batch(model, data.inputs)
        chosen = _subsample(model, len(data), config.seed)
        calibration = calibration_order(
            model, len(data), config.batch_size, config.seed, normalises_single_samples=own_part(model) is not None
        )
        shared = calibration if is_lazy(data) and batch_limit(model) and len(chosen) == len(data) else []
        rest = np.setdiff1d(chosen, np.concatenate(shared)) if shared else chosen
        order = [*shared, *(rest[start : start + size] for start in range(0, len(rest), size))]
        self.labels = data.labels[np.concatenate(order)]
        self._model, self._calibration_batches = model, len(calibration)
        self._head = RepeatedPass(data.inputs, order, device)
        self._calibration = self._head if shared else RepeatedPass(data.inputs, calibration, device)

    def load(self, tensors: Tensors) -> None:
        """Set the weights, and estimate their BatchNorm statistics: averaged ones do not suit averaged weights."""
        set_tensors(self._model.classifier, tensors)
        if self._calibration_batches:
            estimate_statistics(self._model, self._model, self._calibration.batches(self._calibration_batches))

    def embeddings(self) -> _Matrix:
        """The head's inputs under the present weights."""
        model = self._model
        return forward_batches(model, model.classifier.representation, self._head.batches()).astype(np.float64)


def personalise(
    model: WithPrior,
    start: Tensors,
    previous: MovingAverage | None,
    data: LabelledData,
    config: TrainingConfig,
    *,
    smooths_rates: bool = False,
    trained: Tensors | None = None,
) -> Tensors:
    """Turn a model that has just been trained into the personalised one, in place, and return the new moving average.

    Args:
        model: the trained model. Take the update from it first.
        start: the shared weights from which it was trained.
        previous: the moving average so far; None in the site's first round.
        data: the training data.
        config: the settings with which it was trained.
        smooths_rates: whether the site will predict with smoothed class rates.
        trained: a copy of the model's weights, if the caller has one. It may be returned as the average.
    """
    trained = trained or get_tensors(model.classifier)
    average = trained if previous is None else continued_average(trained, previous.tensors, previous.age)
    passes = _Passes(model, data, config)
    # Absurd received weights overflow. The statistic is then NaN, and the refit is discarded.
    with np.errstate(all="ignore"):
        passes.load(start)
        if _misfit(_head_data(model, passes), config.label_smoothing) <= MAX_MISFIT:
            passes.load(between(start, average, 0.5))
        else:
            passes.load(average)
            if len(passes.labels) >= min(len(data), MIN_SUBSAMPLE) and not _has_tied_head(model):
                _refit_head(model, _head_data(model, passes))
        if smooths_rates:
            _calibrate_absent_classes(model, passes, data)
    if not all(map(is_finite, model.classifier.state_dict().values())):
        set_tensors(model.classifier, average)
    return average


def _calibrate_absent_classes(model: WithPrior, passes: _Passes, data: LabelledData) -> None:
    """Shift the bias of the masked classes, until their mean probability on the training data is their smoothed rate.

    The shift is smaller if they would otherwise win on those samples.
    """
    head, is_absent = model.classifier.decision, model.log_prior.isinf().numpy(force=True)
    tensors = get_tensors(head)
    if "bias" not in tensors or not is_absent.any():
        return
    rates = np.array(ClassRates.of_counts(data.histogram()).values)
    logits = passes.embeddings() @ tensors["weight"].T + tensors["bias"] + np.log(rates)
    predicted_rate = _softmax(logits)[:, is_absent].sum(axis=1).mean()
    calibrating_shift = np.log(rates[is_absent].sum() / predicted_rate)
    margins = logits[:, ~is_absent].max(axis=1) - logits[:, is_absent].max(axis=1)
    smallest, median = np.quantile(margins, [ABSENT_QUANTILE, 0.5])
    shift = np.minimum(calibrating_shift, smallest - ABSENT_RESERVE * (median - smallest))
    if np.isfinite(shift):
        tensors["bias"][is_absent] += shift
        head.load_state_dict({name: torch.from_numpy(tensor) for name, tensor in tensors.items()})


def _has_tied_head(model: WithPrior) -> bool:
    """Refitting a head that shares its weight's memory with another layer would change the embeddings too."""
    weight = model.classifier.decision.weight
    memory = weight.untyped_storage().data_ptr()
    parameters = (one for _, one in model.named_parameters(remove_duplicate=False) if type(one) is type(weight))
    return sum(one.untyped_storage().data_ptr() == memory for one in parameters) > 1


def _subsample(model: WithPrior, samples: int, seed: int) -> NDArray[np.int64]:
    head = model.classifier.decision
    limit = min(MAX_SAMPLES, max(2, MAX_VALUES // (head.in_features + head.out_features)))
    return np.sort(np.random.default_rng(seed).choice(samples, min(samples, limit), replace=False))


def _head_data(model: WithPrior, passes: _Passes) -> _HeadData:
    head, embeddings = model.classifier.decision, passes.embeddings()
    tensors, log_prior = get_tensors(head), model.log_prior.numpy(force=True)
    weight, bias = tensors["weight"], tensors.get("bias", np.zeros_like(log_prior))
    classes = np.flatnonzero(np.isfinite(log_prior))
    logits = embeddings @ weight[classes].T + bias[classes] + log_prior[classes]
    mean = embeddings.mean(axis=0)
    embeddings -= mean
    one_hot = (passes.labels[:, None] == classes).astype(np.float64)
    return _HeadData(classes, mean, embeddings, logits, one_hot, np.exp(log_prior[classes]))


def _misfit(seen: _HeadData, smoothing: float) -> float:
    """The squared norm of the head's gradient, divided by its expectation if the samples' gradients had mean zero."""
    targets = seen.one_hot + smoothing * (seen.prior - seen.one_hot)
    residuals = _softmax(seen.logits) - targets
    gradient = seen.centred.T @ residuals
    expected = _squared_norms(seen.centred) @ _squared_norms(residuals)
    return 0.0 if expected == 0 else float(_squared_norms(gradient).sum() / expected)


def _refit_head(model: WithPrior, seen: _HeadData) -> None:
    """Multinomial logistic regression with an L2 penalty towards the present head."""
    scale = np.sqrt(_squared_norms(seen.centred).mean())
    if not 0 < scale < np.inf:
        return
    tensors = get_tensors(model.classifier.decision)
    if "bias" in tensors:
        inputs = np.column_stack([seen.centred, np.full(len(seen.centred), BIAS_INPUT * scale)])
    else:  # nothing could absorb the mean
        inputs = seen.centred + seen.mean
    inputs /= scale
    change = _fitted_change(inputs, seen.logits, seen.one_hot)
    weight_change = change[: len(seen.mean)].T / scale
    tensors["weight"][seen.classes] += weight_change
    if "bias" in tensors:
        tensors["bias"][seen.classes] += BIAS_INPUT * change[-1] - weight_change @ seen.mean
    model.classifier.decision.load_state_dict({name: torch.from_numpy(tensor) for name, tensor in tensors.items()})


def _fitted_change(inputs: _Matrix, logits: _Matrix, one_hot: _Matrix) -> _Matrix:
    """The change of the coefficients, (inputs, classes), by Nesterov's method with a fixed preconditioner.

    With fewer samples than inputs, the same steps are taken in the dual form, which has a coefficient per sample.
    """
    is_dual = len(inputs) < inputs.shape[1]
    gram = inputs @ inputs.T if is_dual else inputs.T @ inputs
    design = gram if is_dual else inputs
    preconditioner = np.linalg.inv(CURVATURE * gram + RIDGE * np.eye(len(gram)))
    current = extrapolated = np.zeros((len(gram), logits.shape[1]))
    for step in range(REFIT_STEPS):
        residuals = _softmax(logits + design @ extrapolated) - one_hot
        gradient = (residuals if is_dual else inputs.T @ residuals) + RIDGE * extrapolated
        last, current = current, extrapolated - preconditioner @ gradient
        extrapolated = current + step / (step + 3) * (current - last)
    return inputs.T @ current if is_dual else current


def _softmax(logits: _Matrix) -> _Matrix:
    return torch.from_numpy(logits).softmax(dim=1).numpy()


def _squared_norms(rows: _Matrix) -> _Matrix:
    norms: _Matrix = np.einsum("ij,ij->i", rows, rows)
    return norms
