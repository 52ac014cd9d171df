"""One round at one site, for nodes, own models, experiments and local-only baselines. Importing this imports torch.

Callers load, measure and store the models. The round yields each `Fit`, so that experiments train many sites at once.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace

import numpy as np

from bflnode.fl.data.samples import LabelledData
from bflnode.fl.data.user_loaders import BatchOrder
from bflnode.fl.models.architectures import Architecture
from bflnode.fl.models.networks import Classifier, get_tensors
from bflnode.fl.models.own_network import OwnNetwork
from bflnode.fl.tensors.weights import Tensors

from .fitting import Fit, Losses, ProgressCallback, TrainingConfig, Work
from .objectives import Objective, SmoothedCrossEntropy, cross_entropy, uniformly_smoothed
from .own_data import batch_order
from .personalisation import MovingAverage, personalise
from .prior import WithPrior, with_prior, with_site_rates
from .settings import SiteTraining


@dataclass(frozen=True, slots=True)
class RoundOutcome:
    """The result of a site's round.

    Attributes:
        trained: the weights after training, which the site sends, or from which its baseline continues.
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
        if not isinstance(model, WithPrior) or self.counts or (order := self._order) is None:
            return model
        counts = np.bincount(self.data.labels, order.expected_draws(), self.data.classes)
        return with_prior(model.classifier, counts.tolist())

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
        config = self._configured()
        model = self._learner(module)
        losses = yield from learning(self._with_drawn_prior(model), self.data, config, on_progress, start=start)
        module.zero_grad()  # the copies below then reuse that memory
        trained = get_tensors(module)
        if not (self.training.personalises and self._has_classes):
            return RoundOutcome(trained, self.predictor(module), losses, average={})
        assert isinstance(model, WithPrior), "the personalised model is fitted with the prior"
        smooths = self.training.smooths_rates
        average = personalise(model, start, previous, self.data, config, smooths_rates=smooths, trained=trained)
        return RoundOutcome(trained, self.predictor(module), losses, average)

    def personalise(self, module: Classifier, start: Tensors, average: Tensors) -> None:
        """The last step of `work` alone: give a classifier, whatever its weights, those of the personalised model.

        Args:
            module: is on the training device, and is changed in place.
            start: the weights from which the round has trained.
            average: the moving average that includes this round's trained model.
        """
        model, smooths = self._learner(module), self.training.smooths_rates
        assert isinstance(model, WithPrior), "the personalised model is fitted with the prior"
        personalise(model, start, None, self.data, self._configured(), smooths_rates=smooths, trained=average)

    def _configured(self) -> TrainingConfig:
        order = self._order
        config = self.config if order is None else replace(self.config, batch_size=order.batch_size)
        return self.training.configured(config, self.architecture, len(self.data))

    @property
    def _order(self) -> BatchOrder | None:
        return batch_order(self.data) if isinstance(self.architecture, OwnNetwork) else None

    @property
    def _has_classes(self) -> bool:
        return bool(self.architecture.roles.class_rows)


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
