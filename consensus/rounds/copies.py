"""Which revealed models are copies.

Seen is a base or output model or another client's, of the last `copy_memory_rounds` learning rounds; a client's own
counts unless it is of a void attempt of the same round. So does what is remembered of another task, unless the client
trained it there itself from the same base: on few samples that gives the same bytes twice. Of equal models the one
committed first isn't a copy. That holds across concurrent tasks too: otherwise a quick task could repeat a revealed
model, and its author would be punished.

With `accepts_unchanged_models`, a client's own base model and a model that it revealed itself before are not copies but
*unchanged*: they are aggregated and earn nothing.

What a settled round makes forgotten is in `settlement`.
"""

from collections.abc import Callable
from functools import cache, partial
from typing import NamedTuple, TypeAlias

from bflnode.consensus.chain.task import Committed, LearningRound, Phase, RoundClient
from bflnode.consensus.chain.terms import sums_of
from bflnode.consensus.codec.frozen import replace
from bflnode.consensus.codec.types import AccountId, BlobId, Hash
from bflnode.consensus.economy.scheduling import task_index
from bflnode.consensus.state.tables import MODELS, SETTLED, SeenModel, all_tasks, model_key, settled_key
from bflnode.consensus.state.workspace import Workspace

_Trained: TypeAlias = frozenset[tuple[AccountId, BlobId, BlobId]]


class Repeats(NamedTuple):
    """The positions of the candidates whose revealed model is not new."""

    copies: frozenset[int] = frozenset()
    unchanged: frozenset[int] = frozenset()


def find_copies(work: Workspace, current: LearningRound) -> frozenset[int]:
    """Positions of the candidates whose revealed model is a copy."""
    return find_repeats(work, current).copies


def find_repeats(work: Workspace, current: LearningRound) -> Repeats:
    """The copies and the unchanged models. Vectors are neither: they may repeat, once a fit has converged."""
    if sums_of(work.task(current.slot.task).terms) is not None:
        return Repeats()
    copies, unchanged, found = set(), set(), set()
    others, trained = _other_tasks(work, current), cache(partial(_trained, work))
    candidates = [position for position, client in enumerate(current.clients) if client.is_candidate]
    revealed = [position for position in candidates if current.clients[position].revealed is not None]
    elsewhere = _revealed_elsewhere(work, current)
    for position in sorted(revealed, key=lambda index: _committed(current.clients[index]).order):
        client = _with_first_commit(work, current, current.clients[position])
        model = _model(client)
        if _is_seen(work, current, client):
            authors = {_author(work, current.slot.task, model)}
        else:
            authors = {_author(work, other, model) for other in others if _is_old(work, other, client, trained)}
            authors |= {other.account for other in elsewhere.get(model, ()) if _precedes(other, client)}
        if work.rules.accepts_unchanged_models and (model == client.base or authors == {client.account}):
            unchanged.add(position)
        elif authors or model in found:
            copies.add(position)
        else:
            found.add(model)
    return Repeats(frozenset(copies), frozenset(unchanged))


def remember_models(work: Workspace, current: LearningRound) -> frozenset[int]:
    """Remember what the candidates revealed, but copies; return the copies' positions."""
    return remember_revealed(work, current).copies


def remember_revealed(work: Workspace, current: LearningRound) -> Repeats:
    """Like `remember_models`, and also return the unchanged models."""
    if sums_of(work.task(current.slot.task).terms) is not None:
        return Repeats()
    repeats = find_repeats(work, current)
    for position, client in enumerate(current.clients):
        if client.is_candidate and client.revealed is not None and position not in repeats.copies:
            seen = SeenModel(client.account, current.slot.number, _committed(client).height)
            if position in repeats.unchanged:  # an owner would be paid for it after a void attempt
                seen = replace(seen, owner=None, author=None if _model(client) == client.base else client.account)
            remember_model(work, current.slot.task, client.revealed.model, seen)
    return repeats


