"""Evaluates a model on a site's data, and chooses the training device. Importing this imports torch."""

import logging
import os
from collections.abc import Callable, Sequence
from functools import wraps
from math import prod
from typing import Literal

import numpy as np
import torch
from torch import nn

from bflnode.fl.data.samples import LabelledData, as_float
from bflnode.fl.models.architectures import Architecture
from bflnode.fl.models.inference import INFERENCE_BATCH, as_errors, finite, logits, repeatable_torch, strict_logits
from bflnode.fl.models.networks import Classifier, has_hooks
from bflnode.fl.scoring.evaluation import MAX_SAMPLE_LOSS, Evaluation, evaluate_outputs, evaluations_of
from bflnode.fl.support.devices import DeviceUse, gpu_error
from bflnode.fl.tensors.weights import parse, serialize

from .clipping import bounded
from .fine_tuning import own_model
from .fitting import TrainingError
from .prior import WithPrior, with_site_rates
from .stacked import Stack, dense_parameters

_log = logging.getLogger(__name__)

_NO_GPU = "torch finds no usable GPU"

_last_fault: str | None = _NO_GPU
"""The result of the last GPU test in this process."""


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
