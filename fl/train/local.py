"""A site's training round with its evaluation before and after, and a model's accuracy, loss and predictions.

A node's worker calls `measured_round`. The round's steps are in `site_round`, and the training loops in `trainer`.
Importing this module imports torch.
"""

import logging
import os
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import wraps
from math import nan, prod
from time import perf_counter
from typing import Literal

import numpy as np
import torch
from torch import nn

from bflnode.fl.data.samples import LabelledData, as_float
from bflnode.fl.models.architectures import Architecture
from bflnode.fl.models.inference import INFERENCE_BATCH, as_errors, finite, logits, repeatable_torch, strict_logits
from bflnode.fl.models.networks import Classifier, get_tensors, has_hooks, is_finite, load_classifier, set_tensors
from bflnode.fl.scoring.evaluation import MAX_SAMPLE_LOSS, Evaluation, evaluate_outputs, evaluations_of
from bflnode.fl.support.devices import DeviceUse, gpu_error
from bflnode.fl.tensors.weights import Tensors, parse, serialize

from .clipping import bounded
from .fine_tuning import own_model
from .fitting import DivergenceError, Losses, ProgressCallback, TrainingConfig, TrainingError, diverged
from .objectives import Objective
from .personalisation import MovingAverage
from .prior import WithPrior, with_site_rates
from .site_round import SiteRound, learning
from .stacked import Stack, dense_parameters
from .trainer import together

_log = logging.getLogger(__name__)

_NO_GPU = "torch finds no usable GPU"

_last_fault: str | None = _NO_GPU
"""The result of the last GPU test in this process."""


@dataclass(frozen=True, slots=True)
class TrainingResult:
    """The result of a client's training round.

    Attributes:
        model: canonical weights after training.
        received_accuracy: accuracy on the client's test data before training.
        post_accuracy: accuracy on the client's test data after training, before aggregation.
        losses: mean training loss of each epoch in nats.
        samples: number of training samples.
        seconds: wall time, evaluations included.
        received: all metrics on the client's test data before training.
        post: the same metrics after training.
        personal: canonical weights of the personalised model that `post` measures, if one was requested.
        average: canonical weights of its moving average.
    """

    model: bytes
    received_accuracy: float
    post_accuracy: float
    losses: tuple[float, ...]
    samples: int
    seconds: float
    received: Evaluation | None = None
    post: Evaluation | None = None
    personal: bytes = b""
    average: bytes = b""


def measured_round(
    site: SiteRound,
    base: Tensors,
    test: LabelledData,
    on_progress: ProgressCallback | None = None,
    *,
    before: Tensors | None = None,
    share: float = 1.0,
    average: MovingAverage | None = None,
    defers_personalisation: bool = False,
) -> TrainingResult:
    """Train a classifier for one round, and evaluate it before and after; deterministic on one machine.

    Args:
        site: the site's architecture, training data and settings.
        base: the starting weights. They are untrusted, and are clipped first.
        test: the site's test data.
        on_progress: called after each epoch; an exception from it ends the training.
        before: the weights to evaluate before training; None for `base`.
        share: the model evaluated after training lies this fraction of the way from `base` to the trained model. The
            returned model is the trained one.
        average: the moving average that personalisation continues. Personalisation ignores `share`.
        defers_personalisation: end after training, and leave the rest to `measured_personalisation`. `post` is None.

    Raises:
        TrainingError: the data does not fit the architecture, the device is unavailable, or training diverged.
    """
    started, start = perf_counter(), bounded(site.architecture, base)
    classifier, received = measured_start(site, start, before, test)
    if defers_personalisation:
        trained, losses = trained_update(site, classifier, start, on_progress)
        seconds = perf_counter() - started
        return TrainingResult(serialize(trained), received.accuracy, nan, losses, len(site.data), seconds, received)
    models, losses, post = measured_training(site, classifier, start, test, on_progress, share=share, average=average)
    files = {name: serialize(tensors) for name, tensors in models.items()}
    return TrainingResult(
        model=files["trained"],
        received_accuracy=received.accuracy,
        post_accuracy=post.accuracy,
        losses=losses,
        samples=len(site.data),
        seconds=perf_counter() - started,
        received=received,
        post=post,
        personal=files.get("personal", b""),
        average=files.get("average", b""),
    )


def measured_start(
    site: SiteRound, start: Tensors, before: Tensors | None, test: LabelledData
) -> tuple[Classifier, Evaluation]:
    """The first half of `measured_round`: a module with the `bounded` weights `start`, and the test before training."""
    architecture = site.architecture
    refuse_unfit_data(architecture, site.data)
    with repeatable_torch(site.config.threads):
        device = choose_device(site.config.device)
        predicting = start if before is None else bounded(architecture, before)
        classifier = load_classifier(architecture, predicting).to(device)
        received = measure(site.predictor(classifier), test)
        if before is not None:  # a second module would put its frozen weights on the GPU again
            set_tensors(classifier, start)
    return classifier, received


