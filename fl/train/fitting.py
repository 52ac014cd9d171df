"""The optimiser loop: modules, data and settings in, trained modules out; of small models many at once.

Here belong what one training is and how it runs. Who trains what, and measuring it, is in `local` and `methods`.
Importing this imports torch.

    together([work, ...]):  work --Fit--> fit_all --losses--> work --Fit--> ... --> its result
"""

from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext
from contextvars import ContextVar
from dataclasses import dataclass, field
from functools import partial
from itertools import compress
from math import isfinite
from typing import Literal, TypeAlias, TypeVar, assert_never

import numpy as np
import torch
from numpy.typing import NDArray
from torch import nn

from bflnode.fl.data.samples import Inputs, LabelledData, as_float
from bflnode.fl.data.user_loaders import Batches, BatchOrder
from bflnode.fl.models.batches import Tree, load_batches, mixed_precision
from bflnode.fl.models.networks import laid_out_for_training
from bflnode.fl.models.own_optimiser import OptimiserConfig, OwnOptimiser
from bflnode.fl.tensors.weights import Tensor

from .augmentation import shift_images
from .batch_norm import recalibrate_on, set_training_mode, skipping_single_values
from .optimisers import Adam, GradientDescent, Optimiser
from .own_data import batch_order
from .own_modes import OwnModes, own_part
from .prior import WithPrior
from .stacked import Stack, dense_parameters, slopes

Losses: TypeAlias = tuple[float, ...]
"""The mean of the objective in each epoch."""

ProgressCallback = Callable[[int, int, float], None]
"""Called after each epoch with its number from 1, the number of epochs, and its mean loss in nats."""

StepCallback = Callable[[int, int], None]
"""Called with the optimiser steps that a training has done, and its steps in all."""

_on_steps: ContextVar[StepCallback | None] = ContextVar("on_steps", default=None)

Objective = Callable[[nn.Module, torch.Tensor, torch.Tensor], torch.Tensor]
"""What a step minimises: a scalar in nats from a module, inputs (batch, channels, height, width), labels (batch,)."""


class TrainingError(ValueError):
    """Training or evaluation that can't be done as asked; the message says why and what to change."""


class DivergenceError(TrainingError):
    """Training has produced a NaN or an infinity."""


DOUBT = 0.5
"""Share of a label that goes to all classes alike where labels teach nothing; see `site_round.learning`. Without it, a
client with one class makes a shared model of digits name that class for most others."""


NUMBERS_AHEAD = 2**20
"""In the inputs of batches that are put together at once: 4 MiB."""


LEAST_WIDTH = 64
"""Samples in a batch of a stack where settings allow as many: fewer take as much time, so small clients train in one
stack with the others."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TrainingConfig:
    """How a client trains in one learning round; the defaults are BFLN's (2024, table 1).

    Attributes:
        optimiser: made anew each round, as in the baselines' code: no momentum crosses an aggregation.
        learning_rate: more than 0.
        batch_size: samples a step; the last step of an epoch takes what is left.
        epochs: passes over the training data.
        seed: of the order of samples, 0 or more.
        device: "auto" takes a GPU if there is one.
        threads: of the CPU kernels; busy processes that share cores do best with one each.
        label_smoothing: the part of each label that `local.learning` spreads over the label prior; 0 to below 1.
        shifts_images: whether each step sees randomly shifted images; see `augmentation`.
    """

    optimiser: Literal["adam", "sgd"] = "adam"
    learning_rate: float = 0.001
    batch_size: int = 64
    epochs: int = 5
    seed: int = 0
    device: Literal["auto", "cpu", "cuda"] = "auto"
    threads: int = 1
    label_smoothing: float = 0.0
    shifts_images: bool = False

    def __post_init__(self) -> None:
        if not (isfinite(self.learning_rate) and self.learning_rate > 0.0):
            raise TrainingError(f"a learning rate of {self.learning_rate} is invalid: give more than 0, usually 0.001")
        for name in ("batch_size", "epochs", "threads"):
            if getattr(self, name) < 1:
                raise TrainingError(f"{name} is {getattr(self, name)}: give at least 1")
        if not 0 <= self.seed < 2**63:
            raise TrainingError(f"seed is {self.seed}: give 0 to 2**63 - 1")
        if not 0 <= self.label_smoothing < 1:
            raise TrainingError(f"label_smoothing is {self.label_smoothing}: give 0 or more, and less than 1")


def cross_entropy(module: nn.Module, inputs: torch.Tensor, labels: torch.Tensor) -> torch.Tensor:
    """The mean cross entropy of a module's logits, which FedAvg's clients minimise; or else its recipe's own loss."""
    own: Objective | None = getattr(module, "own_objective", None)
    if own is not None:
        return own(module, inputs, labels)
    return nn.functional.cross_entropy(module(inputs), labels)


