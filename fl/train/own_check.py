"""The check before publication for a user's model: a dry run on a few training samples. Importing this imports torch.

`ModelCheck` infers the parts of a model's description that depend on the data. `try_training` then takes real training
steps, so that a task is refused before any payment if sites would refuse it.
"""

import inspect
import math
import traceback
from collections.abc import Callable, Mapping
from contextlib import ExitStack, suppress
from dataclasses import dataclass, replace
from functools import cache, partial
from pathlib import Path
from typing import Any, cast

import numpy as np
import torch
from torch import nn
from torch.utils.data import TensorDataset

from bflnode.fl.data.manifest import ModuleSpec
from bflnode.fl.data.samples import DatasetError, LabelledData, load_shard, numbered_classes
from bflnode.fl.data.splitting import held_out
from bflnode.fl.data.stored_samples import read_samples
from bflnode.fl.models.batches import Tree, load_batches
from bflnode.fl.models.own_batches import Arguments, BatchForm
from bflnode.fl.models.own_hooks import FLOAT_TARGETS, MODEL_LOSS, USER_ERRORS, unused_hooks
from bflnode.fl.models.own_network import OwnClassifier, OwnModelError, OwnNetwork, own_network
from bflnode.fl.models.own_optimiser import TaskProgress
from bflnode.fl.models.own_scores import ends_in_probabilities, find_scores, scores_in
from bflnode.fl.support.devices import current_batching
from bflnode.fl.support.seeding import seeded
from bflnode.fl.tensors.weights import Tensors

from .objectives import cross_entropy
from .own_classes import with_class_names, with_model_labels
from .own_comparison import compare_step
from .own_data import LazyInputs, as_dataset, composing_loader, imported_data, unlabelled_data
from .own_site import OwnSite, Response
from .trainer import fit

CHECK_SAMPLES = 8

COMPARED_SAMPLES = 4
"""Few, because a site with a GPU compares a large model's step on its CPU too."""

CHECK_STEPS = 3
"""A mask may alternate, and a moving average may change only in the second step."""

PLANNED_EPOCHS = 100
"""The length of a learning-rate schedule, some of which fail if they have only a few steps."""

DISPLACEMENT = 1.01
"""Scales the trained weights, so that a slow moving average changes even if a schedule starts at a rate of 0."""

MAX_EVALUATED_BATCHES = 8
"""Calls of the model after which the recipe's `evaluate` is interrupted."""

Warn = Callable[[str], None]


@dataclass(frozen=True, slots=True)
class Samples:
    """A site's splits, each `LabelledData` or a dataset.

    Attributes:
        splits: by name.
        class_names: in the order of the site's own labels.
        sample_shape: the user's shape of one input, if the stored one has more axes.
        has_stand_in: whether the test split only repeats training samples.
        has_float_labels: whether the user gave the labels as floats.
    """

    splits: Mapping[str, Any]
    class_names: tuple[str, ...] = ()
    sample_shape: tuple[int, ...] = ()
    has_stand_in: bool = False
    has_float_labels: bool = False

    def split(self, name: str, network: OwnNetwork) -> Any:
        """A split with the model's class numbers. For `collate`, arrays become a dataset in the user's form."""
        if not isinstance(stored := self.splits[name], LabelledData):
            return with_class_names(stored, self.class_names, network)
        data = imported_data(stored, network)
        if network.hooks.form.collate is None:
            return data
        inputs, targets = as_dataset(data, self.sample_shape).tensors
        return TensorDataset(inputs, targets.float() if self.has_float_labels else targets)


def stored_samples(path: Path | None) -> Samples:
    """The data of a recipe without `load_data`; raises `OwnModelError` or `DatasetError`."""
    if path is None or path.is_dir():
        raise OwnModelError(
            "the recipe has no load_data, so it cannot read a folder: import the data with "
            "`bflnode data add NAME PATH`, or define load_data(path, split)"
        )
    if (stored := read_samples(path)) is not None:
        splits = {"train": stored.train, "test": stored.test}
        return Samples(splits, stored.class_names, has_stand_in=stored.has_stand_in)
    shard = load_shard(path, exact=False)
    return Samples(
        splits={"train": shard.train, "test": shard.test},
        class_names=shard.train.class_names if shard.train.targets is None else (),
        sample_shape=shard.sample_shape,
        has_stand_in=not len(held_out(shard)),
        has_float_labels=shard.has_float_labels,
    )


