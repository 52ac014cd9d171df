"""Wang et al.'s incentives as a `Mechanism`, so that an experiment can replace one rule and keep the others."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from math import comb
from typing import Any

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data.samples import LabelledData
from bflnode.fl.models.inference import strict_logits
from bflnode.fl.models.networks import Classifier
from bflnode.fl.scoring.evaluation import sample_losses
from bflnode.fl.tensors.arithmetic import mean
from bflnode.fl.tensors.weights import Tensors
from bflnode.fl.train.own_data import LazyData

from .isolation import aggregation_input
from .mechanism import DEFAULT_FEE, Mechanism, client_numbers
from .method import AggregationInput, AggregationResult, ClientUpdate, MethodError, model_loss

MAX_EVALUATIONS = 2**20
"""Enough for the exact Shapley values of 20 clients, which take many minutes per round with the smallest model."""


@dataclass(frozen=True, kw_only=True)
class Wang(Mechanism):
    """FedAvg with pay by Shapley value and reputation, barring and a race (Wang, Yan and Dong 2022, section 3).

    As in the paper, every round is paid and changes the reputation, and a false update is aggregated until its client
    is barred. The paper gives no constants; those of reputation and pay are the ledger's. Further choices:

    - A coalition's model is not retrained. It is the plain mean of all clients' models in which non-members return
      their starting weights, also if a subclass has clusters. Its loss is measured on the validation set.
    - An update is false if it raises the validation loss, with the classes weighted as in the client's registered label
      counts (section 4.1's quality check, on 3.1's data summary). A negative Shapley value would not do: under label
      skew, about half of the honest clients have one in most rounds.
    - The threshold applies to T, which the paper calls the reputation score. A barred client stays barred.
    - W decays, as the paper's text says, although its formula would grow. Its t counts the client's own rounds.
    - Eq. 3 does not add up to a given reward. So each of its terms is a fixed share, divided in proportion to the
      positive values. The computing centre is no client, and is not paid.
    - All clients are equally fast, so the race's winner is drawn among those that are not barred.

    Attributes:
        evaluations: the budget of validation losses per round. Shapley values are exact if it covers all coalitions.
            Otherwise they are sampled from pairs of a permutation and its reverse, at least one pair.
        validation_samples: the maximum number of validation samples for each loss, or 0 for all. A round with N clients
            computes at least 3 N losses, which can take longer than its training. A recipe's own dataset is used whole.
        tolerance: an update may undo this share of the loss reduction since round 1 without being false. With 0, honest
            clients are barred once the model has converged.
        alpha: the weight of a negative point in T = b + alpha d.
        threshold: a client whose T is lower is barred.
        initial_value: the data value W of a new client.
        value_decay: the factor by which W shrinks in each of the client's rounds.
        contribution_share: v(P), the weight of Shapley values in the clients' pay.
        reputation_share: c(P), the weight of the reputation Z = T + W in the clients' pay.
        aggregator_share: the race winner's share of the reward.
        race_bias: a client's chance in the race is proportional to 1 + race_bias max(Z, 0). The ledger has 1.
    """

    name = "wang"
    source = "Wang, Yan and Dong 2022, Blockchain Empowered Federated Learning for Data Sharing Incentive Mechanism"
    evaluations: int = 256
    validation_samples: int = 200
    tolerance: float = 0.15
    alpha: float = -3.0
    threshold: float = -5.0
    initial_value: float = 2.0
    value_decay: float = 0.5
    contribution_share: float = 0.65
    reputation_share: float = 0.25
    aggregator_share: float = DEFAULT_FEE
    race_bias: float = 0.0

    def __post_init__(self) -> None:
        if check_base := getattr(super(), "__post_init__", None):  # a subclass may also derive from another method
            check_base()
        if not 1 <= self.evaluations <= MAX_EVALUATIONS:
            raise MethodError(f"evaluations is {self.evaluations}: give 1 to {MAX_EVALUATIONS}")
        for setting in ("alpha", "threshold"):
            if not getattr(self, setting) <= 0:
                raise MethodError(f"{setting} is {getattr(self, setting)}: give 0 or less")
        for setting in ("validation_samples", "tolerance", "initial_value", "race_bias"):
            if not getattr(self, setting) >= 0:
                raise MethodError(f"{setting} is {getattr(self, setting)}: give 0 or more")
        for setting in ("value_decay", "contribution_share", "reputation_share", "aggregator_share"):
            if not 0 <= getattr(self, setting) <= 1:
                raise MethodError(f"{setting} is {getattr(self, setting)}: give 0 to 1")

    def screen(self, gathered: AggregationInput) -> Iterable[int]:
        """Leave out the clients that earlier rounds have barred."""
        is_barred = self._scores(_record(gathered)["earlier_points"]) < self.threshold
        admitted = tuple(update for update in gathered.sent if not is_barred[update.client])
        self._points(replace(gathered, sent=admitted))  # a subclass may replace the other hooks that award points
        return [update.client for update in admitted]

    def false_updates(self, gathered: AggregationInput) -> Iterable[int]:
        """Return the numbers of the accepted clients that earn a negative point. The others earn a positive one."""
        data = self._validation(gathered)
        bases = {_identity(update.received): update.received for update in gathered.sent}
        base_losses = {key: _losses(gathered.classifier(base), data) for key, base in bases.items()}
        initial_losses = gathered.state.setdefault("wang_initial_losses", next(iter(base_losses.values())))
        false = []
        for update in gathered.sent:
            weights, before = _sample_weights(update, data), base_losses[_identity(update.received)]
            rise = (weights * (_losses(gathered.classifier(update.tensors), data) - before)).sum()
            progress = (weights * (initial_losses - before)).sum()
            if not rise <= self.tolerance * max(progress, 0):  # a recipe's own loss may be NaN
                false.append(update.client)
        return false

    def reputation(self, gathered: AggregationInput) -> NDArray[np.float64]:
        """Return Z = T + W of all clients, by client number, including this round's points."""
        points = self._points(gathered)
        return np.asarray(self._scores(points) + self.initial_value * self.value_decay ** points.sum(axis=1))

    def contributions(self, gathered: AggregationInput) -> Mapping[int, float]:
        """Return each accepted client's influence factor: its Shapley value over the loss of all (eq. 1 and 2)."""
        # A coalition's model is a plain mean, so its statistics are averaged too.
        updates = [replace(update, statistics=frozenset()) for update in gathered.sent]
        count, data = len(updates), self._validation(gathered)
        start = replace(updates[0], received=mean([update.received for update in updates], [1] * count))

        def loss(total: NDArray[np.float64]) -> float:
            return model_loss(gathered.classifier(start.with_delta(total / count)), data)

        deltas = [update.delta for update in updates]
        values = shapley_values(loss, deltas, self.evaluations, gathered.seed)
        scale = abs(loss(sum(deltas[1:], deltas[0]))) or 1.0  # a recipe's loss can be negative
        return {update.client: float(value / scale) for update, value in zip(updates, values, strict=True)}

    def pay(self, gathered: AggregationInput, result: AggregationResult) -> Mapping[int, float]:  # noqa: ARG002 - the hook's signature
        """Pay the accepted clients by contribution and reputation (eq. 3)."""
        if not (clients := [update.client for update in gathered.sent]):
            return {}
        contributions = self.contributions(aggregation_input(self, gathered))
        if missing := set(clients).difference(contributions):
            raise MethodError(f"contributions returned no value for client {min(missing)}: give one for each update")
        weights = self.contribution_share * _proportions([contributions[client] for client in clients])
        reputation = self.reputation(aggregation_input(self, gathered))
        weights += self.reputation_share * _proportions(reputation[clients].tolist())
        return dict(zip(clients, weights.tolist(), strict=True))

    def fee(self, gathered: AggregationInput, result: AggregationResult) -> float:  # noqa: ARG002 - the hook's signature
        """Give the race's winner a fixed share."""
        return self.aggregator_share

    def elect(self, gathered: AggregationInput, result: AggregationResult) -> int:
        """Draw the race's winner. If all clients are barred, any of them can win."""
        chances = 1 + self.race_bias * np.maximum(self.reputation(aggregation_input(self, gathered)), 0)
        chances[self._scores(self._points(gathered)) < self.threshold] = 0
        if not chances.any():
            return super().elect(gathered, result)
        return int(np.random.default_rng(gathered.seed).choice(gathered.clients, p=chances / chances.sum()))

    def _validation(self, gathered: AggregationInput) -> LabelledData:
        """The same validation samples in every round, stratified by class."""
        data = gathered.data()
        if isinstance(data, LazyData) or not 0 < self.validation_samples < len(data):
            return data
        places = np.arange(self.validation_samples) * len(data) // self.validation_samples
        return data.take(np.argsort(data.labels, kind="stable")[places])

    def _scores(self, points: NDArray[np.int64]) -> NDArray[np.float64]:
        return np.asarray(points[:, 0] + self.alpha * points[:, 1], dtype=np.float64)

    def _points(self, gathered: AggregationInput) -> NDArray[np.int64]:
        """All clients' points after this round. They are awarded anew if a subclass accepts other clients."""
        record, clients = _record(gathered), [update.client for update in gathered.sent]
        if record.get("clients") != clients:
            answer = self.false_updates(aggregation_input(self, gathered)) if clients else ()
            false = client_numbers(answer, "false_updates", gathered.clients)
            points = record["earlier_points"].copy()
            for client in clients:
                points[client, int(client in false)] += 1
            record.update(clients=clients, points=points)
        return np.asarray(record["points"])