def measured_training(
    site: SiteRound,
    classifier: Classifier,
    start: Tensors,
    test: LabelledData,
    on_progress: ProgressCallback | None = None,
    *,
    share: float = 1.0,
    average: MovingAverage | None = None,
) -> tuple[dict[str, Tensors], Losses, Evaluation]:
    """The second half of `measured_round`, which changes the classifier.

    Returns:
        The model `trained`, and with personalisation `personal` and `average`; the losses; and the test after training.
    """
    with repeatable_torch(site.config.threads):
        (outcome,) = together([site.work(classifier, start, average, on_progress)])
        require_finite(outcome.trained, outcome.losses, site.config)
        models = {"trained": outcome.trained}
        if site.training.personalises:
            models |= {"personal": get_tensors(classifier), "average": outcome.average}
        elif share != 1:
            _interpolate(classifier, start, share)
        return models, outcome.losses, measure(outcome.model, test)


def trained_update(
    site: SiteRound, classifier: Classifier, start: Tensors, on_progress: ProgressCallback | None = None
) -> tuple[Tensors, Losses]:
    """The part of `measured_training` that the update needs. `measured_personalisation` does the rest later."""
    update_only = replace(site, training=replace(site.training, personalises=False))
    with repeatable_torch(site.config.threads):
        (outcome,) = together([update_only.work(classifier, start, None, on_progress)])
        require_finite(outcome.trained, outcome.losses, site.config)
    return outcome.trained, outcome.losses


def measured_personalisation(
    site: SiteRound, start: Tensors, average: Tensors, test: LabelledData
) -> tuple[Tensors, Evaluation]:
    """The personalised model and its test, from the `bounded` weights `start` and the round's new moving average."""
    with repeatable_torch(site.config.threads):
        classifier = load_classifier(site.architecture, start).to(choose_device(site.config.device))
        site.personalise(classifier, start, average)
        return get_tensors(classifier), measure(site.predictor(classifier), test)


def require_finite(trained: Tensors, losses: Losses, config: TrainingConfig) -> None:
    """Raise `TrainingError` if the training with these losses has left a NaN or an infinity in its weights."""
    for name in sorted(trained):
        if not is_finite(torch.from_numpy(trained[name])):
            cause = f"after epoch {len(losses)}: tensor {name} has a NaN or an infinity"
            raise DivergenceError(diverged(cause, config))


def _interpolate(trained: Classifier, start: Tensors, share: float) -> None:
    """`networks.interpolated` in place, which copies no frozen weights."""
    for name, tensor in trained.state_dict().items():
        if tensor.is_floating_point():
            tensor.lerp_(torch.tensor(start[name], device=tensor.device), 1 - share)


def trainable(architecture: Architecture, model: bytes) -> bytes:
    """A received model after `clipping.bounded`: the same bytes unless somebody sent absurd ones.

    What ResNet makes of a batch of one sample, which is normalised by variances received, can overflow all the same.

    Raises:
        InvalidWeights: the bytes aren't canonical weights of the architecture.
    """
    return serialize(bounded(architecture, parse(model, architecture.table)))


def evaluate(
    architecture: Architecture,
    model: bytes | memoryview,
    data: LabelledData,
    prior: LabelledData | None = None,
    *,
    worst: float = MAX_SAMPLE_LOSS,
    is_fitted: bool = False,
) -> Evaluation:
    """Accuracy and loss of a model, on the CPU with one thread: the same everywhere up to the last bits.

    Args:
        architecture: of the model.
        model: canonical weights.
        data: what it is measured on.
        prior: data whose label prior predicts with the model; none for everybody's data.
        worst: nats that one sample can lose at most.
        is_fitted: whether the model, which was trained without a prior, is fitted to that data; see `own_model`.

    Raises:
        InvalidWeights: the model isn't canonical weights of the architecture.
        TrainingError: the data doesn't fit the architecture, or there is none.
    """
    refuse_unfit_data(architecture, data)
    with repeatable_torch(threads=1):
        return measure(predicting(architecture, model, prior, is_fitted=is_fitted), data, worst)


class NoGpuError(TrainingError):
    """The device is "cuda", and no GPU works; `gpu_fault` is the reason."""

    def __init__(self, gpu_fault: str) -> None:
        super().__init__(gpu_fault)
        self.gpu_fault = gpu_fault

    def __str__(self) -> str:
        return f"device is cuda, but {self.gpu_fault}: use auto or cpu"


def choose_device(wanted: Literal["auto", "cpu", "cuda"]) -> torch.device:
    """The device to train or encode on.

    Raises:
        TrainingError: a GPU is wanted, and there is none that works.
    """
    global _last_fault
    if wanted == "cpu":
        return torch.device("cpu")
    _last_fault = fault = _fault_of_gpu()
    if wanted == "cuda" and fault is not None:
        raise NoGpuError(fault)
    return torch.device("cuda" if fault is None else "cpu")