def doubting(module: nn.Module, inputs: torch.Tensor, labels: torch.Tensor) -> torch.Tensor:
    """Cross entropy with labels smoothed by `DOUBT` (Szegedy et al. 2016, section 7): least at a finite margin."""
    return nn.functional.cross_entropy(module(inputs), labels, label_smoothing=DOUBT)


@dataclass(frozen=True, slots=True)
class SmoothedCrossEntropy:
    """An objective: label smoothing (Szegedy et al. 2016, section 7) towards the label prior of a `WithPrior`."""

    smoothing: float

    def __call__(self, module: nn.Module, inputs: torch.Tensor, labels: torch.Tensor) -> torch.Tensor:
        """The objective's value."""
        if not isinstance(module, WithPrior):
            raise TrainingError("label smoothing needs a model with a label prior: set label_smoothing to 0")
        prior = module.log_prior.exp()
        log_probabilities: torch.Tensor = module(inputs).log_softmax(1).masked_fill(prior == 0, 0)
        label_loss = nn.functional.nll_loss(log_probabilities, labels)
        prior_loss = -(log_probabilities @ prior).mean()
        return (1 - self.smoothing) * label_loss + self.smoothing * prior_loss


def squared_distance(module: nn.Module, anchor: Mapping[str, torch.Tensor]) -> torch.Tensor:
    """The squared Euclidean distance of a module's parameters from those of the same name in `anchor`."""
    distances = [(parameter - anchor[name]).square().sum() for name, parameter in module.named_parameters()]
    return torch.stack(distances).sum()


@dataclass(frozen=True, slots=True, eq=False)
class ProximalObjective:
    """Cross-entropy plus a proximal term, as in FedProx: `strength / 2` times the squared L2 distance from `anchor`.

    Attributes:
        anchor: a module with parameters of the same shapes as the trained module's. It receives no gradient.
        strength: the weight of the proximal term, 0 or more.
    """

    anchor: nn.Module
    strength: float

    def __call__(self, module: nn.Module, inputs: torch.Tensor, labels: torch.Tensor) -> torch.Tensor:
        """The objective's value."""
        held = {name: own.detach() for name, own in self.anchor.named_parameters()}
        return cross_entropy(module, inputs, labels) + self.strength / 2 * squared_distance(module, held)


@dataclass(frozen=True, slots=True, eq=False)
class Fit:
    """One training: a module that is trained in place, within `inference.repeatable_torch`.

    Attributes:
        module: logits of inputs, on the device it is to be trained on.
        data: to train on.
        config: optimiser, batch size, epochs and seed.
        objective: minimised over each batch.
        parameters: those that are trained; None for all.
        on_progress: called after each epoch; what it raises ends the training.
        otherwise: gives what is trained next if this changes no parameter.
        initial: the present values of parameters, for that test. Those that it lacks are copied before training.
    """

    module: nn.Module
    data: LabelledData
    config: TrainingConfig
    objective: Objective = cross_entropy
    parameters: tuple[nn.Parameter, ...] | None = None
    on_progress: ProgressCallback | None = None
    otherwise: "Callable[[], Fit] | None" = None
    initial: Mapping[torch.Tensor, Tensor] = field(default_factory=dict)

    @property
    def trained(self) -> tuple[nn.Parameter, ...]:
        """The parameters that are trained."""
        chosen = self.module.parameters() if self.parameters is None else self.parameters
        return tuple(parameter for parameter in chosen if parameter.requires_grad)

    @property
    def doubt(self) -> float | None:
        """Share of a label that goes to all classes alike; None if the objective isn't one that stacks know."""
        if self.objective is cross_entropy or isinstance(self.objective, ProximalObjective) or self.smoothing:
            return 0.0
        return DOUBT if self.objective is doubting else None

    @property
    def smoothing(self) -> float:
        """The part of a label that is spread over the module's label prior."""
        if isinstance(self.objective, SmoothedCrossEntropy) and isinstance(self.module, WithPrior):
            return self.objective.smoothing
        return 0.0

    @property
    def device(self) -> torch.device:
        """That the module is on."""
        return next(self.module.parameters()).device


