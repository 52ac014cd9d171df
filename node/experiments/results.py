"""Rows of an experiment's tables, the tables of all runs together, and their summary over seeds.

Columns are in `store`. How a summary looks for people is in `report`.
"""

import csv
import io
from collections import defaultdict, deque
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from math import isnan
from statistics import fmean, stdev
from typing import TypeVar

from bflnode.consensus.chain.task import SettledRound
from bflnode.consensus.codec.types import AccountId
from bflnode.fl.scoring.evaluation import Evaluation
from bflnode.fl.scoring.metrics import Metrics
from bflnode.node.api.learning_types import NO_CLIENT
from bflnode.storage.durable import write_durably
from bflnode.storage.errors import from_os_error

from .chain import FinalPayout
from .file import ExperimentError, RunPlan
from .store import TABLES, ExperimentFolder, Row, RunFolder, RunState, attack_columns

Parsed = TypeVar("Parsed")

METRICS = ("received", "post", "global")
"""Accuracies: of what a client receives, after training, and on everybody's data."""


BESIDE_ACCURACY = ("received_auc", "post_auc", "received_log_loss", "post_log_loss", "baseline")
"""Columns of `measures.csv` that are reported."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ClientMeasures:
    """What was measured of a client in a learning round.

    Attributes:
        client: its number.
        is_hostile: whether it attacks; means leave it out.
        samples: of its training data.
        cluster: label, None where there is none.
        received: accuracy on its test data before training.
        post: the same after it.
        general: accuracy of what it has for everybody, on the global test set; None if not measured.
        loss: of the last epoch, nats.
        bytes_up: that it sent.
        bytes_down: that it was sent, none for what it had.
        seconds: of training.
        before: all that was measured on its test data before training.
        after: the same after it.
        metrics: a recipe's, by stage. Its accuracies and loss above are NaN unless it reports them.
    """

    client: int
    is_hostile: bool
    samples: int
    cluster: int | None
    received: float
    post: float
    general: float | None
    loss: float
    bytes_up: int
    bytes_down: int
    seconds: float
    before: Evaluation | None = None
    after: Evaluation | None = None
    metrics: Mapping[str, Metrics] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Outcome:
    """What an aggregation decides, with or without a ledger. `state` has the head and the clients' next models."""

    state: RunState
    labels: Mapping[int, int]
    aggregator: int | None = None
    payouts: Sequence[Row] = ()
    contributions: Sequence[Row] = ()


@dataclass(frozen=True, slots=True)
class Spread:
    """Values over seeds.

    Attributes:
        mean: of the values.
        deviation: sample standard deviation, None for one value.
        count: number of values.
    """

    mean: float
    deviation: float | None
    count: int


@dataclass(frozen=True, slots=True)
class RoundResult:
    """A row of `rounds.csv` as numbers; None for what wasn't measured."""

    method: str
    alpha: float
    seed: int
    round: int
    values: dict[str, float | None]


def mean_of(measures: Sequence[ClientMeasures], what: str) -> float | None:
    """The mean over honest clients (over all, if there is no honest one) of what was measured."""
    chosen = [entry for entry in measures if not entry.is_hostile] or measures
    values = [value for entry in chosen if (value := getattr(entry, what)) is not None and not isnan(value)]
    return fmean(values) if values else None


def mean_metrics(measures: Sequence[ClientMeasures], stage: str) -> Metrics:
    """A recipe's metrics at one stage, each as the mean over the honest clients that report it."""
    reports = [entry.metrics.get(stage, {}) for entry in [one for one in measures if not one.is_hostile] or measures]
    names = dict.fromkeys(name for report in reports for name in report)
    return {name: fmean(report[name] for report in reports if name in report) for name in names}


def round_tables(
    plan: RunPlan, outcome: Outcome, present: list[ClientMeasures], absent: list[ClientMeasures], seconds: float
) -> dict[str, Sequence[Row]]:
    """One round's rows of each table."""
    number, attackers = outcome.state.round, outcome.state.attackers or ()
    aggregators = () if outcome.aggregator is None else (outcome.aggregator,)
    return {
        "clients.csv": client_rows(plan, number, present),
        "measures.csv": measure_rows(plan, number, present + absent),
        "metrics.csv": metric_rows(plan, number, present + absent),
        "rounds.csv": [round_row(plan, number, present, seconds, outcome.state.head, absent)],
        "absent.csv": client_rows(plan, number, absent),
        "aggregators.csv": [(*row_start(plan, number), one, int(one in attackers)) for one in aggregators],
        "payouts.csv": outcome.payouts,
        "contributions.csv": outcome.contributions,
    }


