"""A task's pooled metrics as JSON, and the choice of its best model or of a group's model."""

from collections.abc import Iterator, Mapping, Sequence
from typing import TYPE_CHECKING

from bflnode.consensus.chain.selection_terms import MILLIONTHS, PooledMetric
from bflnode.consensus.chain.task import LearningRound, SettledRound, Task, TaskStatus
from bflnode.consensus.chain.terms import (
    NO_BLOB,
    has_group_models,
    scores_initial_model,
    scores_received_models,
    selection_of,
)
from bflnode.consensus.codec.types import AccountId, BlobId
from bflnode.consensus.state.tables import METRICS, SETTLED, settled_key
from bflnode.consensus.state.tree import StateReader
from bflnode.node.api.errors import InspectionError
from bflnode.node.api.learning_types import Group
from bflnode.node.api.named_metrics import format_metric
from bflnode.node.api.selection_types import NO_REPORTS, PooledRound, Selection
from bflnode.node.chain.task_result import best_model, has_cluster_models, last_successful_round, received_model
from bflnode.node.models.result_groups import (
    cluster_round,
    clusters_text,
    group_cautions,
    kept_result_cautions,
    result_groups,
)

if TYPE_CHECKING:
    from bflnode.consensus.lightclient.proof_file import ProvenResult

MAX_ROUNDS = 1000
"""The latest rounds that an answer lists."""

COARSE_MILLIONTHS = 100
"""Below this value, the chain's resolution can hide an improvement of one percent."""

FIRST_REPORTING_ROUND = 2
"""Sites score a model during the round after the one that made it."""


def selection_json(state: StateReader, task: Task) -> Selection | None:
    """The model selection of a task; None if it has none."""
    if task.terms is None or (selection := task.terms.selection) is None:
        return None
    rounds = [pooled for _, pooled in METRICS.scan(state, task.id)]
    has_ended = task.status in (TaskStatus.DONE, TaskStatus.VALUING) and not task.is_cancelled
    is_open = task.status not in (TaskStatus.DONE, TaskStatus.VALUING, TaskStatus.CANCELLED)
    first_reporting_round = 1 if scores_initial_model(task.terms) else FIRST_REPORTING_ROUND
    return {
        "metric": selection.metric,
        "direction": "max" if selection.is_maximised else "min",
        "patience": selection.patience or None,
        "trains": selection.trains,
        "is_noisy": task.terms.epsilon_milli > 0,
        "is_evaluating": task.only_evaluates and task.status is TaskStatus.RUNNING,
        "is_pending": is_open and task.best is None and task.round <= first_reporting_round,
        "stopped_early": has_ended and task.round < task.specification.rounds,
        "best": None if task.best is None else pooled_json(task.best),
        "rounds": [pooled_json(pooled) for pooled in rounds[-MAX_ROUNDS:]],
        "not_compared": _not_compared(task, rounds[-MAX_ROUNDS:]),
        "cautions": list(_cautions(state, task, rounds[-MAX_ROUNDS:])),
    }


def _not_compared(task: Task, rounds: Sequence[PooledMetric]) -> list[int]:
    if (series := task.series) is None:
        return []
    return [one.round for one in rounds if one.round < series.first_round or one.reporters != series.best.reporters]


def _cautions(state: StateReader, task: Task, rounds: Sequence[PooledMetric]) -> Iterator[str]:
    selection, series = selection_of(task.terms), task.series
    if selection is None or task.best is None:
        return
    is_noisy = task.terms is not None and task.terms.epsilon_milli > 0
    if abs(task.best.value) < COARSE_MILLIONTHS and selection.metric != "accuracy" and not is_noisy:
        effect = "the best round and any early stop may be wrong" if selection.trains else "it is imprecise"
        yield (
            f"The pooled metric is near 0, and the chain rounds it down to millionths, so {effect}. Unless it is "
            "exactly 0, scale up the metric or the targets, and run the task again."
        )
    if not selection.trains:
        return
    if series is None:
        yield from _earlier_rule_cautions(state, task, rounds)
        return
    if rounds[0].round < series.first_round:
        yield f"The reporting sites changed, so selection and patience restarted at round {series.first_round}."
    if skipped := [number for number in _not_compared(task, rounds) if number > series.first_round]:
        yield f"Other sites scored {len(skipped)} of the rounds, last round {skipped[-1]}: these were not compared."
    if task.best.round == 0 and series.since_best:
        yield "No round has improved on the initial model."
    if not scores_initial_model(task.terms):
        yield "With differential privacy the initial model is not scored."


def _earlier_rule_cautions(state: StateReader, task: Task, rounds: Sequence[PooledMetric]) -> Iterator[str]:
    """The known faults of edition 5 that affect a task."""
    remedy = "Its best round and any early stop are unreliable: run the task again."
    reporters = {_reporters(state, task, one.round + 1) for one in rounds} - {frozenset()}
    if len(reporters) > 1 or len({one.sites for one in rounds}) > 1:
        yield f"This task compared the metrics of different sites. {remedy}"
    if any(has_cluster_models(SETTLED.get(state, settled_key(task.id, one.round))) for one in rounds):
        yield f"This task scored the global model, although its sites use cluster models. {remedy}"
    if task.best is not None and task.best.round == 1 and len(rounds) > 1:
        yield "No round improved on the first, and the initial model was not scored: it may be better still."