Result = TypeVar("Result")

Work: TypeAlias = Generator[Fit, Losses, Result]
"""What trains in between: it yields each training that it needs, and is sent the losses."""


@contextmanager
def counting_steps(on_steps: StepCallback | None) -> Iterator[None]:
    """Report the steps of each enclosed training: after every one, or in a stack after every few."""
    token = _on_steps.set(on_steps)
    try:
        yield
    finally:
        _on_steps.reset(token)


def together(works: Iterable[Work[Result]]) -> list[Result]:
    """Do several works, each training of all of them at once; a result depends on the others in last bits alone.

    Raises:
        TrainingError: training diverged.
    """
    results: dict[int, Result] = {}
    waiting: dict[int, tuple[Work[Result], Losses | None]] = {at: (work, None) for at, work in enumerate(works)}
    while waiting:
        wanted: dict[int, tuple[Work[Result], Fit]] = {}
        for at, (work, losses) in waiting.items():
            try:
                wanted[at] = (work, next(work) if losses is None else work.send(losses))
            except StopIteration as end:
                results[at] = end.value
        answers = fit_all([fit for _, fit in wanted.values()])
        waiting = {at: (work, losses) for (at, (work, _)), losses in zip(wanted.items(), answers, strict=True)}
    return [results[at] for at in sorted(results)]


def fit(
    module: nn.Module,
    data: LabelledData,
    config: TrainingConfig,
    objective: Objective = cross_entropy,
    *,
    parameters: Iterable[nn.Parameter] | None = None,
    on_progress: ProgressCallback | None = None,
) -> Losses:
    """Train one module in place; arguments as in `Fit`.

    Returns:
        The mean of the objective in each epoch.

    Raises:
        TrainingError: training diverged.
    """
    trained = None if parameters is None else tuple(parameters)
    return fit_all([Fit(module, data, config, objective, trained, on_progress)])[0]


def fit_all(fits: Sequence[Fit]) -> list[Losses]:
    """Train all modules, those at once that can be: small ones with equal layers and settings.

    Raises:
        TrainingError: training diverged.
    """
    groups: dict[object, list[int]] = {}
    for place, one in enumerate(fits):
        groups.setdefault(_kind(one) or place, []).append(place)
    losses: dict[int, Losses] = {}
    next_ones: list[Fit] = []
    for kind, places in groups.items():
        alike = [fits[place] for place in places]
        found = [_fit_alone(alike[0])] if isinstance(kind, int) else _fit_stack(alike)
        for place, one, (own, has_changed) in zip(places, alike, found, strict=True):
            losses[place] = own
            if one.otherwise is not None and not has_changed:
                next_ones.append(one.otherwise())
    if next_ones:
        fit_all(next_ones)
    return [losses[place] for place in range(len(fits))]


def _kind(one: Fit) -> tuple[object, ...] | None:
    """What is the same of trainings that can run at once; None of one that can't."""
    parameters = dense_parameters(one.module)
    if one.doubt is None or parameters is None or one.config.shifts_images:
        return None
    layers = tuple(
        (own.shape, own.device, is_trained)
        for own, is_trained in zip(parameters, _trained(one, parameters), strict=True)
    )
    strength = one.objective.strength if isinstance(one.objective, ProximalObjective) else None
    config = one.config
    return (
        layers,
        one.doubt,
        one.smoothing,
        strength,
        config.optimiser,
        config.learning_rate,
        config.epochs,
        _width(one),
    )


