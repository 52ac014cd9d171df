"""The id of a repeating task's successor."""

from bflnode.consensus.codec.hashing import tagged_hash
from bflnode.consensus.codec.types import Hash


def successor_id(task: Hash) -> Hash:
    """The id of the task that follows this one, if it repeats."""
    return tagged_hash("repeated-task", task)
