"""A method with the rules of a blockchain: screening, clustering, pay, the aggregator's election and client selection.

    screen -> aggregate (which calls cluster) -> pay, fee -> elect -> select

These rules run only in experiments, and no ledger checks them. They are hooks of a subclass of `Method`, because an
existing custom method may have members with the same names.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from math import inf
from numbers import Integral, Real

import numpy as np

from bflnode.fl.support.usage import Used, record
from bflnode.fl.tensors.weights import Tensors

from .answers import checked_tensors, require_finite
from .isolation import aggregation_input, guarded, is_built_in, models_of, read_only
from .method import AggregationInput, AggregationResult, ClientUpdate, Method, MethodError, by_cluster
from .statistics import carried_statistics, with_median_statistics

DEFAULT_FEE = 0.05
"""The aggregator's share of a reward, as in a task with Shapley pay."""

HOOKS = ("screen", "cluster", "pay", "fee", "elect", "select")
"""The hooks that only a `Mechanism` has."""


@dataclass(frozen=True, kw_only=True)
class Mechanism(Method):
    """FedAvg with equal pay and a random aggregator. A subclass overrides the rules that differ.

    After `screen`, `gathered.sent` has the accepted updates and `gathered.rejected` the others. If none is accepted,
    all clients keep their models, and the remaining hooks except `aggregate` and `cluster` are still called.
    """

    def screen(self, gathered: AggregationInput) -> Iterable[int]:
        """Return the numbers of the clients whose updates are aggregated.

        This hook alone may change updates for the later ones, by replacing entries of their `tensors`.
        """
        return [update.client for update in gathered.sent]

    def cluster(self, gathered: AggregationInput) -> Iterable[int]:
        """Return a cluster label for each accepted update, in order. Each cluster gets its own model."""
        return [0] * len(gathered.sent)

    def aggregate(self, gathered: AggregationInput) -> AggregationResult:
        """Average the accepted updates within each cluster."""
        answer = self.cluster(aggregation_input(self, gathered))
        found = _integers(answer, "cluster", "one whole number for each update")
        if len(found) != len(gathered.sent):
            raise MethodError(f"cluster returned {len(found)} labels for {len(gathered.sent)} updates: give one each")
        numbers = {label: number for number, label in enumerate(dict.fromkeys(found))}
        labels = [numbers[label] for label in found]
        return by_cluster(labels, gathered.combined(labels))

    def pay(self, gathered: AggregationInput, result: AggregationResult) -> Mapping[int, float]:  # noqa: ARG002 - for subclasses
        """Return a weight of 0 or more by client. The reward after the fee is divided in these proportions."""
        return {update.client: 1.0 for update in gathered.sent}

    def fee(self, gathered: AggregationInput, result: AggregationResult) -> float:  # noqa: ARG002 - for subclasses
        """Return the share of the round's reward that `gathered.aggregator` earns, from 0 to 1."""
        return DEFAULT_FEE

    def elect(self, gathered: AggregationInput, result: AggregationResult) -> int:  # noqa: ARG002 - for subclasses
        """Return the number of the next round's aggregator."""
        return int(np.random.default_rng(gathered.seed).integers(gathered.clients))

    def select(self, gathered: AggregationInput, result: AggregationResult) -> Iterable[int]:  # noqa: ARG002 - for subclasses
        """Return the numbers of the clients that train in the next round."""
        return gathered.next_clients


@dataclass(frozen=True, slots=True, kw_only=True)
class Incentives:
    """A mechanism's pay for one round, and its choices for the next.

    Attributes:
        aggregator: the client that earns the fee.
        weights: each client's weight in the rest of the reward.
        fee: the aggregator's share of the reward.
        next_aggregator: the winner of the election.
        next_clients: the selected clients, ascending.
    """

    aggregator: int
    weights: Mapping[int, float]
    fee: float
    next_aggregator: int
    next_clients: tuple[int, ...]


