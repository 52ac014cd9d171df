"""Translates a Flower ServerApp's aggregation into task settings, or says why that is impossible.

Flower's own classes are recognised by name. Any other aggregation code is probed: it gets made-up replies for a few
rounds, and its models are compared with those of the nearest Flower class. The probe can show a difference, but not
equivalence, so the methods that a subclass overrides are always named.
"""

import copy
import itertools
import os
import traceback
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from typing import Any
from unittest.mock import patch

import flwr.server.strategy
import flwr.serverapp.strategy
import numpy as np
from flwr.app import Array, ArrayRecord, ConfigRecord, Message, MetricRecord, RecordDict
from flwr.common import Code, FitRes, Status, ndarrays_to_parameters, parameters_to_ndarrays
from flwr.server.workflow import SecAggPlusWorkflow

from .channel import Arrays, warn
from .flower_app import Intercepted
from .flower_server import NODES, Grid, Plan, legacy_clients, weight_key

Settings = dict[str, Any]
"""Keys of a task file. Krum's `malicious` and `selected` are counts, which the task converts."""

PROBE_ROUNDS = 3
"""Momentum shows from the second round on, and a warm-up often ends in the third."""

PROBE_WEIGHTS = (10, 30, 20, 70, 40)
"""The examples of the made-up clients: unequal, and enough for a trimmed mean or Krum to drop one."""

MAX_MISSING_METRICS = 16
"""A probe is repeated with each metric that the server has missed in the replies."""

TOLERANCE = 1e-4
"""Far above rounding, and far below the made-up updates of about 0.1."""

_SETUP_METHODS = frozenset({"start", "summary", "initialize_parameters"})
"""They run before the first round. An own `start` has a note of its own."""

_CONFIGURE_METHODS = ("configure_", "num_", "_construct_messages")

_METRIC_FUNCTIONS = (
    *("train_metrics_aggr_fn", "evaluate_metrics_aggr_fn"),
    *("fit_metrics_aggregation_fn", "evaluate_metrics_aggregation_fn"),
)


def _adaptive(name: str) -> Callable[[Any], Settings]:
    def settings(strategy: Any) -> Settings:
        found = {"server_optimiser": name, "eta": strategy.eta, "beta1": strategy.beta_1, "tau": strategy.tau}
        return found if name == "adagrad" else found | {"beta2": strategy.beta_2}

    return settings


def _momentum(strategy: Any) -> Settings:
    found = {"server_optimiser": "momentum", "eta": strategy.server_learning_rate, "beta1": strategy.server_momentum}
    return found if strategy.server_opt else {}


def _krum(strategy: Any) -> Settings:
    if hasattr(strategy, "num_malicious_clients"):
        malicious, selected = strategy.num_malicious_clients, max(1, strategy.num_clients_to_keep)
    else:
        malicious, selected = strategy.num_malicious_nodes, strategy.num_nodes_to_select
    return {"combination": "krum" if selected == 1 else "multi-krum", "malicious": malicious, "selected": selected}


MAPPED: dict[str, Callable[[Any], Settings]] = {
    **dict.fromkeys(("FedAvg", "FedProx", "FaultTolerantFedAvg", "FedOpt"), lambda _: {}),
    "FedMedian": lambda _: {"combination": "median"},
    "FedTrimmedAvg": lambda strategy: {"combination": "trimmed-mean", "hostile": strategy.beta},
    "Krum": _krum,
    "MultiKrum": _krum,
    "FedAvgM": _momentum,
    "FedAdam": _adaptive("adam"),
    "FedYogi": _adaptive("yogi"),
    "FedAdagrad": _adaptive("adagrad"),
}
"""The settings for each of Flower's classes that has an equivalent, in both APIs. Empty ones mean FedAvg."""


class _Unmapped(Exception):
    """The aggregation has no equivalent; the message is a clause that says why."""


