"""One round at one site, for nodes, own models, experiments and local-only baselines. Importing this imports torch.

`SiteRound.run` is the whole round: test, training, personalisation and test. Its callers only load and store tensors.
Experiments run its middle part, `SiteRound.work`, which yields each `Fit`, and train and test many clients at once.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Generic, TypeVar

import numpy as np
import torch

from bflnode.fl.data.samples import LabelledData
from bflnode.fl.data.user_loaders import BatchOrder
from bflnode.fl.models.architectures import Architecture
from bflnode.fl.models.inference import repeatable_torch
from bflnode.fl.models.networks import Classifier, get_tensors, is_finite, load_classifier, set_tensors
from bflnode.fl.models.own_network import OwnNetwork
from bflnode.fl.scoring.evaluation import Evaluation
from bflnode.fl.tensors.weights import Tensors

from .clipping import bounded
from .fitting import DivergenceError, Fit, Losses, ProgressCallback, TrainingConfig, Work, diverged
from .interpolation import between
from .local import choose_device, measure, refuse_unfit_data
from .objectives import Objective, SmoothedCrossEntropy, cross_entropy, uniformly_smoothed
from .own_data import batch_order
from .personalisation import MovingAverage, personalise
from .prior import WithPrior, with_prior, with_site_rates
from .settings import SiteTraining
from .trainer import together

Scores = TypeVar("Scores")


@dataclass(frozen=True, slots=True)
class RoundResult(Generic[Scores]):
    """The update, the new state and the test scores of a site's round.

    Attributes:
        trained: the weights after training, which the site sends, or from which its baseline continues.
        losses: the mean training loss of each epoch.
        received: the scores before training.
        post: the scores after training; None if the personalisation is deferred.
        state: after personalisation, the weights `personal` and their new moving `average`.
    """

    trained: Tensors
    losses: Losses
    received: Scores
    post: Scores | None
    state: Mapping[str, Tensors] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class RoundOutcome:
    """The result of `SiteRound.work`.

    Attributes:
        trained: the weights after training.
        model: predicts for the site: the personalised model if there is one, and otherwise the trained one.
        losses: the mean training loss of each epoch.
        average: the new moving average; empty unless the round has personalised a classifier.
    """

    trained: Tensors
    model: Classifier | WithPrior
    losses: Losses
    average: Tensors


@dataclass(frozen=True, slots=True)
class SiteRound:
    """A site's model, data and settings in one round.

    Attributes:
        architecture: a built-in network or a user's own, with or without classes.
        data: the training samples.
        config: the task's optimiser settings, with this round's seed.
        training: the techniques that are added to them.
        counts: class counts for the label prior in place of the data's, for ablations.
    """

    architecture: Architecture
    data: LabelledData
    config: TrainingConfig
    training: SiteTraining
    counts: Sequence[float] | None = None

    def run(
        self,
        start: Tensors,
        test: Callable[[Classifier], Scores],
        *,
        before: Tensors | None = None,
        share: float = 1.0,
        average: MovingAverage | None = None,
        defers_personalisation: bool = False,
        test_changes_module: bool = False,
        on_progress: ProgressCallback | None = None,
        on_trained: Callable[[Classifier], None] | None = None,
    ) -> RoundResult[Scores]:
        """Test the received model, train, personalise, and test again. Only one module exists at a time.

        Args:
            start: the weights to train from. Like `before`, they are untrusted, and are clipped first.
            test: scores a module on the site's test data; see `test_on`.
            before: the weights to test before training; None for `start`.
            share: without personalisation, the second test uses `start + share (trained - start)`.
            average: the moving average so far; None in the site's first round.
            defers_personalisation: leave a classifier's personalisation and its test to `run_personalisation`.
            test_changes_module: `test` runs the user's code, so training needs another module.
            on_progress: called after each epoch; an exception from it ends the training.
            on_trained: called with the module after training.

        Raises:
            TrainingError: the data does not fit the architecture, the device is unavailable, or training diverged.
        """
        if self._has_classes:
            refuse_unfit_data(self.architecture, self.data)
        personalises = self.training.personalises
        is_deferred = defers_personalisation and personalises and self._has_classes
        site = replace(self, training=replace(self.training, personalises=False)) if is_deferred else self
        start = bounded(self.architecture, start)
        with repeatable_torch(self.config.threads):
            module = self._load(start if before is None else bounded(self.architecture, before))
            received = test(module)
            if test_changes_module:
                del module
                module = self._load(start)
            elif before is not None:
                set_tensors(module, start)
            del before
            (outcome,) = together([site.work(module, start, average, on_progress)])
            trained = outcome.trained
            losses = outcome.losses
            _require_finite(trained, losses, self.config)
            if on_trained is not None:
                on_trained(module)
            if is_deferred:
                return RoundResult(trained, losses, received, None)
            state = {"personal": trained, "average": trained} if personalises else {}
            if not self._has_classes:  # the user's loss may read state that training has left, such as a step count
                del module, outcome
                module = self._load(trained)
            elif personalises:
                state = {"personal": get_tensors(module), "average": outcome.average}
            if share != 1 and not personalises:
                set_tensors(module, between(trained, start, 1 - share))
            return RoundResult(trained, losses, received, test(module), state)

    def run_personalisation(
        self, start: Tensors, average: Tensors, test: Callable[[Classifier], Scores]
    ) -> tuple[Tensors, Scores]:
        """Finish a deferred `run`, and return the personalised weights and their scores.

        Args:
            start: as given to `run`.
            average: the moving average that includes this round's trained model.
            test: as given to `run`.
        """
        start = bounded(self.architecture, start)
        with repeatable_torch(self.config.threads):
            module = self._load(start)
            self._personalise(module, start, average, None)
            return get_tensors(module), test(module)

    def test_on(self, data: LabelledData) -> Callable[[Classifier], Evaluation]:
        """A `test` that evaluates a classifier's `predictor` on this data."""
        return lambda module: measure(self.predictor(module), data)

    def _load(self, tensors: Tensors) -> Classifier:
        return load_classifier(self.architecture, tensors, choose_device(self.config.device))

    def predictor(self, module: Classifier) -> Classifier | WithPrior:
        """The module as the site predicts with it: with its class rates, if it trains with a label prior."""
        model = self._learner(module)
        if isinstance(model, WithPrior) and not self.counts:
            return with_site_rates(module, self.data, smooths_rates=self.training.smooths_rates)
        return model

    def _learner(self, module: Classifier) -> Classifier | WithPrior:
        """The module with the label prior of the site's samples, if it has a prior."""
        if not (self.training.has_prior and self._has_classes):
            return module
        return with_prior(module, self.counts or self.data.histogram())

    def _with_drawn_prior(self, model: Classifier | WithPrior) -> Classifier | WithPrior:
        """The model as the site trains it: a user's sampler, which may balance the classes, decides the prior."""
        if not isinstance(model, WithPrior) or self.counts:
            return model
        return with_prior(model.classifier, drawn_counts(self.architecture, self.data))

    def work(
        self,
        module: Classifier,
        start: Tensors,
        previous: MovingAverage | None = None,
        on_progress: ProgressCallback | None = None,
    ) -> Work[RoundOutcome]:
        """Regularise, train and personalise. Without classes, the personalised model is the trained one.

        Args:
            module: has the weights `start`, is on the training device, and is changed in place.
            start: the received model, or a baseline's own last model.
            previous: the moving average so far; None in the site's first round.
            on_progress: called after each epoch.

        Raises:
            TrainingError: the settings do not suit the inputs, or training diverged.
        """
        model = self._with_drawn_prior(self._learner(module))
        losses = yield from learning(model, self.data, self._configured(), on_progress, start=start)
        module.zero_grad()  # the copies below then reuse that memory
        trained = get_tensors(module)
        personalises = self.training.personalises and self._has_classes
        average = self._personalise(module, start, trained, previous) if personalises else {}
        return RoundOutcome(trained, self.predictor(module), losses, average)

    def _personalise(
        self, module: Classifier, start: Tensors, trained: Tensors, previous: MovingAverage | None
    ) -> Tensors:
        model = self._learner(module)
        assert isinstance(model, WithPrior), "the personalised model is fitted with the prior"
        smooths = self.training.smooths_rates
        return personalise(
            model, start, previous, self.data, self._configured(), smooths_rates=smooths, trained=trained
        )

    def _configured(self) -> TrainingConfig:
        order = _sampler(self.architecture, self.data)
        config = self.config if order is None else replace(self.config, batch_size=order.batch_size)
        return self.training.configured(config, self.architecture, len(self.data))

    @property
    def _has_classes(self) -> bool:
        return bool(self.architecture.roles.class_rows)


