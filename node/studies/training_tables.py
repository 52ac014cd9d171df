"""The tables of a training task: metrics from the sites' journals, clusters and pay from the chain."""

from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any

from bflnode.consensus.codec.types import TOKEN
from bflnode.node.api.learning_types import JournalEntry, Timeline
from bflnode.node.api.named_metrics import format_metric
from bflnode.node.config.account_names import account_label
from bflnode.node.queries.reader import Reader
from bflnode.node.reports.result_table import ResultTable, plain_table

from .errors import StudyError

_STAGES = {"received": "received", "post": "personalised", "control": "local_only"}
"""The column for each stage of a journal entry."""


def scores_of(entry: JournalEntry) -> dict[str, Mapping[str, Any]]:
    """The test metrics of each model that a site evaluated in a round."""
    if (compared := entry["comparison"]) is None:
        return {column: entry["metrics"][stage] for stage, column in _STAGES.items() if entry["metrics"].get(stage)}
    alone = best["score"] if (best := compared.get("best_alone")) else compared["local_only"]
    scores = {"global": compared["global_model"], "personalised": compared["fine_tuned"], "local_only": alone}
    return {column: score for column, score in scores.items() if score}


def metric_table(entries: Sequence[tuple[str, JournalEntry]], metric: str) -> ResultTable:
    """A row for each site's entry. The default metric is the accuracy, or else the loss."""
    scores = [scores_of(entry) for _, entry in entries]
    values = (pair for models in scores for metrics in models.values() for pair in metrics.items())
    known = sorted({name for name, value in values if isinstance(value, float)})
    if not known:
        raise StudyError("this node has no test metrics for the task: only the sites that train have them")
    metric = metric or next(name for name in ("accuracy", "loss", *known) if name in known)
    if metric not in known:
        raise StudyError(f"the task has no metric {metric!r}: choose from {', '.join(known)}")
    columns = list(dict.fromkeys(column for models in scores for column in models))
    records, rows = [], []
    for (site, entry), models in zip(entries, scores, strict=True):
        figures = {column: models.get(column, {}).get(metric) for column in columns}
        records.append({"site": site, "round": entry["number"], **figures})
        rows.append([site, str(entry["number"]), *(format_metric(metric, value) for value in figures.values())])
    return replace(plain_table(f"Test {metric} on each site's own data", "metrics", records), rows=rows)


def cluster_table(reader: Reader, task: str, names: Mapping[str, str]) -> ResultTable:
    """Each site's cluster by round; empty where its update was not aggregated."""
    rounds: dict[int, dict[str, int | None]] = defaultdict(dict)
    for timeline in _timelines(reader, task):
        if not timeline["has_clusters"]:
            raise StudyError("the task only sums its sites' updates, so it has no clusters")
        for member in timeline["members"]:
            for number, cell in zip(timeline["rounds"], member["cells"], strict=True):
                rounds[number][account_label(member["account"], names)] = cell["cluster"]
    records = ({"round": number, **dict(sorted(rounds[number].items()))} for number in sorted(rounds))
    return plain_table("Cluster of each site", "clusters", records)


def pay_table(reader: Reader, task: str, names: Mapping[str, str]) -> ResultTable:
    """Each member's net pay in tokens."""
    sums: dict[str, Counter[str]] = defaultdict(Counter)
    for payout in reader.payouts(task=task):
        sums[payout["account"]].update(training=payout["net"], aggregation=payout["aggregator_income"])
    for member in reader.timeline(task)["members"]:
        sums[member["account"]]["contribution"] = member["contribution_pay"]
    parts = ["training", "aggregation"]
    if worth := reader.reward(task=task)["worth"]:
        parts += ["contribution", "evaluation"]
        if centre := worth.get("centre"):
            own = reader.reward(client=centre, task=task)["worth"]
            sums[centre]["evaluation"] = own["centre_income"] if own else 0
    records = [
        {
            "site": account_label(account, names),
            **{part: amounts[part] / TOKEN for part in parts},
            "total": amounts.total() / TOKEN,
        }
        for account, amounts in sums.items()
    ]
    return plain_table("Net pay in tokens", "pay", sorted(records, key=lambda record: str(record["site"])))


def _timelines(reader: Reader, task: str) -> Iterator[Timeline]:
    before = None
    while before != 1 and (timeline := reader.timeline(task, before))["rounds"]:
        yield timeline
        before = timeline["rounds"][0]