def declaration(
    start: Callable[[], Plan],
    run_server: Callable[[Any], None],
    delegate: Callable[[str], dict[str, Any] | None] | None = None,
) -> dict[str, Any]:
    """The strategy's name, the settings, and the reason for a refusal; see `fl.recipes.declaration`.

    Args:
        start: runs the ServerApp up to its first round. A probe changes a strategy, so each needs a new one.
        run_server: runs the ServerApp on a grid.
        delegate: gets the declaration from a confined process, or None if it cannot. Without it, the probe runs here.
    """
    plan = start()
    name = "the ServerApp's own loop" if plan.has_own_loop else type(plan.strategy).__name__ if plan.strategy else ""
    settings: Settings = {"rounds": plan.rounds} if type(plan.rounds) is int else {}
    refusal, may_probe = "", delegate is None
    if plan.has_own_loop:
        warn("the ServerApp's own loop does not run: its first message serves for every round, and the task aggregates")
    elif plan.strategy is not None:
        _note_differences(name, plan)
        _note_overrides(name, plan.strategy)
    if delegate and (plan.has_own_loop or _is_customised(plan.strategy)) and (found := delegate(name)):
        return found
    try:
        with patch.dict(os.environ, WANDB_MODE="disabled"):  # made-up results must not reach a tracker
            if plan.has_own_loop and may_probe:
                settings |= _probed(name, lambda names: _probe_loop(run_server, names))
            elif plan.strategy is not None:
                settings |= _workflow_settings(plan.workflow) | _strategy_settings(
                    name, plan, start if may_probe else None
                )
    except _Unmapped as error:
        refusal = str(error)
    plain = {key: value.item() if isinstance(value, np.generic) else value for key, value in settings.items()}
    return {"strategy": name, "settings": plain, "refusal": refusal}


def _note_differences(name: str, plan: Plan) -> None:
    for key in ("fraction_train", "fraction_fit", "fraction_evaluate"):
        if 0 < getattr(plan.strategy, key, 1) < 1:
            warn(f"{name}'s {key} is ignored: every site takes part in every round")
    for key in _METRIC_FUNCTIONS:
        if (function := getattr(plan.strategy, key, None)) and not getattr(function, "__module__", "").startswith(
            "flwr."
        ):
            warn(f"{key} does not run: each site's journal has its metrics, and the task setting select pools one")
    if key := weight_key(plan):
        warn(f"weighted_by_key: a site's weight is the {key} that it reports once, when its owner approves the app")
    instructions = list((plan.instructions("train", 1) or {}).values())
    if any(one is not instructions[0] and one != instructions[0] for one in instructions):
        warn(
            f"{name}'s messages differ between nodes: a site gets the one for node {NODES[0]} + its partition-id, or "
            "the first if there is none, so give each site its own --node-config partition-id=N"
        )


def _note_overrides(name: str, strategy: Any) -> None:
    methods = [one for one in _overridden(strategy) if one not in _SETUP_METHODS]
    configuring = [one for one in methods if one.startswith(_CONFIGURE_METHODS)]
    if others := [one for one in methods if one not in configuring]:
        warn(
            f"{name} overrides {', '.join(others)}, and that code does not run: the task's settings aggregate instead, "
            f"by default like {_flower_class(strategy).__name__}, without its filtering, scheduling or saving"
        )
    if configuring:
        warn(
            f"{name} overrides {', '.join(configuring)}, and only the configuration in its messages is used: every "
            f"site gets the task's model, not the arrays that it sends. That code sees the initial weights, "
            f"{len(NODES):,} pretended nodes and no results"
        )


def _overridden(strategy: Any) -> list[str]:
    """The methods of the nearest Flower class that the app has replaced, in a subclass or on the object."""
    base = _flower_class(strategy)
    owners = [strategy, *(kind for kind in type(strategy).__mro__ if not kind.__module__.startswith("flwr."))]
    names = {name for owner in owners for name in vars(owner) if not name.startswith("__")}
    return sorted(name for name in names if callable(getattr(base, name, None)))


def _is_customised(strategy: Any) -> bool:
    return strategy is not None and (type(strategy) is not _flower_class(strategy) or bool(_overridden(strategy)))


def _workflow_settings(workflow: Any) -> Settings:
    name = getattr(workflow, "__name__", type(workflow).__name__)
    if isinstance(workflow, SecAggPlusWorkflow):
        warn(f"{name} becomes secure_aggregation, which has its own masks: its parameters and code are ignored")
        return {"secure_aggregation": True}
    if workflow is None or name == "default_fit_workflow":
        return {}
    raise _Unmapped(f"it trains with the workflow {name}")


