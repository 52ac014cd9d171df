"""Finds the tasks whose files would have to cross a relay that may not have them, for `health`."""

from collections.abc import Iterator

from bflnode.consensus.chain.task import Task
from bflnode.consensus.codec.types import AccountId
from bflnode.consensus.economy.scheduling import open_tasks
from bflnode.consensus.state.tables import current_validators
from bflnode.consensus.state.tree import StateReader
from bflnode.node.chain.file_access import task_parties
from bflnode.node.chain.participation import task_label

from .connectivity import Topology, reachable
from .findings import OWN_ADDRESSES, Cause, Finding


def blocked_routes(state: StateReader, topology: Topology, own: AccountId) -> Iterator[Finding]:
    """A warning for each open task in which this node needs a party that it reaches only through other members."""
    reached = reachable(topology, own, set(topology.links))
    if reached <= {own, *topology.links.get(own, ())}:
        return
    validators = set(current_validators(state).accounts)
    for task in open_tasks(state):
        if own in (parties := task_parties(state, task)):
            needed = parties if own in validators else validators
            connected = reachable(topology, own, parties)
            if connected & topology.unreported:  # two members without a report may have a connection
                connected |= topology.unreported
            if cut_off := (needed & reached) - connected:
                yield _finding(task, min(cut_off), len(cut_off) - 1)


def _finding(task: Task, account: AccountId, others: int) -> Finding:
    members = account.hex()[:12] + f" and {others} more" * bool(others)
    text = (
        f"{task_label(task)}: updates cannot pass between this node and {members}, because their relay neither "
        "validates nor takes part"
    )
    remedy = f"{OWN_ADDRESSES}, or make the relay a validator"
    return Finding(Cause.RELAY_EXCLUDED, "the operators of the validators", text, remedy)