def metric_rows(plan: RunPlan, number: int, measures: Sequence[ClientMeasures]) -> list[Row]:
    """Rows of `metrics.csv`."""
    return [
        (*row_start(plan, number), entry.client, int(entry.is_hostile), stage, name, f"{value:.8g}")
        for entry in measures
        for stage, metrics in entry.metrics.items()
        for name, value in metrics.items()
    ]


def client_rows(plan: RunPlan, number: int, measures: Sequence[ClientMeasures]) -> list[Row]:
    """Rows of `clients.csv`."""
    return [
        (
            *row_start(plan, number),
            entry.client,
            int(entry.is_hostile),
            entry.samples,
            entry.cluster,
            *(_decimal(value) for value in (entry.received, entry.post, entry.general, entry.loss)),
            entry.bytes_up,
            entry.bytes_down,
            f"{entry.seconds:.4f}",
        )
        for entry in measures
    ]


def measure_rows(plan: RunPlan, number: int, measures: Sequence[ClientMeasures]) -> list[Row]:
    """Rows of `measures.csv`."""
    return [
        (
            *row_start(plan, number),
            entry.client,
            int(entry.is_hostile),
            after.samples,
            *(_decimal(value) for value in (after.baseline, before.auc, before.loss, after.auc, after.loss)),
            " ".join("-" if recall is None else f"{recall:.4f}" for recall in after.class_accuracies),
        )
        for entry in measures
        if (before := entry.before) and (after := entry.after)
    ]


def round_row(
    plan: RunPlan,
    number: int,
    measures: Sequence[ClientMeasures],
    seconds: float,
    head: str,
    absent: Sequence[ClientMeasures] = (),
) -> Row:
    """A row of `rounds.csv`. The `absent` clients count only in the means."""
    return (
        *row_start(plan, number),
        len(measures),
        *(_decimal(mean_of([*measures, *absent], what)) for what in ("received", "post", "general", "loss")),
        sum(entry.bytes_up for entry in measures),
        sum(entry.bytes_down for entry in measures),
        f"{sum(entry.seconds for entry in measures):.4f}",
        f"{seconds:.4f}",
        head,
    )


def payout_rows(plan: RunPlan, settled: SettledRound, number_of: Callable[[AccountId], int]) -> list[Row]:
    """Rows of `payouts.csv`: what the ledger paid for a learning round."""
    labels = [client.cluster for client in settled.clients if client.cluster >= 0]
    aggregator = None if settled.aggregation is None else settled.aggregation.aggregator
    rows: list[Row] = [
        (
            *row_start(plan, settled.slot.number),
            number_of(client.account),
            client.exclusion.name.lower(),
            client.cluster if client.cluster >= 0 else None,
            labels.count(client.cluster),
            client.gross,
            client.fee,
            client.gross - client.fee,
            settled.aggregator_income if client.account == aggregator else 0,
            settled.height,
        )
        for client in settled.clients
    ]
    if aggregator is not None and all(client.account != aggregator for client in settled.clients):
        income = settled.aggregator_income
        rows.append(
            (
                *row_start(plan, settled.slot.number),
                number_of(aggregator),
                NO_CLIENT,
                None,
                0,
                0,
                0,
                0,
                income,
                settled.height,
            )
        )
    return rows


def contribution_rows(plan: RunPlan, number: int, payouts: Sequence[FinalPayout]) -> list[Row]:
    """Rows of `contributions.csv`: the payouts after the last round."""
    return [
        (*row_start(plan, number), paid.client, paid.contribution, paid.amount, paid.centre_income) for paid in payouts
    ]


def combine_tables(folder: ExperimentFolder) -> None:
    """Write the tables over all runs that have begun. With listed attacks, they end with `attack` and `share`.

    Raises:
        ExperimentError: a table is damaged.
        StorageError: the disk refuses.
    """
    for name, columns in TABLES.items():
        path = folder.path / name
        parts = [",".join((*columns, *attack_columns(folder.plans[0]))) + "\n"]
        for plan in folder.plans:
            rows = folder.run(plan).table(name).partition("\n")[2]
            parts.append(_with_cells(rows, attack_columns(plan).values()))
        try:
            write_durably(path, "".join(parts).encode())
        except OSError as error:
            raise from_os_error(path, "writing the results of all runs", error) from error


def _with_cells(rows: str, cells: Collection[object]) -> str:
    if not cells:
        return rows
    text = io.StringIO()
    csv.writer(text, lineterminator="\n").writerows([*row, *cells] for row in csv.reader(io.StringIO(rows)))
    return text.getvalue()


