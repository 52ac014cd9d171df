"""A task's result: the model files that nodes fetch and keep regardless of age, and the cautions for their users."""

from collections import Counter
from collections.abc import Collection, Iterator
from dataclasses import dataclass

from bflnode.consensus.chain.genesis import Genesis
from bflnode.consensus.chain.task import SettledRound, Task, TaskStatus
from bflnode.consensus.chain.terms import (
    NO_BLOB,
    compresses,
    has_solver_state,
    manifest_id,
    optimiser_of,
    plan_id,
    scores_received_models,
    tree_version,
)
from bflnode.consensus.codec.types import AccountId, BlobId
from bflnode.consensus.economy.reputation import settled_rounds
from bflnode.consensus.rounds.duties import last_part
from bflnode.consensus.rounds.registration import largest_cluster
from bflnode.consensus.rounds.screening.verdicts import LEFT_OUT
from bflnode.consensus.rounds.sums import has_failed, state_among
from bflnode.consensus.state.archive import SUMMARIES
from bflnode.consensus.state.membership import current_key, lineage
from bflnode.consensus.state.tables import PARTICIPANTS, SETTLED, TASKS, participant_key, settled_key
from bflnode.consensus.state.tree import StateReader
from bflnode.node.task_profile import profile_of

FIRST_TREES = (
    "These boosted trees are of version 1. They can read an empty yes/no cell as yes, merge the small values of a "
    "column with a wide range, and take a missing number for a typical one. If your data has such values, run the task "
    "again."
)


@dataclass(frozen=True, slots=True)
class KeptResult:
    """The result of an ended task.

    Attributes:
        number: the task's number.
        name: the task's name, which another member may have chosen.
        is_own: whether this account published the task, or the genesis has it. Otherwise the node trained for it.
        files: final and best models, schema and manifest; not all of them need to be on this disk.
        shared: the `files` that make up the result for every member. A follower fetches those that it uses.
    """

    number: int
    name: str
    is_own: bool
    files: frozenset[BlobId]
    shared: frozenset[BlobId] = frozenset()


def final_outputs(reader: StateReader, task: Task) -> tuple[BlobId, ...]:
    """The outputs of the last round with a result; the last one is the global model of a task with terms."""
    return _round_outputs(reader, task, last_successful_round(reader, task))


def best_outputs(reader: StateReader, task: Task) -> tuple[BlobId, ...]:
    """The models of the best round, and of the round that a change of sites may still make the best."""
    candidates = [] if task.best is None else [task.best]
    if task.rival_series is not None and not has_stopped_training(task):
        candidates.append(task.rival_series.best)
    models = [one.model for one in candidates]
    if scores_received_models(task.terms) and profile_of(task).has_clusters:
        models += [model for one in candidates for model in _round_outputs(reader, task, one.round)]
    return tuple(models)


def best_model(reader: StateReader, task: Task, account: AccountId) -> BlobId:
    """The best round's model for an account: the one that it scored, or else the global one; `NO_BLOB` if none."""
    if task.best is None:
        return NO_BLOB
    settled = SETTLED.get(reader, settled_key(task.id, task.best.round))
    scored = received_model(reader, settled, account) if settled and scores_received_models(task.terms) else NO_BLOB
    return task.best.model if scored == NO_BLOB else scored


def received_model(state: StateReader, settled: SettledRound, account: AccountId) -> BlobId:
    """The model that a round gave an account; `NO_BLOB` if it is no site of the task."""
    keys, aggregation = lineage(state, account), settled.aggregation
    is_site = any(PARTICIPANTS.get(state, participant_key(settled.slot.task, key)) for key in keys)
    if aggregation is None or not is_site:
        return NO_BLOB
    task = TASKS.get(state, settled.slot.task)
    if task is not None and task.keeps_bases:
        return _group_model(state, task, settled, keys)
    if any(one.account in keys and one.exclusion in LEFT_OUT for one in settled.clients):
        return aggregation.outputs[-1]
    members = zip(settled.included, aggregation.labels, strict=True)
    own = (label for position, label in members if settled.clients[position].account in keys)
    return aggregation.outputs[next(own, largest_cluster(aggregation.labels))]


def _group_model(state: StateReader, task: Task, settled: SettledRound, keys: Collection[AccountId]) -> BlobId:
    """The site's cluster model, or else the model from which it continued: see `clustering.base_models.regrouped`."""
    assert settled.aggregation is not None, "the round has outputs"
    outputs = settled.aggregation.outputs
    own = next((one for one in settled.clients if one.account in keys and one.cluster >= 0), None)
    if own is not None:
        return outputs[own.cluster]
    bases: list[BlobId]
    if (following := SETTLED.get(state, settled_key(task.id, settled.slot.number + 1))) is not None:
        bases = [one.base for one in following.clients if one.account in keys]
    else:
        bases = [one.base for key in keys if (one := PARTICIPANTS.get(state, participant_key(task.id, key)))]
    return bases[0] if bases else outputs[largest_cluster(settled.aggregation.labels)]


