"""The baselines for federated methods: local-only training, and centralised training on the pooled data."""

from dataclasses import dataclass

from torch import nn

from bflnode.fl.models.networks import get_tensors
from bflnode.fl.tensors.weights import Tensors
from bflnode.fl.train.fitting import Fit, Work
from bflnode.fl.train.personalisation import MovingAverage
from bflnode.fl.train.settings import BASELINE_VERSIONS, REGULARISED, SiteTraining, TrainingOptions
from bflnode.fl.train.site_round import SiteRound
from bflnode.fl.train.trainer import together

from .method import (
    NOTHING,
    AggregationInput,
    AggregationResult,
    ClientContext,
    Method,
    MethodError,
    Update,
    merged,
    prefixed,
    same_for_all,
    stripped,
)
from .prior_rows import AVERAGE


@dataclass(frozen=True, kw_only=True)
class LocalOnly(TrainingOptions, Method):
    """The local-only baseline: every client continues from its own last model, and nothing is sent.

    The defaults give the papers' baseline. Experiment files default to a node's techniques instead.

    Attributes:
        warm_up: whether a client's first round is longer, as a node's is; see `settings.WARM_UP_STEPS`.
        version: one of `settings.BASELINE_VERSIONS`. Experiment files default to that of their edition.
    """

    name = "local"
    source = "control"
    warm_up: bool = False
    version: int = 1

    def __post_init__(self) -> None:
        if error := self.option_error():
            raise MethodError(error)
        if self.version not in BASELINE_VERSIONS:
            raise MethodError(f"version is {self.version}: give 1 or 2")
        if self.local_training == REGULARISED and self.interpolation != 1:
            raise MethodError('interpolation needs local_training = "plain": set that, or leave it out')

    def work(self, local: ClientContext) -> Work[Update]:
        """Continue from the client's own model."""
        site = self._site_round(local)
        start = {name: local.kept.get(name, initial) for name, initial in local.received.items()}
        classifier = local.classifier(start)
        if site.training == SiteTraining() and not self.warm_up:  # the papers' baseline lacks `learning`'s fallback
            losses = yield Fit(classifier, site.data, site.config)
            return Update(sent=NOTHING, kept=get_tensors(classifier), model=classifier, loss=losses[-1])
        average = stripped(AVERAGE, local.kept)
        # Not yielded: in a stack with other clients' models, the last bits would differ from a node's.
        (outcome,) = together([site.work(classifier, start, MovingAverage(average) if average else None)])
        kept = merged(outcome.trained, prefixed(AVERAGE, outcome.average))
        return Update(sent=NOTHING, kept=kept, model=outcome.model, loss=outcome.losses[-1])

    def aggregate(self, gathered: AggregationInput) -> AggregationResult:
        """Give everybody back what it had: who hasn't trained yet starts from the initial model."""
        return same_for_all(gathered, gathered.sent[0].received)

    def personal_model(self, local: ClientContext) -> nn.Module:
        """The own model."""
        return self._site_round(local).predictor(local.classifier(local.received, local.kept))

    def _site_round(self, local: ClientContext) -> SiteRound:
        training = self.for_baseline(warms_up=self.warm_up and not local.kept, version=self.version)
        return SiteRound(local.architecture, local.shard.train, local.config, training)


@dataclass(frozen=True, kw_only=True)
class Centralised(Method):
    """All data in one place: the runner makes one client of it, who trains as long as all of them together.

    Adam starts anew each round, as for everybody else, so that only the place of the data differs.
    """

    name = "centralised"
    source = "control (Wang et al., figure 2)"

    def aggregate(self, gathered: AggregationInput) -> AggregationResult:
        """Go on from what the one client has."""
        only: Tensors = gathered.sent[0].tensors
        return same_for_all(gathered, only)