@dataclass(frozen=True, slots=True)
class Decision:
    """The outcome of a round without a ledger.

    Attributes:
        accepted: the clients whose updates were aggregated, ascending.
        result: their next models; None if no update was accepted.
        incentives: None unless the method is a `Mechanism`.
    """

    accepted: tuple[int, ...]
    result: AggregationResult | None
    incentives: Incentives | None = None


def decide(method: Method, gathered: AggregationInput) -> Decision:
    """Call a method's hooks for one round, and check their answers.

    Raises:
        MethodError: an answer is invalid; the message names the hook.
    """
    with guarded(method, "screen, cluster or aggregate", models_of(gathered.sent)):
        screened = _screened(method, gathered) if isinstance(method, Mechanism) else gathered
        aggregated = _aggregated(method, screened) if screened.sent else None
    accepted = tuple(update.client for update in screened.sent)
    if not isinstance(method, Mechanism):
        return Decision(accepted, aggregated)
    result = aggregated or AggregationResult(received=(), newcomers=screened.rejected[0].received, labels=())
    models = (*models_of((*screened.sent, *screened.rejected)), *result.received, result.newcomers)
    with guarded(method, "pay, fee, elect or select", models):
        return Decision(accepted, aggregated, _incentives(method, screened, result))


def _screened(method: Mechanism, gathered: AggregationInput) -> AggregationInput:
    """The round after `screen`, with the tensors that it has replaced, such as clipped ones."""
    own = aggregation_input(method, gathered)
    accepted = set(client_numbers(method.screen(own), "screen", gathered.clients))
    if absent := accepted.difference(update.client for update in gathered.sent):
        raise MethodError(f"screen returned client {min(absent)}, which sent no update: return each update's `client`")
    updates = list(map(_with_replacements, gathered.sent, own.sent))
    return replace(
        gathered,
        sent=tuple(update for update in updates if update.client in accepted),
        rejected=tuple(update for update in updates if update.client not in accepted),
    )


def _with_replacements(update: ClientUpdate, screened: ClientUpdate) -> ClientUpdate:
    if screened.tensors.keys() != update.tensors.keys():
        raise MethodError(f"screen added or removed tensors of client {update.client}: only replace their values")
    if all(screened.tensors[name] is tensor for name, tensor in update.tensors.items()):
        return update
    record(Used.STEP, "updates changed by screen")
    return replace(update, tensors=read_only(checked_tensors(screened.tensors, "screen", update.tensors)))


def _incentives(method: Mechanism, gathered: AggregationInput, result: AggregationResult) -> Incentives:
    def ask(hook: Callable[[AggregationInput, AggregationResult], object]) -> object:
        own = replace(result, received=tuple(map(dict, result.received)), newcomers=dict(result.newcomers))
        return hook(aggregation_input(method, gathered), own)

    record(Used.PAY, next(base.__name__ for base in type(method).__mro__ if "pay" in vars(base)))
    weights, fee = _weights(ask(method.pay), gathered.clients), _share(ask(method.fee))
    (next_aggregator,) = client_numbers([ask(method.elect)], "elect", gathered.clients)
    if not (next_clients := client_numbers(ask(method.select), "select", gathered.clients)):
        raise MethodError(f"select returned no client after round {gathered.round}: return at least one")
    return Incentives(
        aggregator=gathered.aggregator,
        weights=weights,
        fee=fee,
        next_aggregator=next_aggregator,
        next_clients=next_clients,
    )