def _strategy_settings(name: str, plan: Plan, start: Callable[[], Plan] | None) -> Settings:
    """The settings of the nearest Flower class; with `start`, a customised strategy is probed too."""
    base = _flower_class(plan.strategy)
    if base.__name__ not in MAPPED:
        raise _Unmapped(f"{base.__name__} has no equivalent among the aggregation strategies")
    mapped = MAPPED[base.__name__](plan.strategy)
    if start is None or not _is_customised(plan.strategy):
        return mapped
    return mapped | _probed(name, lambda names: _probe_strategy(start(), base, names, may_be_uniform=not mapped))


def _flower_class(strategy: Any) -> Any:
    """The nearest of Flower's classes among a strategy's bases; FedAvg for one that is written from scratch."""
    is_legacy = not isinstance(strategy, flwr.serverapp.strategy.Strategy)
    own = (kind for kind in type(strategy).__mro__ if kind.__module__.startswith("flwr."))
    fallback = (flwr.server.strategy if is_legacy else flwr.serverapp.strategy).FedAvg
    return next((kind for kind in own if kind.__name__ != "Strategy"), fallback)


def _probed(name: str, probe: Callable[[list[str]], Settings]) -> Settings:
    """Run a probe with the metrics that the server needs. One that fails proves nothing, so it only warns."""
    names = ["loss", "accuracy", "train_loss"]
    for _ in range(MAX_MISSING_METRICS):
        try:
            return probe(names)
        except _Unmapped:
            raise
        except (Exception, SystemExit) as error:  # noqa: BLE001 - the app may raise anything
            missing = error.args[0] if isinstance(error, KeyError) and error.args else None
            if not isinstance(missing, str) or missing in names:
                traceback.print_exc()
                break
            names.append(missing)
    warn(f"{name} failed on made-up replies, so it was not checked: its own aggregation code does not run")
    return {}


def _updates(model: Arrays, number: int) -> Iterator[Arrays]:
    """The made-up clients' models."""
    generator = np.random.default_rng(number)
    for _ in PROBE_WEIGHTS:
        yield {
            name: np.asarray(one + generator.normal(0, 0.1, one.shape), one.dtype) if one.dtype.kind == "f" else one
            for name, one in model.items()
        }


def _metrics(names: list[str], client: int, count_key: str = "num-examples") -> dict[str, float]:
    return {**dict.fromkeys(names, 0.9 / (1 + client)), count_key: PROBE_WEIGHTS[client]}


def _record(model: Arrays) -> Any:
    return ArrayRecord({name: Array(np.asarray(one)) for name, one in model.items()})


def _model(record: Any) -> Arrays:
    return {name: one.numpy() for name, one in record.items() if one.data}


def _is_close(model: Arrays, other: Arrays) -> bool:
    """Whether the learned values agree. Strategies differ in how they round counters."""
    return len(model) == len(other) and all(
        one.shape == two.shape and (two.dtype.kind != "f" or np.allclose(one, two, rtol=TOLERANCE, atol=TOLERANCE))
        for one, two in zip(model.values(), other.values(), strict=True)
    )


def _mean(models: Iterable[Arrays], weights: Iterable[int]) -> Arrays:
    listed, factors = list(models), list(weights)
    means = {name: np.average([one[name] for one in listed], axis=0, weights=factors) for name in listed[0]}
    return {name: np.asarray(mean, listed[0][name].dtype) for name, mean in means.items()}


def _aggregated(strategy: Any, number: int, model: Arrays, metrics: list[dict[str, float]]) -> Arrays:
    """One round of a strategy of either API on the made-up models."""
    updates = list(_updates(model, number))
    if isinstance(strategy, flwr.serverapp.strategy.Strategy):
        key, replies = getattr(strategy, "arrayrecord_key", "arrays"), []
        for node, update, own in zip(NODES, updates, metrics, strict=False):
            content = RecordDict({key: _record(update), "metrics": MetricRecord(dict(own))})
            replies.append(Message(content, reply_to=Message(RecordDict(), node, "train")))
        arrays, _ = strategy.aggregate_train(number, replies)
        return _model(arrays)
    results = [
        (client, FitRes(Status(Code.OK, ""), ndarrays_to_parameters(list(update.values())), weight, dict(own)))
        for client, update, weight, own in zip(
            legacy_clients().all().values(), updates, PROBE_WEIGHTS, metrics, strict=False
        )
    ]
    parameters, _ = strategy.aggregate_fit(number, results, [])
    return dict(zip(model, parameters_to_ndarrays(parameters), strict=False))


