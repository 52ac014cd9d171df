"""A node's figures in Prometheus' text format, out of what `status` answers.

What belongs here: the format, and what people look at by day. What wakes them at night is in `vital_signs`.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from prometheus_client import CONTENT_TYPE_LATEST, CollectorRegistry, ProcessCollector, generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, InfoMetricFamily
from prometheus_client.metrics_core import Metric
from prometheus_client.registry import Collector

from bflnode.node.api.named_metrics import STAGES, stage_metrics

CONTENT_TYPE = CONTENT_TYPE_LATEST

PHASES = ("idle", "commit", "reveal", "available", "aggregate", "attest")

GAUGES = (
    ("height", "height", "Height of the last block"),
    ("validators", "validators", "Validators that vote on the next block"),
    ("stake_microtokens", "stake", "Stake of this node's account"),
    ("balance_microtokens", "balance", "Free balance of this node's account"),
    ("learning_round", "round", "Current learning round, 0 for none"),
    ("learning_rounds_settled", "settled_rounds", "Learning rounds settled on this chain"),
    ("round_clients", "clients", "Clients in the current learning round"),
    ("round_committed", "committed", "Clients that have committed in this round"),
    ("round_revealed", "revealed", "Clients that have revealed in this round"),
    ("peers", "peers", "Connected peers"),
    ("syncing", "syncing", "1 while the node catches up with its peers"),
    ("mempool_transactions", "mempool", "Transactions in the mempool"),
)
"""Metric, key of `status`, help."""

BASIC_SERIES = frozenset(
    f"bflnode_{name}"
    for name in (
        "height",
        "validators",
        "peers",
        "syncing",
        "mempool_transactions",
        "uptime_seconds",
        "head_time_seconds",
    )
)
"""The status series that need no token."""

ACCURACIES = ("received_accuracy", "post_accuracy", "control_accuracy", "global_accuracy")


class StatusCollector(Collector):
    """Turns one status into metrics."""

    def __init__(self, status: Mapping[str, Any]) -> None:
        self._status = status

    def collect(self) -> Iterator[Metric]:
        """The metrics of the status."""
        status = self._status
        identity = {key: str(status[key]) for key in ("version", "chain_id", "node_id", "account", "name")}
        yield InfoMetricFamily("bflnode_build", "Node and chain identity", identity)
        for name, key, text in GAUGES:
            yield GaugeMetricFamily(f"bflnode_{name}", text, float(status[key] or 0))
        yield GaugeMetricFamily("bflnode_uptime_seconds", "Node uptime", status["uptime_ms"] / 1000)
        head = GaugeMetricFamily("bflnode_head_time_seconds", "Header time of the last block, since the epoch")
        head.add_metric([], status["head_time_ms"] / 1000)
        yield head
        phase = GaugeMetricFamily("bflnode_phase", "1 for the phase of the learning round", labels=["phase"])
        for name in PHASES:
            phase.add_metric([name], float(status["phase"] == name))
        yield phase
        yield from self._traffic(status["network"])
        trainer = status["trainer"]
        yield GaugeMetricFamily(
            "bflnode_trainer_busy", "1 while the trainer has a job", float(trainer["job"] is not None)
        )
        yield GaugeMetricFamily("bflnode_trainer_waiting", "Jobs queued for the trainer", float(trainer["waiting"]))
        yield self._accuracy(status["accuracy"] or {})
        yield self._named_metrics(status["accuracy"] or {})
        yield from self._privacy(status)

    def _privacy(self, status: Mapping[str, Any]) -> Iterator[Metric]:
        pending = status.get("pending_tasks", ())
        yield GaugeMetricFamily("bflnode_tasks_pending", "Tasks that wait for the owner's approval", len(pending))
        labels = ["task", "requester", "dataset"]
        cost = GaugeMetricFamily("bflnode_pending_task_epsilon", "Privacy cost; +Inf without noise", labels=labels)
        pay = GaugeMetricFamily("bflnode_pending_task_pay_microtokens", "Estimated net pay", labels=labels)
        for task in pending:
            cost.add_metric([task[label] for label in labels], task["epsilon"] or float("inf"))
            pay.add_metric([task[label] for label in labels], task["net_pay"])
        spent = GaugeMetricFamily("bflnode_privacy_epsilon", "Privacy budget spent", labels=["budget", "delta"])
        for name, budget in {"": status.get("privacy"), **status.get("separate_budgets", {})}.items():
            if budget and "delta" in budget:
                spent.add_metric([name, f"{budget['delta']:.2g}"], budget["epsilon"])
        yield from (cost, pay, spent)

    def _traffic(self, network: dict[str, Any]) -> Iterator[Metric]:
        bytes_total = CounterMetricFamily("bflnode_network_bytes", "Bytes exchanged with peers", labels=["direction"])
        bytes_total.add_metric(["in"], network["bytes_in"])
        bytes_total.add_metric(["out"], network["bytes_out"])
        yield bytes_total
        messages = CounterMetricFamily(
            "bflnode_network_messages", "Messages exchanged with peers", labels=["direction", "protocol"]
        )
        for direction in ("in", "out"):
            for protocol, count in network[f"messages_{direction}"].items():
                messages.add_metric([direction, str(protocol)], count)
        yield messages
        refused = CounterMetricFamily("bflnode_network_refused", "Rejected peer messages", labels=["reason"])
        for reason, count in network["refused"].items():
            refused.add_metric([str(reason)], count)
        yield refused

    def _accuracy(self, entry: dict[str, Any]) -> Metric:
        accuracy = GaugeMetricFamily("bflnode_accuracy", "Accuracies in the last journal entry", labels=["kind"])
        for name in ACCURACIES:
            if entry.get(name) is not None:
                accuracy.add_metric([name.removesuffix("_accuracy")], entry[name])
        return accuracy

    def _named_metrics(self, entry: dict[str, Any]) -> Metric:
        """A metric's name is a label value, where any text is allowed."""
        text = "Test metrics in the last journal entry"
        family = GaugeMetricFamily("bflnode_model_metric", text, labels=["task", "kind", "metric"])
        for stage in STAGES:
            for name, value in stage_metrics(entry, stage).items():
                family.add_metric([entry["task"], stage, name], value)
        return family


class _Collected(Collector):
    """Metrics that are there already."""

    def __init__(self, metrics: Iterable[Metric]) -> None:
        self._metrics = metrics

    def collect(self) -> Iterable[Metric]:
        return self._metrics


def metrics_text(status: Mapping[str, Any], signs: Iterable[Metric] = ()) -> bytes:
    """The metrics as Prometheus reads them: of the status, of `vital_signs`, and of this process."""
    return _text([*StatusCollector(status).collect(), *signs])


def basic_metrics_text(status: Mapping[str, Any], signs: Iterable[Metric]) -> bytes:
    """`metrics_text` with only the `BASIC_SERIES` of the status."""
    return _text([*(metric for metric in StatusCollector(status).collect() if metric.name in BASIC_SERIES), *signs])


def _text(metrics: Iterable[Metric]) -> bytes:
    registry = CollectorRegistry(auto_describe=False)
    registry.register(_Collected(metrics))
    ProcessCollector(registry=registry)
    return generate_latest(registry)