def _sampler(architecture: Architecture, data: LabelledData) -> BatchOrder | None:
    """The user's source of batches, which only the user's own model follows."""
    return batch_order(data) if isinstance(architecture, OwnNetwork) else None


def drawn_counts(architecture: Architecture, data: LabelledData) -> Sequence[float]:
    """The expected number of samples of each class in an epoch, which a user's sampler may balance."""
    if (order := _sampler(architecture, data)) is None:
        return data.histogram()
    counts: list[float] = np.bincount(data.labels, order.expected_draws(), data.classes).tolist()
    return counts


def _require_finite(trained: Tensors, losses: Losses, config: TrainingConfig) -> None:
    for name in sorted(trained):
        if not is_finite(torch.from_numpy(trained[name])):
            cause = f"after epoch {len(losses)}: tensor {name} has a NaN or an infinity"
            raise DivergenceError(diverged(cause, config))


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


def learning(
    model: Classifier | WithPrior,
    data: LabelledData,
    config: TrainingConfig,
    on_progress: ProgressCallback | None = None,
    *,
    start: Tensors | None = None,
    objective: Objective | None = None,
) -> Work[Losses]:
    """Train a client's model in place as `fit` does, and where its labels teach nothing, teach others what it sees.

    Labels teach nothing where the prior masks all classes but one, and where the model is so sure of them that no
    float moves. The client would send what it received, which others must take for a copy. So then the representation
    learns to tell the client's samples from all classes, without the prior and with label smoothing. The decision layer
    stays, unless it is all there is: without samples of other classes, its row would grow for theirs as well.

    `start` has the model's present weights, if the caller keeps them anyway; that saves a copy. An `objective` replaces
    the loss, on the same batches; then nothing else is trained.

    Returns:
        The mean loss on the client's own labels in each epoch.
    """
    if objective is not None:
        return (yield Fit(model, data, config, objective, on_progress=on_progress))
    shared = model.classifier if isinstance(model, WithPrior) else model
    if own_objective := getattr(shared, "own_objective", None):
        return (yield Fit(shared, data, config, own_objective, on_progress=on_progress))

    def otherwise() -> Fit:
        parameters = tuple(shared.representation.parameters()) or None
        return Fit(shared, data, config, uniformly_smoothed, parameters, on_progress)

    objective = SmoothedCrossEntropy(config.label_smoothing) if config.label_smoothing else cross_entropy
    initial = {own: start[name] for name, own in shared.state_dict(keep_vars=True).items()} if start else {}
    return (yield Fit(model, data, config, objective, on_progress=on_progress, otherwise=otherwise, initial=initial))