def _reporters(state: StateReader, task: Task, number: int) -> frozenset[AccountId]:
    """Empty for the evaluation round, which leaves no record."""
    settled = SETTLED.get(state, settled_key(task.id, number))
    clients = () if settled is None else settled.clients
    return frozenset(one.account for one in clients if one.revealed and one.revealed.report)


def best_result(state: StateReader, task: Task, account: AccountId) -> "ProvenResult":
    """The best round's model for an account: the one that it scored, or else the global one.

    Raises:
        InspectionError: the task has no best model.
    """
    from bflnode.consensus.lightclient.proof_file import describe_result

    found, scored = best_global_result(state, task), best_model(state, task, account)
    if found.is_initial or scored == found.output:
        return found
    settled: SettledRound | None = found.settled
    if found.settled.aggregation is not None and scored not in found.settled.aggregation.outputs:
        # The site's whole group missed that round, and kept an earlier model.
        settled = SETTLED.get(state, settled_key(task.id, cluster_round(state, found.settled, scored)))
    return found if settled is None else describe_result(task, settled, scored)


def best_global_result(state: StateReader, task: Task) -> "ProvenResult":
    """The best round's global model; raises `InspectionError` if the task has none."""
    from bflnode.consensus.lightclient.proof_file import describe_result

    if task.best is None:
        raise InspectionError(f"task {task.specification.name} has {NO_REPORTS}")
    settled = SETTLED.get(state, settled_key(task.id, task.best.round or last_successful_round(state, task)))
    assert settled is not None, "metrics are recorded for settled rounds"
    return describe_result(task, settled, task.best.model if task.best.round == 0 else NO_BLOB)


def best_cautions(state: StateReader, found: "ProvenResult", account: AccountId) -> list[str]:
    """The selection's cautions, and another if `best_result` is not one of the models that were scored."""
    task, selection = found.task, selection_json(state, found.task)
    cautions = [] if selection is None else selection["cautions"]
    is_of_clusters = scores_received_models(task.terms) and not found.is_initial and has_cluster_models(found.settled)
    if (
        is_of_clusters
        and not has_group_models(task.terms)
        and found.cluster is None
        and received_model(state, found.settled, account) == NO_BLOB
    ):
        cautions.append(
            "The sites scored their cluster models, and this global model may be much worse: write those with "
            f"`bflnode model get --task {task.number} --round {found.round} --cluster N -o FILE`."
        )
    return cautions


def group_result(state: StateReader, found: "ProvenResult", groups: Sequence[Group], cluster: int) -> "ProvenResult":
    """The model of one of a result's groups, in the round that made it. The next number selects the result itself.

    Raises:
        InspectionError: there is no such group.
    """
    from bflnode.consensus.lightclient.proof_file import describe_result

    group = next((one for one in groups if one["cluster"] == cluster), None)
    if group is None:
        whole = len(found.settled.aggregation.centroids) if found.settled.aggregation else 0
        if groups and cluster == whole:
            return found
        there = "all sites share one model, so leave out the cluster"
        if groups:
            there = f"it has {clusters_text(groups)}, and {whole} selects the result for all sites"
        name = found.task.specification.name
        raise InspectionError(f"learning round {found.round} of task {name} has no cluster {cluster}: {there}")
    settled = SETTLED.get(state, settled_key(found.task.id, group["round"]))
    assert settled is not None, "groups come from settled rounds"
    return describe_result(found.task, settled, BlobId(bytes.fromhex(group["model"])))


def find_group(
    state: StateReader, task: Task, record: LearningRound | SettledRound, cluster: int | None, names: Mapping[str, str]
) -> "ProvenResult | None":
    """`group_result` for any round; None unless it has groups with models of their own members only."""
    from bflnode.consensus.lightclient.proof_file import describe_result

    if cluster is None or isinstance(record, LearningRound) or task.terms is None or not task.keeps_bases:
        return None
    groups = result_groups(state, task, record, names)
    return group_result(state, describe_result(task, record), groups, cluster) if groups else None


def round_group_cautions(state: StateReader, found: "ProvenResult", groups: Sequence[Group]) -> list[str]:
    """`group_cautions` for a result of any round."""
    kept = [] if found.is_initial else kept_result_cautions(state, found.settled)
    is_last = found.round == last_successful_round(state, found.task)
    return group_cautions(found.task, found.round, groups, is_last=is_last) + kept


def single_update_cautions(found: "ProvenResult") -> list[str]:
    """A sentence if a cluster's model was made from one update."""
    if found.cluster is None or found.members != 1:
        return []
    return [f"The model of cluster {found.cluster} is a single site's update: do not share it."]


def result_origin(found: "ProvenResult") -> str:
    """A result's model in words."""
    name = found.task.specification.name
    if found.is_initial:
        return f"initial model of task {name}"
    model = "global model" if found.cluster is None else f"model of cluster {found.cluster}"
    return f"{model} of learning round {found.round} of task {name}"


def best_text(task: Task) -> str:
    """A task's best pooled metric in a few words; empty if it has none."""
    if task.best is None or (selection := selection_of(task.terms)) is None:
        return ""
    value = f"{selection.metric} {format_metric(selection.metric, task.best.value / MILLIONTHS)}"
    return f"{value} in round {task.best.round}" if selection.trains else value


def pooled_json(pooled: PooledMetric) -> PooledRound:
    """One round's pooled metric."""
    return {
        "round": pooled.round,
        "model": pooled.model.hex(),
        "value": pooled.value / MILLIONTHS,
        "samples": pooled.samples,
        "sites": pooled.sites,
    }
