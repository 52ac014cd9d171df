"""CACC's packing queue (BFLN, section 4.3): the validators that aggregate next, and the rules for joining and leaving.

A published task has its own queue, which only chooses aggregators. Otherwise a few validators could propose all blocks
by publishing a task for themselves. `validators.leaders` chooses block proposers from the queue of a genesis task.
"""

from collections import Counter
from collections.abc import Iterable

from bflnode.consensus.chain.quorum import ValidatorSet
from bflnode.consensus.chain.task import Aggregation, LearningRound, Task
from bflnode.consensus.codec.types import AccountId
from bflnode.consensus.state.tables import (
    QUEUE,
    Queue,
    current_queue,
    current_validators,
)
from bflnode.consensus.state.task_tables import TASK_QUEUES
from bflnode.consensus.state.tree import StateReader
from bflnode.consensus.state.workspace import Workspace

from .clustering.spectral import distances_to_means, matrix_from_triangle


def packing_queue(reader: StateReader, task: Task) -> tuple[AccountId, ...]:
    """The queue that a task's aggregators come from first."""
    if task.uses_chain_queue:
        return current_queue(reader)
    queue = TASK_QUEUES.get(reader, task.id)
    return () if queue is None else queue.accounts


def put_packing_queue(work: Workspace, task: Task, accounts: Iterable[AccountId]) -> None:
    """Record the queue that a task's aggregators come from first. `staking` keeps the common one to validators."""
    queue = tuple(dict.fromkeys(accounts))
    if task.uses_chain_queue:
        QUEUE.put(work.view, Queue(queue))
    else:
        validators = current_validators(work.view)
        TASK_QUEUES.put(work.view, task.id, Queue(tuple(account for account in queue if account in validators)))


def advance_queue(work: Workspace, current: LearningRound, aggregation: Aggregation, task: Task) -> None:
    """At SETTLE: the aggregator leaves the packing queue, and the round's entrants join its end, unless they wait."""
    waiting = [account for account in packing_queue(work.view, task) if account != aggregation.aggregator]
    clients = [current.clients[position].account for position in current.included]
    validators = current_validators(work.view)
    if task.rotates_queue:
        entrants = queue_entrants(task, aggregation, clients, validators)
    else:
        entrants = _entrants_before_rotation(task, aggregation, clients, validators, waiting)
    put_packing_queue(work, task, waiting + entrants)


def queue_entrants(
    task: Task, aggregation: Aggregation, clients: list[AccountId], validators: ValidatorSet
) -> list[AccountId]:
    """The included validators, by rank in their cluster, then larger cluster first, then by key; the aggregator last.

    A validator's rank is the number of more central validators in its cluster. BFLN (section 4.3) queues only
    centroids, so a stable cluster elects the same site in every round. PAA keeps that, as rank 0.
    """
    labels = aggregation.labels
    distances = (0,) * len(clients)  # a round on sums has no similarities
    if aggregation.triangle:
        distances = distances_to_means(matrix_from_triangle(aggregation.triangle, len(clients)), labels)
    candidates = [index for index, account in enumerate(clients) if account in validators]
    sizes, ranked = Counter(labels), []
    for index in candidates:
        account, label = clients[index], labels[index]
        rank = sum(labels[other] == label and distances[other] < distances[index] for other in candidates)
        if rank == 0 or task.queues_all_validators:
            ranked.append((account == aggregation.aggregator, rank, -sizes[label], account))
    return [account for *_, account in sorted(ranked)]


def _entrants_before_rotation(
    task: Task, aggregation: Aggregation, clients: list[AccountId], validators: ValidatorSet, waiting: list[AccountId]
) -> list[AccountId]:
    """Up to edition 7: the centroids that validate, larger cluster first, then by key.

    Where the data has chosen one cluster, the next validator after its centroid that is not queued joins too.
    """
    sizes = Counter(aggregation.labels)
    ranked = sorted((-sizes[label], clients[centroid]) for label, centroid in enumerate(aggregation.centroids))
    entrants = [account for _, account in ranked if account in validators]
    if len(sizes) == 1 and task.terms is not None and task.terms.adapts_clusters:
        start = aggregation.centroids[0]
        others = [account for account in clients[start:] + clients[:start] if account not in waiting + entrants]
        entrants += [account for account in others if account in validators][:1]
    return entrants


def miss_turn(work: Workspace, task: Task, accounts: Iterable[AccountId]) -> None:
    """Take aggregators that had their turn, and handed in nothing that counts, out of the packing queue."""
    queue, gone = packing_queue(work.view, task), set(accounts)
    if gone.intersection(queue):
        put_packing_queue(work, task, (account for account in queue if account not in gone))
