"""Access control for a task's files: all members get its public files and results, and only its parties the rest.

The *parties* of a task are the validators, its requester, its participants and its computing centres. The other files
are updates, sums, probe and validation sets, and the models and solver states of earlier rounds.
"""

from collections import Counter
from contextlib import suppress

from bflnode.consensus.chain.specification import AggregationFunctionId
from bflnode.consensus.chain.task import Aggregation, Task, TaskStatus
from bflnode.consensus.chain.terms import NO_BLOB, has_group_models, optimiser_of
from bflnode.consensus.codec.types import AccountId, BlobId
from bflnode.consensus.rounds.clustering.base_models import majority_cluster
from bflnode.consensus.rounds.duties import last_settled
from bflnode.consensus.rounds.sums import state_among
from bflnode.consensus.state.archive import registrations
from bflnode.consensus.state.membership import current_key, is_removed
from bflnode.consensus.state.tables import SETTLED, current_validators, round_of, settled_key
from bflnode.consensus.state.task_tables import VALUATIONS
from bflnode.consensus.state.tree import StateReader
from bflnode.node.task_profile import profile_of
from bflnode.storage.task_archives import MissingArchiveError

from .task_result import (
    KeptResult,
    description_files,
    has_stopped_training,
    last_successful_round,
    other_clusters_models,
    result_models,
)

PARTIES = "the validators and the task's requester, participants and computing centres"


def task_parties(state: StateReader, task: Task) -> frozenset[AccountId]:
    """The present keys of a task's parties. A former validator stays one while it is in a committee of the task."""
    keys = {task.requester, *(site.account for site in registrations(state, task.id))}
    keys.update(() if task.terms is None else task.terms.centres)
    if current := round_of(state, task.id):
        keys.update(member.account for member in current.committee)
    if task.status is TaskStatus.VALUING and (valuation := VALUATIONS.get(state, task.id)):
        keys.update(valuation.centres, (member.account for member in valuation.committee))
    present = (current_key(state, key) for key in keys)
    return frozenset(key for key in present if not is_removed(state, key)).union(current_validators(state).accounts)


def is_public_file(history: StateReader, task: Task, blob: BlobId) -> bool:
    """Whether a file is one of a task's public files or final results, which every member may have."""
    return was_accepted(history, task) and blob in public_files(history, task)


def withholding_reason(history: StateReader, task: Task, account: AccountId, blob: BlobId) -> str:
    """Why peers do not send an account a file of a task, and what to do; empty if they do."""
    if account in task_parties(history, task) or is_public_file(history, task, blob):
        return ""
    if not has_stopped_training(task):
        remedy = f"or wait for the result with `bflnode task result {task.number} --wait`"
        return f"until task {task.number} ends, only {PARTIES} get its models: use one of their nodes, {remedy}"
    return f"it could reveal a single site's update, so only {PARTIES} get it: use one of their nodes"


def required_files(
    history: StateReader, task: Task, result: KeptResult, account: AccountId, *, is_validator: bool
) -> frozenset[BlobId]:
    """The files of a result that a node fetches if it lacks them. Only a follower omits other clusters' models."""
    if is_validator:
        return result.shared
    if account not in task_parties(history, task):  # a founding task is every member's own
        return result.shared & public_files(history, task)
    return result.shared if result.is_own else result.shared - other_clusters_models(history, task, account)


def was_accepted(state: StateReader, task: Task) -> bool:
    """Whether the genesis or a validator vouches for a task's files. A requester alone can name any hash."""
    if task.terms is None or task.status not in (TaskStatus.PROPOSED, TaskStatus.CANCELLED):
        return True
    validators, centres = current_validators(state), task.terms.centres
    return any(one in validators or one not in centres for one in task.accepted) or last_settled(state, task) > 0


def public_files(history: StateReader, task: Task) -> frozenset[BlobId]:
    """A task's initial model, schema, manifest and plan, and after its training its last and best results.

    `history` is the state with its archives. While the task's archive is missing, no result is known.
    """
    files = {task.specification.initial_model, *description_files(task)}
    if has_stopped_training(task):
        with suppress(MissingArchiveError):
            files |= _public_results(history, task)
    return frozenset(files - {NO_BLOB})


def _public_results(history: StateReader, task: Task) -> set[BlobId]:
    profile, last = profile_of(task), last_successful_round(history, task)
    numbers = {last, task.best.round} if profile.has_model and task.best is not None else {last}
    rounds = (SETTLED.get(history, settled_key(task.id, number)) for number in numbers)
    aggregations = [one.aggregation for one in rounds if one is not None and one.aggregation is not None]
    if not profile.has_clusters:
        pooled = (one.outputs for one in aggregations if len(one.labels) > 1)
        return {outputs[-1] if profile.has_model else state_among(outputs) for outputs in pooled}
    return {model for one in aggregations for model in pooled_models(task, one)} & set(result_models(history, task))


def pooled_models(task: Task, aggregation: Aggregation) -> list[BlobId]:
    """The outputs of a round that do not give away a single site's update.

    A cluster of one site has that site's update as its model, and Krum selects one update. If the global model contains
    a cluster of one, subtracting the other clusters' models from it would leave that update too.
    """
    if task.specification.combination is AggregationFunctionId.KRUM:
        return []
    sizes, outputs = Counter(aggregation.labels), aggregation.outputs
    clusters = [] if optimiser_of(task.terms) else [outputs[label] for label, size in sizes.items() if size > 1]
    if task.terms is None:  # such a task has no global model
        return clusters
    if aggregation.keeps_result:
        return [*clusters, outputs[-1]]
    majority = majority_cluster(aggregation.labels) if has_group_models(task.terms) else None
    averaged = [sizes[label] for label in aggregation.result_clusters or (sizes if majority is None else [majority])]
    if averaged == [1]:
        return clusters
    return [outputs[-1]] if 1 in averaged else [*clusters, outputs[-1]]
