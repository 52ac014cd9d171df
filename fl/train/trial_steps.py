"""Real training steps before publication, so that a task is refused before any payment if sites would refuse it.

They run in the recipe's process, on a copy of the model that shares no tensor and is then dropped. Imports torch.
"""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace

import torch
from torch import nn

from bflnode.fl.data.samples import DatasetError, LabelledData
from bflnode.fl.models.batches import Tree
from bflnode.fl.models.own_network import OwnClassifier, OwnModelError
from bflnode.fl.models.own_optimiser import TaskProgress
from bflnode.fl.tensors.weights import Tensors

from .fitting import cross_entropy, fit
from .own_site import OwnSite, Response

STEPS = 3
"""A step that updates a moving average before the optimiser runs needs two, and a mask may alternate."""

MAX_BATCH_SIZE = 8
"""The requester may have less memory than the sites, and uses only its CPU."""

PLANNED_EPOCHS = 100
"""The length of a learning-rate schedule, some of which fail if they have only a few steps."""

DISPLACEMENT = 1.01
"""Scales the trained weights, so that a slow moving average changes even if a schedule starts at a rate of 0."""

MAX_EVALUATED_BATCHES = 8
"""Calls of the model after which the recipe's `evaluate` is interrupted."""


class _Finished(BaseException):
    """Ends training or evaluation early. The user's code may catch any `Exception`."""


def try_training(site: OwnSite, _: Tensors, *, metric: str = "") -> Response:
    """Train and evaluate briefly; raises as a site's round would. `metric` is the one by which the task selects."""
    with _tolerating_cpu(site):
        if (data := _loaded(site, "train")) is None:
            return {}, {}
        module = site.network.build(shares_frozen=False)
        _take_steps(site, module, data)
        module.frozen.require_unchanged(module.model)
        names = _evaluated_names(site, module) if site.has_evaluate else set()
        module.frozen.require_unchanged(module.model)
        if metric == "loss" and not module.has_test_loss and names is not None and metric not in names:
            raise OwnModelError(
                "the task selects by the test loss, but the model has a loss only in training mode: select by a "
                "metric that evaluate(model, data, config) returns"
            )
    return {}, {}


@contextmanager
def _tolerating_cpu(site: OwnSite) -> Iterator[None]:
    """Code that insists on a GPU can work at the sites."""
    try:
        yield
    except (RuntimeError, AssertionError, OwnModelError) as error:
        if site.config.device != "cpu" or "cuda" not in str(error).lower():
            raise
        site.warn("the recipe needs a GPU, so its training was not tried: run `bflnode recipe check` on one")


def _loaded(site: OwnSite, split: str) -> LabelledData | None:
    try:
        return site.data(split)
    except (OwnModelError, DatasetError):
        raise
    except Exception as error:  # noqa: BLE001 - a requester's dataset need not be one that the recipe reads
        site.warn(f"load_data fails here with {type(error).__name__}, so the model was not tried on {split} samples")
        return None


def _take_steps(site: OwnSite, module: OwnClassifier, data: LabelledData) -> None:
    """A site's own loop, until `STEPS` batches are done."""
    masks, steps = _MaskWatch(module), 0

    def objective(learner: nn.Module, inputs: Tree, targets: Tree) -> torch.Tensor:
        nonlocal steps
        if steps == STEPS:
            raise _Finished
        loss = cross_entropy(learner, inputs, targets)
        steps += 1
        masks.look()
        if not loss.isfinite():  # the samples may be generated ones, or too few for this loss
            site.warn(f"the loss of trial step {steps} is not finite: check the data and the learning rate")
            raise _Finished
        return loss

    for parameter in module.parameters():
        if parameter.requires_grad:
            parameter.data.mul_(DISPLACEMENT)
    module.progress = TaskProgress(epochs=PLANNED_EPOCHS, settings=module.progress.settings)
    config = replace(site.config, epochs=PLANNED_EPOCHS, batch_size=_batch_size(len(data), site.config.batch_size))
    try:
        with suppress(_Finished):
            fit(module.to(config.device), data, config, objective)
    except RuntimeError as error:
        if "a second time" not in str(error) and "does not require grad" not in str(error):
            raise
        raise OwnModelError(
            "the loss has no graph left for gradients: return it without calling backward() or detach(), or define "
            "train to run your own loop"
        ) from error
    if changed := masks.changed():
        site.warn(
            f"training changes buffers of zeros and ones, such as {changed[0]}, and averaging turns them into "
            "fractions: give register_buffer persistent=False, so that each copy of the model sets its own masks"
        )


def _batch_size(samples: int, wanted: int) -> int:
    """A size with which no step gets a remainder, such as a single sample, that the task's own size might not give."""
    size = min(wanted, MAX_BATCH_SIZE)
    return size if samples <= size else max(min(size, samples // STEPS), min(size, 2))


def _evaluated_names(site: OwnSite, module: OwnClassifier) -> set[str] | None:
    """The names of the metrics of the recipe's `evaluate`; None if it did not finish."""
    if _loaded(site, "test") is None:
        return None
    with suppress(_Finished), ExitStack() as hooks, torch.no_grad():
        if not isinstance(module.model, torch.jit.ScriptModule):
            hooks.enter_context(module.model.register_forward_pre_hook(_countdown(MAX_EVALUATED_BATCHES)))
        return set(site.own_metrics(module.eval().model))
    return None


def _countdown(calls: int) -> Callable[..., None]:
    left = iter(range(calls))

    def count(*_: object) -> None:
        if next(left, None) is None:
            raise _Finished

    return count


class _MaskWatch:
    """Follows the exchanged buffers of zeros and ones. A mask that stays the same survives averaging."""

    def __init__(self, module: OwnClassifier) -> None:
        self._model, exchanged = module.model, module.state_dict()
        buffers = self._model.named_buffers()
        self._masks = {name: one.clone() for name, one in buffers if name in exchanged and _is_mask(name, one)}
        self._changed: set[str] = set()

    def look(self) -> None:
        now = {name: self._model.get_buffer(name).cpu() for name in self._masks}
        self._masks = {name: one for name, one in self._masks.items() if _is_mask(name, now[name])}
        self._changed.update(name for name, one in self._masks.items() if not torch.equal(one, now[name]))

    def changed(self) -> list[str]:
        return sorted(self._changed.intersection(self._masks))


def _is_mask(name: str, buffer: torch.Tensor) -> bool:
    """Normalisation statistics only start as zeros and ones."""
    if name.endswith(("running_mean", "running_var")) or buffer.layout != torch.strided:
        return False
    return buffer.is_floating_point() and bool(((buffer == 0) | (buffer == 1)).all())