def tried_network(network: OwnNetwork, data: LabelledData, device: str, warn: Warn) -> OwnNetwork:
    """The network after a trial on the training device, with any class scores; raises `OwnModelError`."""
    hooks, is_tree = network.hooks, isinstance(data.inputs, LazyInputs) and not data.inputs.has_pairs
    inputs: Tree
    with seeded(0):
        if network.head is not None:
            network = network.checked(inputs := data.inputs[:2], device)
        else:
            batch = _check_batch(data, device)
            network = network.checked(inputs := batch[0], device, batch[1])
            module = network.build().to(device).eval()
            loss, is_inside = partial(hooks.objective, module, *batch), MODEL_LOSS in hooks.names
            scores = find_scores(module.model, loss, module.targets_of(*batch), is_inside=is_inside)
            network = replace(network, scores=scores)
    if failure := network.test_loss_failure:
        warn(
            "the model has a loss only in training mode, so there is no test loss, and sites report only the metrics "
            f"of evaluate (in evaluation mode, {failure})"
        )
    if isinstance(inputs, Arguments) and inputs.unused:
        warn(f"forward has no parameter for these entries of a sample, so they are unused: {', '.join(inputs.unused)}")
    return replace(network, input_shape=cast(Any, ())) if is_tree else network


class ModelCheck:
    """A recipe that no task describes yet, with the requester's dataset if there is one. Raises `OwnModelError`.

    Attributes:
        network: the model. `describe` completes it.
    """

    def __init__(self, code: Any, settings: Mapping[str, object] | None, path: Path | None, warn: Warn) -> None:
        self._code, self._settings, self._path, self._warn = code, settings, path, warn
        self._loads_data = callable(getattr(code, "load_data", None))
        self._samples = cache(self._read)
        self.network = own_network(code, settings, examples=self._examples)

    def describe(self, device: str) -> ModuleSpec:
        """The model's description for a task's manifest."""
        network = self.network
        for note in (*unused_hooks(self._code, network.template, network.hooks.names), *network.optimiser_notes()):
            self._warn(note)
        is_plain = not (network.hooks.names or network.hooks.has_own_loss or network.hooks.form.forward.names[1:])
        if (self._loads_data and is_plain) or (samples := self._samples()) is None:
            return network.description(loads_data=self._loads_data)
        data = self.data()
        if not isinstance(data.inputs, LazyInputs):
            network = self.network = self._with_array_form(data, samples, device)
        tried = tried_network(network, data, device, self._warn)
        if self._loads_data:
            tried = replace(tried, input_shape=network.input_shape)
        spec = tried.description(loads_data=self._loads_data)
        spec = replace(spec, has_several_inputs=isinstance(data.inputs[:1], Arguments))
        if tried.scores is not None:
            spec = replace(spec, has_probabilities=_returns_probabilities(tried, data, device))
        names = samples.class_names
        if network.label_names or not names:
            return spec
        if network.head is not None:
            return replace(spec, class_names=names) if len(names) == network.classes else spec
        if names == numbered_classes(len(names)) or not (tried.scores or _uses_labels(tried, data, device)):
            return spec
        self.network = replace(network, label_names=names)
        return replace(spec, labels=names)

    def data(self) -> LabelledData:
        """The training samples. Labels are not collected, because that would read them all."""
        if (samples := self._samples()) is None:
            raise OwnModelError("there are no samples to try: check the dataset with `bflnode recipe check`")
        if isinstance(train := samples.split("train", self.network), LabelledData):
            return train
        return unlabelled_data(with_model_labels(train, self.network), self.network.hooks.form)

    def _read(self) -> Samples | None:
        if self._path is None:
            return None
        if not self._loads_data:
            return stored_samples(self._path)
        load = self._code.load_data
        takes_settings = self._settings and "settings" in inspect.signature(load).parameters
        try:
            with seeded(0):
                train = load(self._path, "train", **{"settings": self._settings} if takes_settings else {})
        except Exception as error:  # noqa: BLE001 - a requester's dataset need not be one that the recipe reads
            self._warn(f"load_data fails here with {type(error).__name__}, so the model is described without samples")
            return None
        return Samples({"train": train})

    def _examples(self, form: BatchForm) -> list[tuple[Tree, Tree]]:
        if (samples := self._samples()) is None:
            return []
        train = samples.splits["train"]
        data = train if isinstance(train, LabelledData) else unlabelled_data(train, replace(form, is_whole=False))
        inputs, targets = _check_batch(data, "cpu")
        reshaped = [inputs.reshape(-1, *samples.sample_shape)] if samples.sample_shape else []
        return [(one, targets) for one in (*reshaped, inputs)]

    def _with_array_form(self, data: LabelledData, samples: Samples, device: str) -> OwnNetwork:
        """The user's shape and type, unless only the stored ones work or the model makes no difference between them."""
        stored, shape = self.network, samples.sample_shape
        forms = [stored]
        if samples.has_float_labels and stored.head is None:
            forms.insert(0, replace(stored, hooks=replace(stored.hooks, names=(*stored.hooks.names, FLOAT_TARGETS))))
        may_reshape = shape and stored.input_shape != data.input_shape
        if may_reshape:
            forms[:0] = [replace(one, sample_shape=shape, input_shape=data.input_shape) for one in forms]
        if len(forms) == 1:
            return stored
        results = [_result(one, data, device) for one in forms]
        first = next((place for place, result in enumerate(results) if result), 0)
        chosen, result, stored_result = forms[first], results[first], results[-1]
        if may_reshape and not chosen.sample_shape:
            self._warn(f"the model fails on samples of shape {shape}, so it receives them as {data.input_shape}")
        if result is None or stored_result is None:
            return chosen
        if math.isclose(result[0], stored_result[0], rel_tol=1e-5):
            return stored if result[1] == stored_result[1] else chosen
        if chosen.sample_shape:
            self._warn(
                f"the model receives samples of shape {shape}, as you gave them. bflnode 0.5 added axes, which gives "
                f"another loss: to keep them, give input_shape={data.input_shape} (INPUT_SHAPE in a recipe)"
            )
        return chosen


