"""The rule of this project: the label prior stays at home, and each row of the decision layer belongs to who knows it.

A client adds the logarithm of its own class shares to its logits, in training and in its own predictions, so that the
decision layer learns what inputs look like and not how frequent classes are at this client. Classes that it lacks are
masked, so their rows get no gradient; then a row is averaged over those that have one to give. And clients have
momentum: they train from ahead of what they received, in the direction that it last took, and predict between what they
received and what they trained. Clusters get models of their own, the more so the more their steps differ.
"""

from dataclasses import dataclass, replace

import numpy as np
from torch import nn

from bflnode.fl.aggregate.strategies import PRIOR_ROWS, AggregationRule
from bflnode.fl.aggregate.updates import sharing_by_evidence
from bflnode.fl.models.networks import get_tensors
from bflnode.fl.tensors.weights import Tensors
from bflnode.fl.train.augmentation import SHIFT_MODES
from bflnode.fl.train.fitting import TrainingConfig, Work
from bflnode.fl.train.interpolation import INTERPOLATION, MEMORY, between
from bflnode.fl.train.local import learning, regularised
from bflnode.fl.train.personal import MovingAverage, personalise
from bflnode.fl.train.prior import WithPrior, with_prior

from .look_ahead import ROUND, client_state, starting_weights, was_in_previous_round
from .method import (
    NOTHING,
    Gathered,
    Given,
    Local,
    Method,
    MethodError,
    Update,
    by_cluster,
    check_choice,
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

PLAIN, REGULARISED = LOCAL_TRAININGS = ("plain", "regularised")


@dataclass(frozen=True, kw_only=True)
class PriorRows(Method):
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
        expects: one of `EXPECTED`; with "uniform" a client predicts without its prior, and before training with what
            it received.
        clusters: that the chain looks for, to pay clients, and to mix their models where `shared` is below 1.
        similarity: by which it does: "prototypes" (PAA's) or "updates" (`fl.aggregate.updates`).
        shared: part of everybody's representation in what a cluster receives; 1 is one model for all. With "updates"
            the least part: it grows up to 1 as clusters' steps differ less, see `fl.aggregate.updates.common_part`.
        interpolation: as for all methods.
        local_training: "regularised" smooths labels, and replaces `memory` and `interpolation` by the personalised
            model of `fl.train.personal`. Tasks and experiment files default to it from edition 6 on.
        image_shifts: "on", "off" or "auto"; see `fl.train.augmentation`. With plain training, "auto" is off.
        min_steps: a client whose epochs have fewer optimiser steps adds epochs.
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
    local_training: str = PLAIN
    image_shifts: str = "auto"
    min_steps: int = 0

    def __post_init__(self) -> None:
        if not self.server_step > 0:
            raise MethodError(f"server_step is {self.server_step}: give more than 0")
        for name in ("momentum", "memory", "shared"):
            if not 0 <= getattr(self, name) <= 1:
                raise MethodError(f"{name} is {getattr(self, name)}: give 0 to 1")
        if self.clusters < 1:
            raise MethodError(f"clusters is {self.clusters}: give at least 1")
        if not 0 <= self.min_steps <= 1000:
            raise MethodError(f"min_steps is {self.min_steps}: give 0 to 1,000")
        refuse_unknown_expectation(self.expects)
        check_similarity(self.similarity)
        check_choice("local_training", self.local_training, LOCAL_TRAININGS)
        check_choice("image_shifts", self.image_shifts, SHIFT_MODES)
        if self._keeps_personal_model and (self.memory, self.interpolation) != (MEMORY, INTERPOLATION):
            raise MethodError('memory and interpolation need local_training = "plain": set that, or leave them out')

    @property
    def _keeps_personal_model(self) -> bool:
        """A model fitted to the client's own classes does not suit a client that expects all classes."""
        return self.local_training == REGULARISED and self.expects == "own"

    def work(self, local: Local) -> Work[Update]:
        """Train with the prior in the loss; send the classifier without it."""
        data, start = local.shard.train, starting_weights(local, self.momentum)
        is_plain = self.local_training == PLAIN
        shifts = "off" if is_plain and self.image_shifts == "auto" else self.image_shifts
        config = regularised(
            local.config,
            local.architecture,
            data,
            image_shifts=shifts,
            smooths_labels=not is_plain,
            min_steps=self.min_steps,
        )
        if not local.architecture.roles.class_rows:
            return (yield from self._work_without_classes(local, start, config))
        model = self._with_prior(local, start)
        losses = yield from learning(model, data, config)
        sent = get_tensors(model.classifier)
        if self._keeps_personal_model:
            average = personalise(model, start, _moving_average(local), data, config)
            kept = client_state(local, self.momentum, prefixed(AVERAGE, average))
            return Update(sent=sent, kept=kept, model=model, loss=losses[-1], start=model)
        return Update(
            sent=sent,
            kept=client_state(local, self.momentum, prefixed(SENT, sent) if self.memory else NOTHING),
            model=self._predicting(model),
            loss=losses[-1],
            start=self._predicting(self._with_prior(local, start)),
        )

    def _work_without_classes(self, local: Local, start: Tensors, config: TrainingConfig) -> Work[Update]:
        """A user's model with its own loss has no prior, and its personalised model is the trained one."""
        model = local.classifier(start)
        losses = yield from learning(model, local.shard.train, config)
        sent = get_tensors(model)
        remembers = self.memory and not self._keeps_personal_model
        return Update(
            sent=sent,
            kept=client_state(local, self.momentum, prefixed(SENT, sent) if remembers else NOTHING),
            model=model,
            loss=losses[-1],
            start=model if self._keeps_personal_model else local.classifier(start),
        )

    def aggregate(self, gathered: Gathered) -> Given:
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

    def _predicting(self, model: WithPrior) -> nn.Module:
        return model if self.expects == "own" else model.classifier

    def personal_model(self, local: Local) -> nn.Module:
        """Between what was received and what it sent last, with the own prior; the former if it expects all classes."""
        if self.expects != "own":
            return self.general_model(local)
        tensors = local.received
        if not self._keeps_personal_model and self.memory and was_in_previous_round(local):
            tensors = between(tensors, stripped(SENT, local.kept), self.memory)
        return self._with_prior(local, tensors) if local.architecture.roles.class_rows else local.classifier(tensors)

    def general_model(self, local: Local) -> nn.Module:
        """What was received: no prior, since nobody knows that of everybody's data."""
        return local.classifier()

    def _with_prior(self, local: Local, tensors: Tensors) -> WithPrior:
        counts = np.array(local.shard.train.histogram(), dtype=np.float64)
        if not self.prior:
            counts = np.ones_like(counts)
        elif not self.mask:
            counts = np.maximum(counts, 0.5)
        return with_prior(local.classifier(tensors), counts.tolist())


def _moving_average(local: Local) -> MovingAverage | None:
    tensors = stripped(AVERAGE, local.kept)
    return MovingAverage(tensors, age=local.round - int(local.kept[ROUND].item())) if tensors else None


def _of_holders_of_all(gathered: Gathered) -> Gathered:
    """The same as if each client held all classes."""
    ones = (1,) * gathered.architecture.classes
    return replace(gathered, sent=tuple(replace(sent, histogram=ones) for sent in gathered.sent))
