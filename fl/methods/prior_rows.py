"""The default strategy: a local label prior, classifier rows averaged over the holders of their class, and momentum.

A client trains with logit adjustment, so the classifier head learns what classes look like and not how frequent they
are locally. The rows of absent classes get no gradient, and are left out of the average. Training starts ahead of the
received model. With regularised training, a task's default, the client predicts with a personalised model; with plain
training it interpolates between the received and the trained one. Clusters whose updates differ get their own models.
"""

from dataclasses import dataclass, replace

from torch import nn

from bflnode.fl.aggregate.strategies import PRIOR_ROWS, AggregationRule
from bflnode.fl.aggregate.update_similarity import sharing_by_evidence
from bflnode.fl.tensors.weights import Tensors
from bflnode.fl.train.fitting import Work
from bflnode.fl.train.interpolation import INTERPOLATION, MEMORY, between
from bflnode.fl.train.personalisation import MovingAverage
from bflnode.fl.train.prior import WithPrior
from bflnode.fl.train.settings import REGULARISED, SiteTraining, TrainingOptions
from bflnode.fl.train.site_round import SiteRound

from .look_ahead import ROUND, client_state, starting_weights, was_in_previous_round
from .method import (
    NOTHING,
    AggregationInput,
    AggregationResult,
    ClientContext,
    Method,
    MethodError,
    Update,
    by_cluster,
    prefixed,
    refuse_unknown_expectation,
    same_for_all,
    stripped,
)
from .paa import UPDATES, check_similarity, correlations

SENT = "sent."
"""The prefix of the tensors that a client sent, in its state."""

AVERAGE = "average."
"""The prefix of the moving average of a client's trained models, in its state."""


