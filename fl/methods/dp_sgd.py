"""FedAvg with full-batch DP-SGD: simulates how nodes train a global model on tables with differential privacy."""

from dataclasses import dataclass, replace
from math import sqrt

from torch import nn

from bflnode.fl.data.samples import LabelledData
from bflnode.fl.data.splitting import unit_count
from bflnode.fl.dp.accounting import FIXED_DELTA_EDITION, noisy_count, task_cost
from bflnode.fl.dp.dp_sgd import Privacy, learn_privately
from bflnode.fl.models.networks import get_tensors
from bflnode.fl.support.usage import Used, record
from bflnode.fl.tensors.arithmetic import mean
from bflnode.fl.train.fine_tuning import own_model
from bflnode.fl.train.fitting import TrainingConfig

from .look_ahead import client_state, starting_weights
from .method import (
    NOTHING,
    AggregationInput,
    AggregationResult,
    ClientContext,
    Method,
    MethodError,
    Update,
    same_for_all,
)


def noise_multiplier(epsilon: float, units: int, steps: int) -> float:
    """The noise multiplier of a node with so many training units, for a task with so many steps in all."""
    return sqrt(steps / task_cost(epsilon, units, is_fixed=True).models)


@dataclass(frozen=True, kw_only=True)
class Private(Method):
    """Federated averaging by samples, with differential privacy; see `fl.dp.dp_sgd`.

    This simulates the effect of the noise on learning and protects nothing: noise and split follow from public seeds,
    and counts are exact.

    Attributes:
        epsilon: what the models of all learning rounds together may tell of a sample.
        steps: in a learning round, each on all samples.
        learning_rate: of these steps, instead of the experiment's.
        edition: 4 or later; it has no effect. For n training units, delta is always min(1e-5, n^-1.1).
    """

    name = "private"
    source = "Abadi et al. 2016, Deep Learning with Differential Privacy"
    epsilon: float = 2.0
    steps: int = 1
    learning_rate: float = 0.3
    edition: int = FIXED_DELTA_EDITION

    def __post_init__(self) -> None:
        if not self.epsilon > 0:
            raise MethodError(f"epsilon is {self.epsilon}: give more than 0, or use fedavg for ordinary training")
        if self.edition < FIXED_DELTA_EDITION:
            raise MethodError(f"edition is {self.edition}, whose noise is too small for delta 1e-5: leave it out")
        if self.steps < 1:
            raise MethodError(f"steps is {self.steps}: give at least 1")
        if not self.learning_rate > 0:
            raise MethodError(f"learning_rate is {self.learning_rate}: give more than 0")

    def train(self, local: ClientContext) -> Update:
        """Take the steps; the own model is fitted afterwards, and stays."""
        return self._train(local, published_count=0)

    def _train(self, local: ClientContext, published_count: int) -> Update:
        data, classifier = local.shard.train, local.classifier().cpu()
        noise = noise_multiplier(self.epsilon, published_count or unit_count(data), self.steps * local.rounds)
        config = TrainingConfig(epochs=self.steps, learning_rate=self.learning_rate)
        privacy = Privacy(noise, local.config.seed.to_bytes(8, "big"), published_count)
        losses = learn_privately(classifier, data, config, privacy)
        return Update(sent=get_tensors(classifier), kept=NOTHING, model=own_model(classifier, data), loss=losses[-1])

    def aggregate(self, gathered: AggregationInput) -> AggregationResult:
        """The mean by samples, or another combination, which counts clients equally."""
        if gathered.combine.name != "mean":
            return super().aggregate(gathered)
        record(Used.FUNCTION, "mean")
        record(Used.WEIGHTS, "samples")
        models = [sent.tensors for sent in gathered.sent]
        return same_for_all(gathered, mean(models, [sent.samples for sent in gathered.sent]))

    def personal_model(self, local: ClientContext) -> nn.Module:
        """What was received, fitted to the own data."""
        return own_model(local.classifier().cpu(), local.shard.train)

    def general_model(self, local: ClientContext) -> nn.Module:
        """What was received."""
        return local.classifier()


@dataclass(frozen=True, kw_only=True)
class PrivateClient(Private):
    """A node's local training in a task with epsilon, under any aggregation strategy: with a noisy sample count.

    Attributes:
        momentum: look-ahead momentum, 0 to 1.
        seed: random seed for the noise of the counts.
    """

    momentum: float = 0.0
    seed: int = 0

    def published_count(self, client: int, data: LabelledData) -> int:
        """The noisy number of training units that a client registers; the same in every round."""
        cost = task_cost(self.epsilon, 0, is_fixed=True).count
        return noisy_count(unit_count(data), cost, f"count {self.seed} {client}".encode())

    def train(self, local: ClientContext) -> Update:
        """DP-SGD from the look-ahead weights."""
        ahead = replace(local, received=starting_weights(local, self.momentum))
        update = self._train(ahead, self.published_count(local.client, local.shard.train))
        return replace(update, kept=client_state(local, self.momentum))