def live_device() -> str:
    """The device of `batch_loss`."""
    return "cuda" if torch.cuda.is_available() else "cpu"


def batch_loss(
    code: Any, path: Path, tensors: Tensors | None = None, settings: Mapping[str, object] | None = None
) -> tuple[float, Tensors]:
    """The seeded training loss of a recipe or of live code on one batch, and the weights; raises `OwnModelError`."""
    check = ModelCheck(code, settings, path, lambda _: None)
    check.describe(device := live_device())
    tensors = tensors or check.network.initial_tensors(0)
    return _training_loss(check.network, tensors, check.data(), device), tensors


def site_batch_loss(site: OwnSite, tensors: Tensors) -> Response:
    """`batch_loss` in a recipe's process, and the device on which it ran."""
    data, device = site.data("train"), site.config.device
    loss = _training_loss(site.network, tensors or site.network.initial_tensors(0), data, device)
    return {"loss": loss, "device": device}, {}


def _training_loss(network: OwnNetwork, tensors: Tensors, data: LabelledData, device: str) -> float:
    """In the user's own memory layout: random layers such as dropout draw their values in the order of memory."""
    return _loss(replace(network, is_channels_last=False).with_tensors(tensors).train(), data, device)


def _check_batch(data: LabelledData, device: str, size: int = 0) -> tuple[Tree, Tree]:
    """Samples from all over the data, which may be sorted by class; one sample, if their shapes differ.

    If the user's batch sampler composes the batches, this is one of them, since the loss may rely on that.
    """
    size = min(len(data), size or current_batching().batch_size or CHECK_SAMPLES, CHECK_SAMPLES)
    chosen = np.linspace(0, len(data) - 1, size).astype(np.int64)
    if loader := composing_loader(data):
        chosen = loader.example_batch
    try:
        (batch,) = load_batches(data, [chosen], torch.device(device))
    except OwnModelError:
        (batch,) = load_batches(data, [chosen[:1]], torch.device(device))
    return cast(tuple[Tree, Tree], batch)