def _trained(one: Fit, parameters: Sequence[torch.Tensor]) -> list[bool]:
    """Which of all parameters are trained."""
    if one.parameters is None:
        return [True] * len(parameters)
    return [any(own is chosen for chosen in one.parameters) for own in parameters]


def _width(one: Fit) -> int:
    """Samples in a batch of a stack, some of which only fill it up."""
    return min(one.config.batch_size, max(LEAST_WIDTH, 1 << (len(one.data) - 1).bit_length()))


class _Course:
    """The batches of one training, epoch after epoch, and what they gave.

    Attributes:
        sizes: samples in each batch of an epoch.
        left: batches of all epochs that haven't been taken.
        losses: the mean loss of each epoch that has ended.
    """

    def __init__(self, one: Fit, width: int) -> None:
        self._one = one
        self._width = width
        self._samples = len(one.data)
        self._generator = torch.Generator().manual_seed(one.config.seed)
        self._ahead = np.empty((0, width), dtype=np.int64)
        self._found = np.empty(0)
        self._added = 0
        self.sizes = np.minimum(width, self._samples - np.arange(0, self._samples, width))
        self.left = one.config.epochs * len(self.sizes)
        self.losses: list[float] = []

    def take(self, batches: int) -> NDArray[np.int64]:
        """Places of the samples in the next batches (batches, width); -1 fills up the last of an epoch."""
        epochs = max(0, -(-(batches - len(self._ahead)) // len(self.sizes)))
        orders = torch.full((epochs, len(self.sizes) * self._width), -1)
        for order in orders[:, : self._samples]:
            torch.randperm(self._samples, generator=self._generator, out=order)
        ahead = np.concatenate((self._ahead, orders.numpy().reshape(-1, self._width)))
        self._ahead = ahead[batches:]
        self.left -= batches
        return ahead[:batches]

    def batches(self) -> Iterator[NDArray[np.int64]]:
        """The indices of each remaining batch."""
        while self.left:
            yield from (places[:size] for places, size in zip(self.take(len(self.sizes)), self.sizes, strict=True))

    def report_steps(self, unadded: int = 0) -> None:
        """Report the batches that were added, and some more. Later epochs count as long as the present one."""
        if (on_steps := _on_steps.get()) is not None:
            epochs_left = self._one.config.epochs - len(self.losses)
            ended = self._added - len(self._found)
            on_steps(self._added + unadded, ended + epochs_left * len(self.sizes))

    def add(self, losses: NDArray[np.float64]) -> None:
        """The mean losses of the batches that were taken.

        Raises:
            TrainingError: training diverged.
        """
        config, batches = self._one.config, len(self.sizes)
        found = np.concatenate((self._found, losses))
        self._added += len(losses)
        ended = len(found) // batches * batches
        self._found = found[ended:]
        for mean_loss in (found[:ended].reshape(-1, batches) @ self.sizes / self._samples).tolist():
            epoch = len(self.losses) + 1
            if not isfinite(mean_loss):
                cause = f"in epoch {epoch} of {config.epochs} the loss is {mean_loss}"
                raise DivergenceError(diverged(cause, config))
            self.losses.append(mean_loss)
            if self._one.on_progress is not None:
                self._one.on_progress(epoch, config.epochs, mean_loss)


class _LoaderCourse(_Course):
    """The batches of a user's loader. Its epochs may differ in length, so `sizes` is of the one that is trained.

    Attributes:
        drawn: the epochs so far. Loader workers read ahead, also into later epochs.
    """

    def __init__(self, one: Fit, order: BatchOrder) -> None:
        super().__init__(one, order.batch_size)
        self._order = order
        self.drawn: list[Batches] = []
        self._begin_epoch()

    def batches(self) -> Iterator[NDArray[np.int64]]:
        for number in range(self._one.config.epochs):
            yield from self._epoch(number)

    def add(self, losses: NDArray[np.float64]) -> None:
        super().add(losses)
        if len(self.losses) < self._one.config.epochs:
            self._begin_epoch()

    def _begin_epoch(self) -> None:
        self.sizes = np.array([len(batch) for batch in self._epoch(len(self.losses))])
        self._samples = int(self.sizes.sum())

    def _epoch(self, number: int) -> Batches:
        if number == len(self.drawn):
            self.drawn.append(self._order.epoch())
        return self.drawn[number]


def _fit_alone(one: Fit) -> tuple[Losses, bool]:
    """Train any module; with `otherwise`, also returns whether that has changed it."""
    module, device = one.module, one.device
    watched = one.trained if one.otherwise else ()
    before = [one.initial[own] if own in one.initial else own.numpy(force=True).copy() for own in watched]
    random = np.random.default_rng(one.config.seed)
    layers = list(module.modules())
    own = own_part(module)
    order = None if own is None else batch_order(one.data)
    course = _LoaderCourse(one, order) if order else _Course(one, min(one.config.batch_size, len(one.data)))
    own_modes = None if own is None else OwnModes(module)

    def shifted(batch: Tree) -> Tree:
        return torch.from_numpy(shift_images(as_float(batch[0].numpy()), random).copy()), batch[1]

    def objective(batch: Tree) -> torch.Tensor:
        return one.objective(module, *batch)

    def set_modes(step: int) -> None:
        if own_modes is None:
            if not step or course.sizes[step] == 1 or not all(layer.training for layer in layers):
                set_training_mode(module, int(course.sizes[step]))  # slow beside a small model's step
        elif not step:
            own_modes.train()

    augment = shifted if one.config.shifts_images else None
    single_values = skipping_single_values(module) if order or (own_modes and 1 in course.sizes) else nullcontext()
    # The distance from an anchor in another memory layout would take half as long as the rest of a step.
    anchors = [one.objective.anchor] if isinstance(one.objective, ProximalObjective) else []
    with laid_out_for_training(nn.ModuleList([module, *anchors]), one.data.input_shape[1:]):
        with _round_optimiser(one, len(course.sizes)) as optimiser, single_values:
            losses: list[torch.Tensor] = []
            for batch in load_batches(one.data, course.batches(), device, augment):
                set_modes(len(losses))
                losses.append(_step(optimiser, objective, batch, device))
                if len(losses) == len(course.sizes):
                    course.add(torch.stack(losses).double().cpu().numpy())
                    losses.clear()
                course.report_steps(len(losses))
        if own is None or own.has_test_loss:  # recalibration runs the objective in evaluation mode
            drawn = course.drawn[-1] if isinstance(course, _LoaderCourse) else None
            recalibrate = partial(own_modes.recalibrate, drawn=drawn) if own_modes else partial(recalibrate_on, module)
            recalibrate(objective, one.data, one.config.batch_size, one.config.seed)
    if own is not None:
        own.frozen.require_unchanged(own.model)
    after = (parameter.numpy(force=True) for parameter in one.trained)
    return tuple(course.losses), not all(map(np.array_equal, before, after))


def _step(
    optimiser: Optimiser | OwnOptimiser, objective: Callable[[Tree], torch.Tensor], batch: Tree, device: torch.device
) -> torch.Tensor:
    """Train on one batch, and return its loss before the step."""

    def backward() -> torch.Tensor:
        optimiser.zero_grad()
        with mixed_precision(device):
            loss = objective(batch)
        loss.backward()  # type: ignore[no-untyped-call]  # torch leaves Tensor.backward unannotated
        return loss.detach().to(device)  # a user's step may return a constant on the CPU for some batches

    if isinstance(optimiser, OwnOptimiser) and optimiser.needs_closure:
        return optimiser.step_with(backward)
    loss = backward()
    optimiser.step()
    return loss


@contextmanager
def _round_optimiser(one: Fit, epoch_steps: int) -> Iterator[Optimiser | OwnOptimiser]:
    """The user's optimiser, or else the built-in one."""
    own = own_part(one.module)
    if own is None or not own.hooks.names:
        yield _new_optimiser(one.trained, one.config)
        return
    rate, round_steps = one.config.learning_rate, one.config.epochs * epoch_steps
    config = OptimiserConfig(own.progress, rate, round_steps)
    optimiser = own.start_round(one.trained, config, epoch_steps)
    if not optimiser.optimisers:
        optimiser.fallback = _new_optimiser(one.trained, one.config)
    yield optimiser
    optimiser.release()


@torch.inference_mode()
def _fit_stack(fits: Sequence[Fit]) -> list[tuple[Losses, bool]]:
    """Do `_fit_alone` for modules of one kind, each with batches of its own; those with fewer samples end earlier."""
    order = sorted(range(len(fits)), key=lambda place: len(fits[place].data), reverse=True)
    ordered = [fits[place] for place in order]
    inputs = _rows([one.data for one in ordered])
    labels = np.concatenate([one.data.labels for one in ordered])
    firsts = np.cumsum([0, *(len(one.data) for one in ordered[:-1])])[:, np.newaxis]
    whole = stack = Stack.of([one.module for one in ordered])
    device, doubt = stack.parameters[0].device, ordered[0].doubt or 0.0
    truth = torch.from_numpy(labels).to(device)
    is_trained = _trained(ordered[0], dense_parameters(ordered[0].module) or ())

    held = [one.objective for one in ordered if isinstance(one.objective, ProximalObjective)]
    anchors = Stack.of([objective.anchor for objective in held]) if held else None

    width = _width(ordered[0])
    optimiser = _new_optimiser(tuple(compress(stack.parameters, is_trained)), ordered[0].config)
    courses = running = [_Course(one, width) for one in ordered]
    while running:
        if len(running) < len(stack):
            stack = stack.first(len(running))
            optimiser.keep(tuple(compress(stack.parameters, is_trained)))
        steps = min(running[-1].left, max(1, NUMBERS_AHEAD // (len(running) * width * inputs.shape[1])))
        taken = np.stack([course.take(steps) for course in running], 1)
        places = np.maximum(taken, 0) + firsts[: len(running)]
        samples = torch.from_numpy(as_float(inputs.take(places, axis=0))).to(device)
        is_sample = torch.from_numpy(taken >= 0).to(device)
        falls = slopes(truth[torch.from_numpy(places).to(device)], is_sample, ordered[0].data.classes, doubt)
        if smoothing := ordered[0].smoothing:
            falls = stack.smoothed(falls, smoothing)
        found = []
        for batch in zip(samples, falls, strict=True):
            losses = stack.descend(*batch)
            found.append(losses if anchors is None else losses + stack.pull(anchors, held[0].strength))
            optimiser.step()
        for course, own in zip(running, torch.stack(found).double().cpu().numpy().T, strict=True):
            course.add(own)
        running[0].report_steps()
        running = [course for course in running if course.left]
    is_changed = whole.copy_to([one.module for one in ordered])
    ended = dict(zip(order, zip(courses, is_changed, strict=True), strict=True))
    return [(tuple(course.losses), has_changed) for _, (course, has_changed) in sorted(ended.items())]


def _rows(datasets: Sequence[LabelledData]) -> Inputs:
    """All inputs as rows. A single dataset, which may be mapped from disk, is not copied."""
    parts = [data.inputs.reshape(len(data), -1) for data in datasets]
    return parts[0] if len(parts) == 1 else np.concatenate([as_float(part) for part in parts])


def _new_optimiser(parameters: Sequence[torch.Tensor], config: TrainingConfig) -> Optimiser:
    match config.optimiser:
        case "adam":
            return Adam(parameters, config.learning_rate)
        case "sgd":
            return GradientDescent(parameters, config.learning_rate)
        case unknown:
            assert_never(unknown)


def diverged(what: str, config: TrainingConfig) -> str:
    """Why a training ended, and what to do."""
    return f"training diverged: {what}; lower the learning rate ({config.learning_rate}) or check the data"