def result_models(reader: StateReader, task: Task) -> tuple[BlobId, ...]:
    """The models of a task's last and best rounds so far, without any solver state."""
    if not profile_of(task).has_model:
        return ()
    outputs = final_outputs(reader, task)
    last = outputs[-1:] if has_solver_state(task.terms) else outputs
    return tuple(dict.fromkeys((*last, *best_outputs(reader, task), *_held_models(reader, task))))


def _held_models(reader: StateReader, task: Task) -> list[BlobId]:
    """With `Task.keeps_bases`, those of all contributors: a cluster that missed the last round has an earlier one."""
    sites = PARTICIPANTS.scan(reader, task.id) if task.keeps_bases else ()
    return [site.base for _, site in sites if site.included]


def other_clusters_models(reader: StateReader, task: Task, account: AccountId) -> frozenset[BlobId]:
    """The `result_models` that are neither global nor a site's own."""
    used = set(final_outputs(reader, task)[-1:])
    used.update(blob for key in lineage(reader, account) for blob in _personal_models(reader, task, key))
    if task.best is not None:
        used |= {task.best.model, best_model(reader, task, account)}
    return frozenset(result_models(reader, task)) - used


def has_cluster_models(settled: SettledRound | None) -> bool:
    """Whether any client received another model from a round than its global model."""
    if settled is None or (aggregation := settled.aggregation) is None:
        return False
    return any(model != aggregation.outputs[-1] for model in aggregation.outputs[: len(aggregation.centroids)])


def result_cautions(task: Task) -> list[str]:
    """Sentences for everybody who uses a model of the task."""
    faults = [FIRST_TREES] if tree_version(task.terms) == 1 else []
    if not was_cancelled(task):
        return faults
    where = f"round {task.round} of {task.specification.rounds}"
    return [f"Task {task.number} was cancelled in {where}, so its result is unfinished.", *faults]


def attendance_cautions(reader: StateReader, task: Task) -> list[str]:
    """A sentence if sites joined late, missed rounds or left, so that the result reflects their data less."""
    rounds, included = last_successful_round(reader, task), Counter[AccountId]()
    for _, participant in PARTICIPANTS.scan(reader, task.id):
        included[current_key(reader, participant.account)] += participant.included
    if not (partial := sum(count < rounds for count in included.values())):
        return []
    sites = f"{partial} of {len(included)} sites"
    return [f"{sites} did not contribute to every round: see `bflnode task show {task.number}`."]


def _round_outputs(reader: StateReader, task: Task, number: int) -> tuple[BlobId, ...]:
    settled = SETTLED.get(reader, settled_key(task.id, number))
    if settled is None or settled.aggregation is None:
        return ()
    outputs = settled.aggregation.outputs
    return outputs if optimiser_of(task.terms) is None else outputs[-1:]  # moments are no part of a result


def kept_result(genesis: Genesis, reader: StateReader, task: Task, keys: Collection[AccountId]) -> KeptResult | None:
    """The result of an ended task that an account published or trained for; `keys` are its present and earlier keys."""
    if not has_stopped_training(task):
        return None
    is_own = task.requester in keys or task.number < len(genesis.tasks)
    personal = {blob for key in keys for blob in _personal_models(reader, task, key)}
    if not (is_own or personal) or not (outputs := final_outputs(reader, task)):
        return None
    files = frozenset({*outputs, *best_outputs(reader, task), *_held_models(reader, task), *description_files(task)})
    content = result_models(reader, task) if profile_of(task).has_model else (state_among(outputs),)
    shared = description_files(task).union(content)
    return KeptResult(task.number, task.specification.name, is_own, (files | personal) - {NO_BLOB}, shared - {NO_BLOB})


def description_files(task: Task) -> frozenset[BlobId]:
    """A task's schema, manifest and analysis plan, without which its result cannot be read."""
    schema = NO_BLOB if task.terms is None else task.terms.schema
    return frozenset({schema, manifest_id(task.terms), plan_id(task.terms)} - {NO_BLOB})


def _personal_models(reader: StateReader, task: Task, account: AccountId) -> Iterator[BlobId]:
    """A client's final model, and its own last update, which prediction blends in. A compressed one needs its base."""
    participant = PARTICIPANTS.get(reader, participant_key(task.id, account))
    if participant is None:
        return
    yield participant.base
    last = last_part(reader, task, account)
    if last is not None and last.revealed is not None:
        yield last.revealed.model
        if compresses(task.terms):
            yield last.base


def has_stopped_training(task: Task) -> bool:
    """Whether a task's models are final. Contribution evaluation may still follow."""
    return task.status in (TaskStatus.VALUING, TaskStatus.DONE, TaskStatus.CANCELLED)


def was_cancelled(task: Task) -> bool:
    """Whether a task has stopped without finishing."""
    return task.status is TaskStatus.CANCELLED or (task.is_cancelled and has_stopped_training(task))


def last_successful_round(state: StateReader, task: Task) -> int:
    """The number of the last learning round that has a result; 0 if none has."""
    if (summary := SUMMARIES.get(state, task.id)) is not None:
        return summary.last_result
    number = settled_rounds(state, task)
    while number and has_failed(SETTLED.get(state, settled_key(task.id, number))):
        number -= 1
    return number