def _aggregated(method: Method, gathered: AggregationInput) -> AggregationResult:
    updates, before = gathered.sent, gathered.sent[0].received
    with carried_statistics() as carried:
        result: object = method.aggregate(aggregation_input(method, gathered))
    if not isinstance(result, AggregationResult):
        raise MethodError(f"aggregate returned {type(result).__name__}: return `same_for_all` or `by_cluster`")
    if len(result.received) < len(updates):
        raise MethodError(f"aggregate returned {len(result.received)} models for {len(updates)} updates")
    if result.labels is not None and len(result.labels) != len(updates):
        raise MethodError(f"aggregate returned {len(result.labels)} labels for {len(updates)} updates: give one each")
    expected = {spec.name: before[spec.name] for spec in gathered.architecture.table.tensors if spec.name in before}
    # A method with its own `personal_model` may keep some layers at the clients.
    needed = expected.keys() if type(method).personal_model is Method.personal_model else set()

    def completed(answer: Tensors) -> Tensors:
        model = checked_tensors(answer, "aggregate", expected)
        if missing := needed - model.keys():
            raise MethodError(f"aggregate returned a model without the tensor {min(missing)}: return all of them")
        mistake = MethodError(f"aggregate returned NaN or infinity in round {gathered.round}: return finite values")
        require_finite(model, "aggregate", updates, mistake)
        whole = with_median_statistics(model, carried, _members(answer, result, updates)) if carried else model
        return whole if is_built_in(method) else read_only(whole)

    distinct = {id(model): model for model in (*result.received, result.newcomers)}
    models = {key: completed(model) for key, model in distinct.items()}
    received = tuple(models[id(model)] for model in result.received)
    labels = None if result.labels is None else tuple(result.labels)
    return AggregationResult(received=received, newcomers=models[id(result.newcomers)], labels=labels)


def _members(model: Tensors, result: AggregationResult, updates: Sequence[ClientUpdate]) -> list[Tensors]:
    """The updates in the clusters that receive a model; all of them if there are no clusters, or only newcomers do."""
    labels = (0,) * len(updates) if result.labels is None else result.labels
    own = {label for label, received in zip(labels, result.received, strict=False) if received is model}
    return [update.tensors for update, label in zip(updates, labels, strict=True) if label in own or not own]


def _integers(answer: object, hook: str, expected: str) -> Sequence[int]:
    if not isinstance(answer, Iterable) or isinstance(answer, Mapping):  # a dictionary would give only its keys
        raise MethodError(f"{hook} returned {_shown(answer)}: return {expected}")
    values = list(answer)
    for value in values:
        # Booleans are two labels, but as a mask of clients they would name the clients 0 and 1.
        if not (hook == "cluster" if isinstance(value, bool | np.bool_) else isinstance(value, Integral)):
            raise MethodError(f"{hook} returned {_shown(value)}: return {expected}")
    return [int(value) for value in values]


def client_numbers(answer: object, hook: str, clients: int) -> tuple[int, ...]:
    """A hook's answer as ascending client numbers; raises `MethodError` if it is anything else."""
    expected = f"{'a client number' if hook == 'elect' else 'client numbers'} from 0 to {clients - 1}"
    numbers = _integers(answer, hook, expected)
    for number in numbers:
        if not 0 <= number < clients:
            raise MethodError(f"{hook} returned {number}: return {expected}")
    if len(set(numbers)) < len(numbers):
        raise MethodError(f"{hook} returned a client twice: return each once")
    return tuple(sorted(numbers))


def _weights(answer: object, clients: int) -> dict[int, float]:
    if not isinstance(answer, Mapping):
        raise MethodError(f"pay returned {type(answer).__name__}: return a dictionary from client number to weight")
    paid = client_numbers(answer.keys(), "pay", clients)
    for client in paid:
        if not (isinstance(weight := answer[client], Real | np.bool_) and 0 <= float(weight) < inf):
            raise MethodError(f"pay gave client {client} the weight {_shown(weight)}: give a finite number, 0 or more")
    return {client: float(answer[client]) for client in paid}


def _share(answer: object) -> float:
    if not (isinstance(answer, Real) and 0 <= float(answer) <= 1):
        raise MethodError(f"fee returned {_shown(answer)}: return a number from 0 to 1")
    return float(answer)


def _shown(value: object) -> str:
    return str(value) if value is None or isinstance(value, Real | np.generic) else f"a {type(value).__name__}"