@dataclass(frozen=True, kw_only=True)
class PriorRows(TrainingOptions, Method):
    """FedAvg with decision rows by holders of their class, a label prior kept local, and momentum.

    A client trains from `received + share (received - before)`, where `before` is what it received a learning round
    before, and predicts before that with `received + memory (sent - received)`, where `sent` is what it sent then; who
    took no part in that round does both with what it received. The aggregator returns
    `received + eta (mean of sent - received)`, but row c of the decision layer is the mean over those whose client has
    samples of class c; a row without holders becomes the mean of the others. Clusters whose steps differ get their own
    representation, in part.

    Attributes:
        server_step: eta.
        momentum: of which `share` is made, 0 to 1; see `fl.train.momentum`.
        memory: see above, 0 to 1; 0 is none.
        rows: average decision rows over the holders of their class; False for all clients (ablation).
        prior: add the label prior (ablation).
        mask: minus infinity for absent classes; False gives them the share of half a sample (ablation).
        smooths_rates: predict with half a sample added to each class, so that absent classes stay possible; see also
            `fl.train.personalisation`. Training keeps the mask. Experiment files default to it from edition 8 on.
        expects: one of `EXPECTED`; with "uniform" a client predicts without its prior, and before training with what
            it received.
        clusters: that the chain looks for, to pay clients, and to mix their models where `shared` is below 1.
        similarity: by which it does: "prototypes" (PAA's) or "updates" (`fl.aggregate.update_similarity`).
        shared: part of everybody's representation in what a cluster receives; 1 is one model for all. With "updates"
            the least part: it grows up to 1 as clusters' steps differ less, see
            `fl.aggregate.update_similarity.common_part`.
        interpolation: as for all methods. Regularised training (see `TrainingOptions`) replaces this and `memory` by
            the personalised model. Tasks and experiment files default to it from edition 6 on.
    """

    name = "prior-rows"
    source = "this project; the prior is Menon et al. 2021's logit adjustment, applied at each client"
    server_step: float = 1.25
    momentum: float = 0.7
    memory: float = MEMORY
    rows: bool = True
    prior: bool = True
    mask: bool = True
    expects: str = "own"
    clusters: int = 5
    similarity: str = UPDATES
    shared: float = 0.3
    interpolation: float = INTERPOLATION
    smooths_rates: bool = False

    def __post_init__(self) -> None:
        if not self.server_step > 0:
            raise MethodError(f"server_step is {self.server_step}: give more than 0")
        for name in ("momentum", "memory", "shared"):
            if not 0 <= getattr(self, name) <= 1:
                raise MethodError(f"{name} is {getattr(self, name)}: give 0 to 1")
        if self.clusters < 1:
            raise MethodError(f"clusters is {self.clusters}: give at least 1")
        if error := self.option_error():
            raise MethodError(error)
        refuse_unknown_expectation(self.expects)
        check_similarity(self.similarity)
        if self._keeps_personal_model and (self.memory, self.interpolation) != (MEMORY, INTERPOLATION):
            raise MethodError('memory and interpolation need local_training = "plain": set that, or leave them out')

    @property
    def _keeps_personal_model(self) -> bool:
        """A model fitted to the client's own classes does not suit a client that expects all classes."""
        return self.local_training == REGULARISED and self.expects == "own"

    def for_task(self) -> SiteTraining:
        """With `smooths_rates`, which a task has by its edition instead of a setting."""
        return replace(super().for_task(), smooths_rates=self.smooths_rates)

    def work(self, local: ClientContext) -> Work[Update]:
        """Train with the prior in the loss; send the classifier without it."""
        site, start = self._site_round(local), starting_weights(local, self.momentum)
        outcome = yield from site.work(local.classifier(start), start, _moving_average(local))
        model = self._predicting(outcome.model)
        state: Tensors
        if self._keeps_personal_model:
            state, origin = prefixed(AVERAGE, outcome.average), model
        else:
            state = prefixed(SENT, outcome.trained) if self.memory else NOTHING
            origin = self._predicting(site.predictor(local.classifier(start)))
        kept = client_state(local, self.momentum, state)
        return Update(sent=outcome.trained, kept=kept, model=model, loss=outcome.losses[-1], start=origin)

    def aggregate(self, gathered: AggregationInput) -> AggregationResult:
        """The combination of the steps of all clients, and of the rows of those who hold the class; clusters differ."""
        if not self.rows:
            gathered = _of_holders_of_all(gathered)
        rule = AggregationRule(
            name=PRIOR_ROWS, combination=gathered.combine, server_step=self.server_step, shared=self.shared
        )
        if self.shared == 1:
            return same_for_all(gathered, gathered.outputs(rule, [0] * len(gathered.sent))[0])
        matrix = correlations(gathered, self.similarity)
        labels = gathered.clustered(matrix, self.clusters)
        if self.similarity == UPDATES:
            rule = sharing_by_evidence(rule, matrix, labels)
        return by_cluster(labels, gathered.outputs(rule, labels))

    def _predicting(self, model: nn.Module) -> nn.Module:
        return model.classifier if isinstance(model, WithPrior) and self.expects != "own" else model

    def personal_model(self, local: ClientContext) -> nn.Module:
        """Between what was received and what it sent last, with the own prior; the former if it expects all classes."""
        if self.expects != "own":
            return self.general_model(local)
        tensors = local.received
        if not self._keeps_personal_model and self.memory and was_in_previous_round(local):
            tensors = between(tensors, stripped(SENT, local.kept), self.memory)
        return self._site_round(local).predictor(local.classifier(tensors))

    def general_model(self, local: ClientContext) -> nn.Module:
        """What was received, which assumes equal class rates. An experiment adds the pooled ones."""
        return local.classifier()

    def _site_round(self, local: ClientContext) -> SiteRound:
        training = replace(self.for_task(), personalises=self._keeps_personal_model)
        return SiteRound(local.architecture, local.shard.train, local.config, training, self._ablated_counts(local))

    def _ablated_counts(self, local: ClientContext) -> list[float] | None:
        if (self.prior and self.mask) or not local.architecture.roles.class_rows:
            return None
        return [max(count, 0.5) if self.prior else 1.0 for count in local.shard.train.histogram()]


def _moving_average(local: ClientContext) -> MovingAverage | None:
    tensors = stripped(AVERAGE, local.kept)
    return MovingAverage(tensors, age=local.round - int(local.kept[ROUND].item())) if tensors else None


def _of_holders_of_all(gathered: AggregationInput) -> AggregationInput:
    """The same as if each client held all classes."""
    ones = (1,) * gathered.architecture.classes
    return replace(gathered, sent=tuple(replace(sent, histogram=ones) for sent in gathered.sent))