def last_gpu_test() -> DeviceUse:
    """What the last `choose_device` found that looked for a GPU."""
    if _last_fault is None:
        return DeviceUse("cuda", torch.cuda.get_device_name())
    if _last_fault != _NO_GPU:
        return DeviceUse("cpu", _last_fault, has_gpu_failed=True)
    if not (torch.version.cuda or torch.version.hip):
        return DeviceUse("cpu", f"torch {torch.__version__} is built without GPU support")
    if os.environ.get("CUDA_VISIBLE_DEVICES") in ("", "-1"):
        return DeviceUse("cpu", "CUDA_VISIBLE_DEVICES hides all GPUs")
    return DeviceUse("cpu", f"{_NO_GPU}: there is none, its driver is too old, or this process may not open it")


def _until_passed(test: Callable[[], str | None]) -> Callable[[], str | None]:
    """Cache only a success: a GPU that was full a moment ago may be free now."""
    has_passed = False

    @wraps(test)
    def cached() -> str | None:
        nonlocal has_passed
        fault = None if has_passed else test()
        has_passed = fault is None
        return fault

    return cached


@_until_passed
def _fault_of_gpu() -> str | None:
    """Why this process can't train on a GPU. Torch also finds cards that its build has no kernels for."""
    if not torch.cuda.is_available():
        return _NO_GPU
    try:
        torch.ones(1, device="cuda").add(1).item()
    except RuntimeError as error:
        cause = gpu_error(str(error)) or str(error).partition("\n")[0]
        fault = f"torch cannot compute on the GPU ({cause})"
        if fault != _last_fault:
            _log.warning("the GPU isn't used: %s", fault)
        return fault
    return None


def learn(
    model: Classifier | WithPrior,
    data: LabelledData,
    config: TrainingConfig,
    on_progress: ProgressCallback | None = None,
    *,
    objective: Objective | None = None,
) -> Losses:
    """Do `learning` by itself. `objective(module, inputs, labels)` gives a batch's loss in place of the usual one."""
    return together([learning(model, data, config, on_progress, objective=objective)])[0]


def measure(
    module: nn.Module, data: LabelledData, worst: float = MAX_SAMPLE_LOSS, *, is_strict: bool = False
) -> Evaluation:
    """Accuracy and loss of a module's logits, within `inference.repeatable_torch`; `worst` as in `evaluate`.

    With `is_strict`, non-finite outputs are errors; see `inference.as_errors`.
    """
    return evaluate_outputs(strict_logits(module, data) if is_strict else logits(module, data.inputs), data, worst)


def measure_all(
    modules: Sequence[nn.Module], data: Sequence[LabelledData], *, is_strict: bool = False
) -> list[Evaluation]:
    """What `measure` gives of each module on its own data, up to last bits; small modules alike are asked at once."""
    layers = [None if has_hooks(module) else dense_parameters(module) for module in modules]
    kinds: set[object] = {own and (own[0].device, *(tensor.shape for tensor in own)) for own in layers}
    if len(kinds) > 1 or None in kinds or max(map(len, data)) > INFERENCE_BATCH:
        return [measure(module, own, is_strict=is_strict) for module, own in zip(modules, data, strict=True)]
    sizes = [len(own) for own in data]
    inputs = np.zeros((len(data), max(sizes), prod(data[0].input_shape)), dtype=np.float32)
    for place, own in enumerate(data):
        inputs[place, : len(own)] = as_float(own.inputs).reshape(len(own), -1)
    with torch.inference_mode():
        stack = Stack.of(modules)
        found = stack.logits(torch.from_numpy(inputs).to(stack.parameters[0].device)).cpu().numpy()
    values = np.concatenate([own[:size] for own, size in zip(found, sizes, strict=True)])
    labels = np.concatenate([own.labels for own in data])
    return evaluations_of(as_errors(values, labels) if is_strict else finite(values), labels, sizes)


def predicting(
    architecture: Architecture,
    model: bytes | memoryview,
    prior: LabelledData | None,
    *,
    is_fitted: bool = False,
    smooths_rates: bool = False,
) -> Classifier | WithPrior:
    """The module that predicts with a model; `prior` and `is_fitted` as in `evaluate`, and see `with_site_rates`."""
    classifier = architecture.load(model)
    if prior is None:
        return classifier
    refuse_unfit_data(architecture, prior)
    if is_fitted:
        return own_model(classifier, prior)
    return with_site_rates(classifier, prior, smooths_rates=smooths_rates)


def refuse_unfit_data(architecture: Architecture, data: LabelledData) -> None:
    """Check that data can be learnt with an architecture.

    Raises:
        TrainingError: it has other inputs or classes, or there is none.
    """
    if not len(data):
        raise TrainingError("there are no samples: give at least one")
    if data.input_shape != architecture.input_shape or data.classes != architecture.classes:
        raise TrainingError(
            f"the data is {'x'.join(map(str, data.input_shape))} with {data.classes} classes, the architecture "
            f"{architecture.id} takes {'x'.join(map(str, architecture.input_shape))} with {architecture.classes}: use "
            "the task's dataset"
        )
