"""Estimates the disk space that a testnet's remaining rounds need, and refuses to start without it."""

import logging

from bflnode.consensus.chain.terms import selection_of
from bflnode.node.config.home import HomeError
from bflnode.node.runtime.health.findings import NEARLY_FULL_BYTES
from bflnode.node.support.formatting import size_text
from bflnode.node.task_profile import profile_of
from bflnode.node.tasks.sizing import footprint
from bflnode.node.testnets.folder import Testnet
from bflnode.storage.blob_links import can_link
from bflnode.storage.errors import UNLIMITED_BYTES, free_bytes

_log = logging.getLogger(__name__)

UNLINKED_ROUNDS = 2
"""Blobs are linked after each round, while the next one already runs."""

PRIVATE_MODELS = 4
"""Models in a home outside its blob store: the personalised one, the baseline, and a working copy of each."""

HELD_UPDATES = 2
"""During a round, a site has its update outside the blob store too: plain, and masked or compressed."""

RECORD_BYTES = 10_000
"""Blocks, journal and log of one node, per round and site."""

FOLDER_BYTES = 2 * 2**20
"""The directories of a home's blob store, and the fixed files of its database."""


def needed_bytes(testnet: Testnet, settled_rounds: int, *, is_linked: bool) -> int:
    """The folder's growth up to its peak, if all remaining rounds run once."""
    task, nodes = testnet.homes[0].load_genesis().tasks[0], len(testnet.nodes)
    specification = task.specification
    rounds = max(0, specification.rounds * testnet.options.tasks - settled_rounds)
    round_bytes = footprint(specification, task.terms, nodes, keep_rounds=0).disk_bytes // specification.rounds
    followers = nodes - testnet.options.validators  # each has only its own update and its base model
    copy_bytes = (testnet.options.validators - 1) * round_bytes + followers * round_bytes // nodes
    copy_bytes += followers * specification.model_bytes
    home_bytes = FOLDER_BYTES + PRIVATE_MODELS * specification.model_bytes + rounds * nodes * RECORD_BYTES
    unlinked = min(rounds, UNLINKED_ROUNDS) if is_linked else rounds
    return (rounds + HELD_UPDATES) * round_bytes + unlinked * copy_bytes + nodes * home_bytes


def require_space(testnet: Testnet, advice: str, settled_rounds: int = 0) -> str:
    """A line with the needed and the free space. A task that may end early only gets a warning about a shortage.

    Raises:
        HomeError: the disk would fill up; the message ends with `advice`.
    """
    is_linked, free = can_link(testnet.directory), free_bytes(testnet.directory)
    needed = needed_bytes(testnet, settled_rounds, is_linked=is_linked)
    cause = "" if is_linked else " (equal files cannot be hard-linked here)"
    room = "the disk reports no size limit" if free == UNLIMITED_BYTES else f"{size_text(free)} are free"
    text = f"the rounds need about {size_text(needed)} of disk space{cause}, and {room}"
    if (missing := needed + NEARLY_FULL_BYTES - free) > 0:
        shortage = (
            f"{text} in {testnet.directory.parent}, of which nodes need {size_text(NEARLY_FULL_BYTES)} in reserve: "
            f"free {size_text(missing)}, {advice}"
        )
        task = testnet.homes[0].load_genesis().tasks[0]
        selection = selection_of(task.terms)
        if profile_of(task).has_model and not (selection and selection.patience):
            raise HomeError(shortage)
        _log.warning("unless the task ends early, %s", shortage)
    return text
