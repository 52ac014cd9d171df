"""Model selection: pools the sites' reports into a metric per round, keeps the best, and decides when to stop.

Sites score their model of round r in round r + 1, and report in their REVEAL. After the last training round
follows an evaluation round, which has only COMMIT and REVEAL, one attempt, no pay and no archive. Reports are the
sites' own claims, so nothing here changes a payout or a reputation.
"""

from collections.abc import Sequence

from bflnode.consensus.chain.selection_terms import MILLIONTHS, REPORT_BYTES, MetricSeries, PooledMetric, Report
from bflnode.consensus.chain.specification import AggregationFunctionId
from bflnode.consensus.chain.task import LearningRound, Task
from bflnode.consensus.chain.terms import NO_BLOB, is_masked, scores_initial_model, scores_received_models, selection_of
from bflnode.consensus.chain.transaction import CheckedReveal, ReportReveal, Reveal
from bflnode.consensus.codec.frozen import replace
from bflnode.consensus.codec.hashing import tagged_hash
from bflnode.consensus.codec.rejection import Reason, Rejection
from bflnode.consensus.codec.types import MAX_INTEGER, BlobId
from bflnode.consensus.state.tables import METRICS, settled_key
from bflnode.consensus.state.tree import StateReader
from bflnode.consensus.state.workspace import Workspace

from .sums import has_failed, previous_round

MAX_SAMPLES = 2**40
"""A larger count is garbage, such as masks that have not cancelled."""

LASTING_ROUNDS = 3
"""Consecutive metrics after which another set of sites restarts selection. A shorter outage changes nothing."""

MAX_ABSENT_ROUNDS = 10
"""Rounds without the best model's set of sites after which selection restarts, even if no other set lasts."""


def scored_model(reader: StateReader, task: Task) -> BlobId:
    """The global model of the round whose models the sites score next; `NO_BLOB` if there is none."""
    selection = selection_of(task.terms)
    if selection is None:
        return NO_BLOB
    if task.round == 1 and scores_initial_model(task.terms):
        return task.specification.initial_model
    last = previous_round(reader, task)
    return NO_BLOB if last is None or last.aggregation is None or has_failed(last) else last.aggregation.outputs[-1]


def checked_report(current: LearningRound, body: Reveal) -> bytes:
    """The report of a REVEAL; empty if it has none.

    Raises:
        Rejection: UNSUPPORTED (the round scores no model), WRONG_SIZE.
    """
    if not isinstance(body, ReportReveal) or (isinstance(body, CheckedReveal) and not body.report):
        return b""
    if current.scored == NO_BLOB:
        raise Rejection(Reason.UNSUPPORTED, fault="the round scores no model")
    if len(body.report) != REPORT_BYTES:
        raise Rejection(Reason.WRONG_SIZE, report_bytes=len(body.report), expected=REPORT_BYTES)
    return body.report


def record_metric(work: Workspace, current: LearningRound, task: Task) -> Task:
    """Store the pooled metric of a round's reports, and return the task with its best model. Ties keep the earlier."""
    selection, pooled = selection_of(task.terms), _pooled(current, task)
    if selection is None or pooled is None:
        return task
    METRICS.put(work.view, settled_key(task.id, pooled.round), pooled)
    sign = 1 if selection.is_maximised else -1
    if selection.compares_same_sites:
        return _with_compared_metric(task, pooled, sign)
    return replace(task, best=pooled) if task.best is None or sign * pooled.value > sign * task.best.value else task


def _with_compared_metric(task: Task, pooled: PooledMetric, sign: int) -> Task:
    """Add a metric to the series of its set of sites."""
    if task.series is None or task.series.best.reporters == pooled.reporters:
        series = _extended(task.series, pooled, sign)
    else:
        series = _extended(task.rival_series, pooled, sign)
        if not _replaces(series, task.series):
            return replace(task, rival_series=series)
    return replace(task, best=series.best, series=series, rival_series=None)


def _extended(series: MetricSeries | None, pooled: PooledMetric, sign: int) -> MetricSeries:
    """The series with one more metric, or a new one if the sites differ."""
    if series is None or series.best.reporters != pooled.reporters:
        return MetricSeries(pooled, pooled.round, pooled.round, length=1, since_best=0)
    longer = replace(series, last_round=pooled.round, length=series.length + 1)
    if sign * pooled.value > sign * series.best.value:
        return replace(longer, best=pooled, since_best=0)
    return replace(longer, since_best=series.since_best + 1)


def _replaces(rival: MetricSeries, series: MetricSeries) -> bool:
    """A short series yields sooner: otherwise a short task with a late site would select its initial model."""
    absent_rounds = rival.last_round - series.last_round
    is_outweighed = (absent_rounds, rival.best.sites) > (series.length, series.best.sites)
    return rival.length >= LASTING_ROUNDS or absent_rounds >= MAX_ABSENT_ROUNDS or is_outweighed


def is_out_of_patience(reader: StateReader, task: Task) -> bool:
    """Whether the round that has just been settled scored a model that is `patience` rounds or more after the best."""
    selection, scored = selection_of(task.terms), task.round - 1
    if selection is None or not selection.patience or task.best is None:
        return False
    if task.series is not None:
        return task.series.last_round == scored and task.series.since_best >= selection.patience
    is_scored = METRICS.get(reader, settled_key(task.id, scored)) is not None
    return is_scored and scored - task.best.round >= selection.patience


def _pooled(current: LearningRound, task: Task) -> PooledMetric | None:
    reports = {
        client.account: Report.from_bytes(client.revealed.report)
        for client in current.clients
        if client.is_candidate and client.revealed is not None and client.revealed.report
    }
    if not reports or task.terms is None:
        return None
    if not is_masked(task.terms):
        reports = {account: report for account, report in reports.items() if _is_in_range(report)}
    elif len(reports) != sum(client.committed is not None for client in current.clients):
        return None  # the masks do not cancel
    whole = sum(reports.values(), Report(0, 0))
    if whole.samples <= 0 or not _is_in_range(whole):
        return None
    is_mean = task.specification.combination is AggregationFunctionId.MEAN
    value = whole.total // whole.samples if is_mean else _median(list(reports.values()))
    if task.terms.epsilon_milli:  # noise can take a ratio out of the metric's range
        is_accuracy = task.terms.selection is not None and task.terms.selection.metric == "accuracy"
        value = max(0, min(value, MILLIONTHS) if is_accuracy else value)
    value = max(-MAX_INTEGER, min(value, MAX_INTEGER))
    reporters = tagged_hash("reporters", *reports) if scores_received_models(task.terms) else None
    return PooledMetric(current.slot.number - 1, current.scored, value, whole.samples, len(reports), reporters)


def _is_in_range(report: Report) -> bool:
    return abs(report.samples) <= MAX_SAMPLES and abs(report.total) <= MAX_SAMPLES * MAX_INTEGER


def _median(reports: Sequence[Report]) -> int:
    """Robust aggregation cannot trust sample counts, so each site counts once."""
    values = sorted(report.total // report.samples for report in reports if report.samples > 0)
    return (values[(len(values) - 1) // 2] + values[len(values) // 2]) // 2
