"""Retries and fallback pay for a published task's attempt that fails after its models are revealed.

Revealed models could be copied, so clients do not commit again. A retry starts at AVAILABLE with the same models, a new
committee and new aggregators. If the last attempt fails, all clients whose models were available in any attempt are
paid equally. Otherwise a requester could get the models and a refund by colluding with a few validators that abstain.
"""

from bflnode.consensus.chain.task import Exclusion, LearningRound, Phase, Task
from bflnode.consensus.codec.frozen import replace
from bflnode.consensus.state.tables import current_validators
from bflnode.consensus.state.workspace import EventKind, Workspace

from .availability import available_models
from .election import with_election


def note_available(current: LearningRound) -> LearningRound:
    """Remember whose models this attempt found."""
    found = available_models(current) | frozenset(current.included)
    clients = (
        replace(client, was_available=client.was_available or position in found)
        for position, client in enumerate(current.clients)
    )
    return replace(current, clients=tuple(clients))


def aggregate_again(work: Workspace, current: LearningRound, task: Task) -> None:
    """Open the next attempt with the models that are known.

    Args:
        work: what the block is executed on.
        current: the attempt that failed.
        task: the contract, with the number of the next attempt.
    """
    work.drop_round(task.id)
    work.put_task(task)
    again = replace(
        with_election(work, current, task),
        slot=task.slot,
        phase=Phase.AVAILABLE,
        opened_ms=current.clock_ms,
        deadline_ms=current.clock_ms + task.specification.deadlines.available_ms,
        is_extended=False,
        is_in_grace=False,
        clients=tuple(
            replace(client, exclusion=Exclusion.NONE) if client.exclusion is Exclusion.UNAVAILABLE else client
            for client in current.clients
        ),
        committee=current_validators(work.view).validators,
        availability=(),
        included=(),
        aggregation=None,
        attestations=(),
    )
    work.put_round(again)
    work.note(EventKind.PHASE_CHANGED, again.slot, again.phase.name)


def paid_without_aggregation(current: LearningRound) -> tuple[int, ...]:
    """Positions of the clients that are paid alike: whose models were there once, else who revealed one of its own.

    A committee that finds none may have had no time: the requester chooses how long AVAILABLE takes, and could fetch
    the models afterwards. Who reveals a random id gets no more for it than for noise.
    """
    revealed = {Exclusion.NONE, Exclusion.UNAVAILABLE}
    own = [index for index, client in enumerate(current.clients) if client.revealed and client.exclusion in revealed]
    own = [index for index in own if not current.clients[index].is_unchanged]
    return tuple(index for index in own if current.clients[index].was_available) or tuple(own)
