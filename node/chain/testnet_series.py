"""The tasks that continue a testnet's first task, whether the chain repeats it or the host publishes them."""

from bflnode.consensus.chain.genesis import Genesis
from bflnode.consensus.chain.task import Task


def series_name(first: str, number: int) -> str:
    """The name under which a testnet's host publishes a later task of its series, from 1."""
    return f"{first}-{number}"


def is_in_series(genesis: Genesis, task: Task) -> bool:
    """Whether a task repeats, or is a testnet's first task or one that its requester has published as a sequel."""
    if task.repeats:
        return True
    if "testnet" not in genesis.name.lower() or not genesis.tasks:
        return False
    first, name = genesis.tasks[0], task.specification.name
    number = name.rpartition("-")[2]
    is_sequel = number.isdecimal() and name == series_name(first.specification.name, int(number))
    is_alike = (task.requester, task.specification.architecture) == (first.requester, first.specification.architecture)
    return is_alike and (is_sequel or task.number == 0)