def remember_model(work: Workspace, task: Hash, model: BlobId, seen: SeenModel) -> None:
    """Record the latest use of a model in a task, with the height of its first."""
    earlier = MODELS.get(work.view, model_key(task, model)) or seen
    if work.rules.accepts_unchanged_models and seen.owner is None:  # Krum's output is one of the clients' models
        seen = replace(seen, author=seen.author or earlier.owner or earlier.author)
    MODELS.put(work.view, model_key(task, model), replace(seen, height=min(seen.height, earlier.height)))


def ordering_height(work: Workspace) -> int:
    """The block height that orders COMMITs across tasks; 0 where one round runs at a time."""
    return work.context.height if work.rules.runs_concurrently else 0


def _with_first_commit(work: Workspace, current: LearningRound, client: RoundClient) -> RoundClient:
    """A client that repeats its model after a void attempt keeps the height of its first COMMIT."""
    seen = MODELS.get(work.view, model_key(current.slot.task, _model(client)))
    if seen is None or seen.owner != client.account:
        return client
    return replace(client, committed=replace(_committed(client), height=seen.height))


def _revealed_elsewhere(work: Workspace, current: LearningRound) -> dict[BlobId, list[RoundClient]]:
    """Models of other tasks that are public already, but are not remembered until their REVEAL ends."""
    found: dict[BlobId, list[RoundClient]] = {}
    for other in work.rounds:
        for client in other.clients if other.slot != current.slot and other.phase is Phase.REVEAL else ():
            if client.revealed is not None:
                found.setdefault(client.revealed.model, []).append(client)
    return found


def _precedes(first: RoundClient, second: RoundClient) -> bool:
    is_retrained = (first.account, first.base) == (second.account, second.base)
    return _committed(first).height < _committed(second).height and not is_retrained


def _other_tasks(work: Workspace, current: LearningRound) -> tuple[Hash, ...]:
    """The tasks whose models count as well. The last learning rounds of one that has ended stay remembered."""
    if not work.rules.remembers_models_of_all_tasks:
        return ()
    if work.rules.has_contracts:
        index = task_index(work.view)
        return tuple(task for task in (*index.open, *index.ended) if task != current.slot.task)
    return tuple(task.id for task in all_tasks(work.view) if task.id != current.slot.task)


def _author(work: Workspace, task: Hash, model: BlobId) -> AccountId | None:
    """The client that first revealed a model in a task; None for a model that only an aggregation has produced."""
    seen = MODELS.get(work.view, model_key(task, model))
    return None if seen is None else seen.owner or seen.author


def _is_seen(work: Workspace, current: LearningRound, client: RoundClient) -> bool:
    slot = current.slot
    seen = MODELS.get(work.view, model_key(slot.task, _model(client)))
    if seen is None or (seen.owner, seen.number) == (client.account, slot.number):
        return False
    return slot.number - seen.number <= work.genesis.parameters.copy_memory_rounds


def _is_old(work: Workspace, task: Hash, client: RoundClient, trained: Callable[[Hash, int], _Trained]) -> bool:
    """Whether another task remembers a client's model, and not because the client trained it there from the same base.

    A model that became a cluster's output is also a base of the round after.
    """
    seen = MODELS.get(work.view, model_key(task, _model(client)))
    if seen is None or seen.height > _committed(client).height:
        return False
    return all((client.account, client.base, _model(client)) not in trained(task, seen.number - ago) for ago in (0, 1))


def _trained(work: Workspace, task: Hash, number: int) -> _Trained:
    """Account, base and model of each client of a round. The record is large, so it is read once."""
    settled = SETTLED.get(work.view, settled_key(task, number))
    record = settled or work.round_of(task)
    clients = () if record is None else record.clients
    return frozenset((entry.account, entry.base, entry.revealed.model) for entry in clients if entry.revealed)


def _model(client: RoundClient) -> BlobId:
    assert client.revealed is not None, "only revealed models are compared"
    return client.revealed.model


def _committed(client: RoundClient) -> Committed:
    assert client.committed is not None, "a candidate has committed"
    return client.committed
