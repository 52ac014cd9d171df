"""When a task has converged, so that further rounds would only repeat the last one.

Two rounds are required, because after one a client may still react to the base model that it receives again.
"""

from bflnode.consensus.chain.task import SettledRound, Task
from bflnode.consensus.codec.types import AccountId
from bflnode.consensus.state.tables import PARTICIPANTS, SETTLED, settled_key
from bflnode.consensus.state.tree import StateReader


def has_converged(reader: StateReader, task: Task) -> bool:
    """Whether the round that has just been archived, and the one before, changed nothing at any registered client."""
    registered = {entry.account for _, entry in PARTICIPANTS.scan(reader, task.id) if not entry.is_leaving}
    rounds = (SETTLED.get(reader, settled_key(task.id, task.round - ago)) for ago in (0, 1))
    return all(_changed_nothing(settled, registered) for settled in rounds)


def _changed_nothing(settled: SettledRound | None, registered: set[AccountId]) -> bool:
    if settled is None or settled.aggregation is None:
        return False
    included, outputs = [settled.clients[position] for position in settled.included], settled.aggregation.outputs
    is_fixed = all(client.is_unchanged and outputs[client.cluster] == client.base for client in included)
    return is_fixed and registered <= {client.account for client in included}
