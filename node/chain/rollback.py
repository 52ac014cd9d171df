"""The blocks that `chain rollback` removes. They stay in the home as archives, because no peer may have them."""

import re
import shlex
from pathlib import Path

from bflnode.node.config.home import Home
from bflnode.node.support.private_files import make_private_folder
from bflnode.storage.chain_export import ArchiveHead, ArchiveWriter, write_blocks
from bflnode.storage.chain_store import ChainStore
from bflnode.storage.durable import atomic_file, sync_folder
from bflnode.storage.errors import disk_errors

ROLLED_BACK = "chain.rolled-back"
"""The archives' folder, beside the chain and the signer WAL."""

_NAME = re.compile(r"(\d+)-(\d+)-[0-9a-f]+\.chain")
"""The first and last height, and the start of the last block's id: only equal blocks replace an archive."""


def save_blocks_above(home: Home, store: ChainStore, height: int) -> Path:
    """Write the blocks above a height, of which there is at least one, durably to an archive in the home.

    Raises:
        StorageError: the disk is full or at fault, or a block cannot be read.
    """
    tip = store.tip()
    head = ArchiveHead(store.genesis.chain_id, height + 1, tip.height)
    path = _folder(home) / f"{head.first}-{head.last}-{tip.block_id.hex()[:12]}.chain"
    with disk_errors(path, "saving the blocks before the rollback"):
        make_private_folder(path.parent)
        sync_folder(path.parent.parent)
        with atomic_file(path) as file:
            for _ in write_blocks(ArchiveWriter(file, path, head), store, head):
                pass
    return path


def import_commands(home: Home, height: int) -> str:
    """The commands, in order, that restore the saved blocks after a height; empty if there are none."""
    matches = ((_NAME.fullmatch(path.name), path) for path in _folder(home).glob("*.chain"))
    commands = []
    for first, last, path in sorted((int(match[1]), int(match[2]), path) for match, path in matches if match):
        if first <= height + 1 <= last:
            commands.append(f"`{shlex.join(['bflnode', 'chain', 'import', str(path), '--home', str(home.root)])}`")
            height = last
    return ", then ".join(commands)


def _folder(home: Home) -> Path:
    return home.chain.with_name(ROLLED_BACK)