def _probe_strategy(plan: Plan, base: Any, names: list[str], *, may_be_uniform: bool) -> Settings:
    """Compare a strategy with its base class, or else with an unweighted mean."""
    strategy, reference = plan.strategy, base()
    if isinstance(strategy, base):
        vars(reference).update(
            {key: copy.copy(value) for key, value in vars(strategy).items() if key in vars(reference)}
        )
    model = _model(plan.initial) if plan.initial else {"0": np.zeros(3, np.float32)}
    metrics = [_metrics(names, client, weight_key(plan) or "num-examples") for client in range(len(PROBE_WEIGHTS))]
    candidates: list[Settings] = [{}, {"weighting": "uniform"}][: 1 + may_be_uniform]
    for number in range(1, PROBE_ROUNDS + 1):
        plan.configure("train", number, _record(model))
        if isinstance(reference, flwr.serverapp.strategy.Strategy):
            reference.configure_train(number, _record(model), ConfigRecord(), Grid())
        own, expected = (_aggregated(one, number, model, metrics) for one in (strategy, reference))
        uniform = _mean(_updates(model, number), [1] * len(PROBE_WEIGHTS))
        candidates = [one for one in candidates if _is_close(own, uniform if one else expected)]
        if not candidates:
            raise _Unmapped(f"on made-up replies, its model of round {number} differs from {base.__name__}'s")
        model = own
    return candidates[0]


class _ReplyingGrid(Grid):
    """Answers an own loop with made-up replies, and stops it at the training messages of its second round."""

    def __init__(self, names: list[str]) -> None:
        super().__init__(NODES[: len(PROBE_WEIGHTS)])
        self._names, self._polls = names, itertools.count()
        self._waiting: list[Any] = []
        self.rounds: list[list[Any]] = []

    def get_node_ids(self) -> list[int]:
        """Stops a loop that waits for more clients."""
        if next(self._polls) > 2 * PROBE_ROUNDS:
            raise TimeoutError("the loop waits for more clients")
        return super().get_node_ids()

    def send_and_receive(self, messages: Iterable[Any], **_: Any) -> list[Any]:
        """The replies to all messages."""
        sent, replies = list(messages), []
        if not self.rounds or sent[0].metadata.message_type == self.rounds[0][0].metadata.message_type:
            self.rounds.append(copy.deepcopy(sent))
        if len(self.rounds) > 1:
            raise Intercepted
        key, model = next(iter(sent[0].content.array_records.items()))
        for client, (message, update) in enumerate(zip(sent, _updates(_model(model), 1), strict=False)):
            content = RecordDict({key: _record(update), "metrics": MetricRecord(_metrics(self._names, client))})
            replies.append(Message(content, reply_to=message))
        return replies

    def push_messages(self, messages: Iterable[Any], **_: Any) -> list[str]:
        """Give each message an id, as Flower's grid does, and keep the replies for `pull_messages`."""
        sent = list(messages)
        for index, message in enumerate(sent):
            vars(message.metadata)["_message_id"] = str(index)
        self._waiting = self.send_and_receive(sent)
        return [reply.metadata.reply_to_message_id for reply in self._waiting]

    def pull_messages(self, *_: Any, **__: Any) -> list[Any]:
        """The replies to the last `push_messages`."""
        return self._waiting


def _probe_loop(run_server: Callable[[Any], None], names: list[str]) -> Settings:
    """Check that an own loop's second message is its first, with the mean of the replies."""
    grid = _ReplyingGrid(names)
    with suppress(Intercepted):
        run_server(grid)
    if len(grid.rounds) < 2:
        warn("the ServerApp's own loop ends after one round, so its aggregation was not checked")
        return {"rounds": 1}
    first, second = (messages[0].content for messages in grid.rounds)
    if first.config_records != second.config_records:
        raise _Unmapped("its second round has another configuration than its first, which would serve for every round")
    before, after = (_model(next(iter(content.array_records.values()))) for content in (first, second))
    weights = PROBE_WEIGHTS[: len(grid.rounds[0])]
    options: tuple[tuple[Settings, Iterable[int]], ...] = (
        ({}, weights),
        ({"weighting": "uniform"}, [1] * len(weights)),
    )
    for settings, factors in options:
        if _is_close(after, _mean(itertools.islice(_updates(before, 1), len(weights)), factors)):
            return settings
    raise _Unmapped("on made-up replies, its second model is not the mean of the clients' models")