def _loss(module: OwnClassifier, data: LabelledData, device: str) -> float:
    with seeded(0), torch.no_grad():
        inputs, targets = _check_batch(data, device, CHECK_SAMPLES)
    with seeded(0), torch.no_grad():
        targets = targets if module.own_objective else targets.flatten().long()
        return cross_entropy(module.to(device), inputs, targets).item()


def _result(network: OwnNetwork, data: LabelledData, device: str) -> tuple[float, list[object]] | None:
    """The loss and the shape of the output; None if the model fails."""
    module, shapes = network.build().eval(), list[object]()
    with suppress(RuntimeError):  # a scripted module takes no hooks
        module.model.register_forward_hook(lambda _, __, output: shapes.append(getattr(output, "shape", None)))
    with suppress(*USER_ERRORS):
        if network.head is not None:
            network.checked(data.inputs[:2], device)
        return _loss(module, data, device), shapes
    return None


def _returns_probabilities(network: OwnNetwork, data: LabelledData, device: str) -> bool:
    """`forward` may add a softmax to the scores that a step trains, or may not exist."""
    with suppress(*USER_ERRORS), seeded(0):
        (inputs,) = load_batches(data.inputs, [slice(2)], torch.device(device))
        return ends_in_probabilities(scores_in(network.build().to(device).eval()(inputs)))
    return False


def _uses_labels(network: OwnNetwork, data: LabelledData, device: str) -> bool:
    """An autoencoder does not, so its sites may have any classes."""
    if isinstance(data.inputs, LazyInputs) or data.classes < 2:
        return True
    others = replace(data, labels=(data.labels + 1) % data.classes)
    return _result(network, data, device) != _result(network, others, device)


class _Finished(BaseException):
    """Ends training or evaluation early. The user's code may catch any `Exception`."""


def try_training(site: OwnSite, _: Tensors, *, metric: str = "") -> Response:
    """Train and evaluate a copy that shares no tensor, briefly; raises as a site's round would.

    `metric` is the one by which the task selects its best model.
    """
    if (data := _loaded(site, "train")) is None:
        return {}, {}
    compare_site_step(site.network, data)
    module = site.network.build(shares_frozen=False)
    _take_steps(site, module, data)
    names = _evaluated_names(site, module) if site.has_evaluate else set()
    module.frozen.require_unchanged(module.model)
    if metric == "loss" and not module.has_test_loss and names is not None and metric not in names:
        raise OwnModelError(
            "the task selects by the test loss, but the model has a loss only in training mode: select by a metric "
            "that evaluate(model, data, config) returns"
        )
    return {}, {}


def compare_site_step(network: OwnNetwork, data: LabelledData) -> None:
    """`compare_step` on a few training samples; raises `OwnModelError`."""
    with seeded(0):
        compare_step(network, _check_batch(data, "cpu", COMPARED_SAMPLES))


def _loaded(site: OwnSite, split: str) -> LabelledData | None:
    try:
        return site.data(split)
    except (OwnModelError, DatasetError):
        raise
    except Exception as error:  # a requester's dataset need not be one that the recipe reads
        if any(frame.f_code is tried_network.__code__ for frame, _ in traceback.walk_tb(error.__traceback__)):
            raise  # the samples were read, and the model fails on them
        site.warn(f"load_data fails here with {type(error).__name__}, so the model was not tried on {split} samples")
        return None


def _take_steps(site: OwnSite, module: OwnClassifier, data: LabelledData) -> None:
    """A site's own loop, until `CHECK_STEPS` batches are done."""
    masks, steps = _MaskWatch(module), 0

    def objective(learner: nn.Module, inputs: Tree, targets: Tree) -> torch.Tensor:
        nonlocal steps
        if steps == CHECK_STEPS:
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
    size = min(wanted, CHECK_SAMPLES)
    return size if samples <= size else max(min(size, samples // CHECK_STEPS), min(size, 2))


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