def shapley_values(
    loss: Callable[[NDArray[np.float64]], float], deltas: Sequence[NDArray[np.float64]], evaluations: int, seed: int
) -> NDArray[np.float64]:
    """Each client's mean marginal reduction of the loss. The values add up to the reduction by all clients.

    Args:
        loss: a coalition's loss, from the sum of its members' deltas.
        deltas: one vector per client, for at least one client.
        evaluations: the budget of calls of `loss`; see `Wang`. One pair of permutations is already exact if clients
            interact at most pairwise.
        seed: the random seed for the permutations.
    """
    count, nothing = len(deltas), np.zeros_like(deltas[0])
    values = np.zeros(count)
    if 2**count <= evaluations:
        coalitions = range(2**count)  # bit i is set if client i is a member
        losses = [loss(sum((deltas[i] for i in range(count) if members >> i & 1), nothing)) for members in coalitions]
        for client in range(count):
            for members in (members for members in coalitions if not members >> client & 1):
                reduction = losses[members] - losses[members | 1 << client]
                values[client] += reduction / (count * comb(count - 1, members.bit_count()))
        return values
    generator, pairs, initial = np.random.default_rng(seed), max(1, evaluations // (2 * count)), loss(nothing)
    for _ in range(pairs):
        permutation = generator.permutation(count)
        for order in (permutation, permutation[::-1]):
            total, before = nothing, initial
            for client in order.tolist():
                total = total + deltas[client]
                after = loss(total)
                values[client] += before - after
                before = after
    return values / (2 * pairs)


def _record(gathered: AggregationInput) -> dict[str, Any]:
    """This round's entry in the aggregator's state. Points have the shape (clients, 2): positive, then negative."""
    record: dict[str, Any] = gathered.state.get("wang", {})
    if record.get("round") != gathered.round:
        points = record.get("points", np.zeros((gathered.clients, 2), dtype=np.int64))
        record = gathered.state["wang"] = {"round": gathered.round, "earlier_points": points, "points": points}
    return record


def _identity(model: Tensors) -> tuple[int, ...]:
    """Equal for the clients of one base model, who have their own dictionaries of the same arrays."""
    return tuple(map(id, model.values()))


def _losses(model: Classifier, data: LabelledData) -> NDArray[np.float64]:
    """A model's loss on each validation sample. With a recipe's own loss, every sample has the mean."""
    if model.own_objective is not None:
        return np.full(len(data), model_loss(model, data))
    return sample_losses(strict_logits(model, data), data)


def _sample_weights(update: ClientUpdate, data: LabelledData) -> NDArray[np.float64]:
    """Weights of the validation samples with which the classes are as frequent as at a client."""
    labels = data.labels if len(update.histogram) > 1 else np.zeros_like(data.labels)  # a recipe's loss has no classes
    return np.asarray(np.array(update.histogram)[labels] / np.bincount(labels)[labels])


def _proportions(values: Sequence[float]) -> NDArray[np.float64]:
    """The positive values as shares of their sum; zeros if there are none."""
    positive = np.fmax(np.array(values, dtype=np.float64), 0)
    return np.asarray(positive / (positive.sum() or 1))