def read_rounds(folder: ExperimentFolder) -> list[RoundResult]:
    """All rounds of all runs. A recipe's metrics are among the values as `STAGE/NAME`, means over honest clients.

    Raises:
        ExperimentError: a table is damaged.
    """
    results = []
    for run in map(folder.run, folder.plans):
        named = read_metrics(run)
        for result in read_run_table(run, "rounds.csv", _round_result):
            for stage, metrics in named.get(result.round, {}).items():
                result.values.update({f"{stage}/{name}": value for name, value in metrics.items()})
            results.append(result)
    return results


def read_metrics(run: RunFolder, client: int | None = None) -> dict[int, dict[str, Metrics]]:
    """A recipe's metrics by round and stage: one client's, or means over honest clients. Raises `ExperimentError`."""
    found: dict[tuple[int, str, str], list[float]] = defaultdict(list)

    def add(row: dict[str, str]) -> None:
        if int(row["client"]) == client or (client is None and row["hostile"] == "0"):
            found[int(row["round"]), row["stage"], row["metric"]].append(float(row["value"]))

    deque(read_run_table(run, "metrics.csv", add), maxlen=0)
    rounds: dict[int, dict[str, Metrics]] = {}
    for (number, stage, name), values in found.items():
        rounds.setdefault(number, {}).setdefault(stage, {})[name] = fmean(values)
    return rounds


def _round_result(row: dict[str, str]) -> RoundResult:
    values = {key: float(row[key]) if row[key] else None for key in (*METRICS, "loss")}
    values |= {key: float(row[key]) for key in ("bytes_up", "bytes_down", "training_seconds", "seconds")}
    return RoundResult(row["method"], float(row["alpha"]), int(row["seed"]), int(row["round"]), values)


def read_table(folder: ExperimentFolder, name: str, parse: Callable[[dict[str, str]], Parsed]) -> Iterator[Parsed]:
    """Rows of a table of all runs, one run after the other, of rounds that ended.

    Raises:
        ExperimentError: a table is damaged.
    """
    for plan in folder.plans:
        yield from read_run_table(folder.run(plan), name, parse)


def read_run_table(run: RunFolder, name: str, parse: Callable[[dict[str, str]], Parsed]) -> Iterator[Parsed]:
    """The rows of one run, as `read_table` gives those of all."""
    try:
        for row in csv.DictReader(run.table(name).splitlines()):
            yield parse(row)
    except (KeyError, TypeError, ValueError, csv.Error) as error:
        raise ExperimentError(f"{run.path / name} has a damaged row ({error}): {run.remedy}") from error


def spread(values: Sequence[float]) -> Spread:
    """Mean and standard deviation."""
    return Spread(fmean(values), stdev(values) if len(values) > 1 else None, len(values))


def last_rounds(results: Sequence[RoundResult], rounds: int) -> dict[tuple[str, float], dict[str, Spread]]:
    """The last round of finished runs, over seeds: by method and alpha, each metric that was measured."""
    found: dict[tuple[str, float], dict[str, list[float]]] = defaultdict(lambda: defaultdict(list))
    for result in results:
        if result.round == rounds:
            for name, value in result.values.items():
                if value is not None:
                    found[result.method, result.alpha][name].append(value)
    return {key: {name: spread(values) for name, values in metrics.items()} for key, metrics in found.items()}


def last_measures(folder: ExperimentFolder) -> dict[tuple[str, float], dict[str, Spread]]:
    """What was measured beside accuracy in the last round, over seeds: means over honest clients, as `last_rounds`.

    Raises:
        ExperimentError: a table is damaged.
    """
    found: dict[tuple[str, float], dict[str, dict[str, list[float]]]] = defaultdict(
        lambda: defaultdict(lambda: defaultdict(list))
    )

    def add(row: dict[str, str]) -> None:
        if int(row["round"]) == folder.experiment.rounds and row["hostile"] == "0":
            own = found[row["method"], float(row["alpha"])]
            for name in BESIDE_ACCURACY:
                if row[name]:
                    own[name][row["seed"]].append(float(row[name]))

    deque(read_table(folder, "measures.csv", add), maxlen=0)
    return {
        key: {name: spread([fmean(values) for values in by_seed.values()]) for name, by_seed in own.items()}
        for key, own in found.items()
    }


def row_start(plan: RunPlan, number: int) -> tuple[object, ...]:
    """The first four cells of a row in any table."""
    return plan.entry.title, f"{plan.alpha:g}", plan.seed, number


def _decimal(value: float | None) -> str | None:
    return None if value is None or isnan(value) else f"{value:.6f}"
