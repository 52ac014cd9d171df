"""Drops the last write of a chain store if a power cut has left it ending in zeros, and no block can be lost.

A file system may record a file's new size before its content. LevelDB then finds a wrong checksum at the end of its
log. That alone does not tell an unfinished write from a committed block that was damaged later, but the signer WAL
does: it has each block that the key precommits, and the key signs for the next height only once that block is stored.
If the WAL ends with the precommit for the successor of the last intact block, dropping the write gives the files of a
crash just before it, and consensus decides the same block again. Any later block was finalised without this key, so
peers have it. The WAL is not changed, and still prevents double signing.
"""

import os
from pathlib import Path

from bflnode.consensus.chain.block import Header, Vote, VoteKind
from bflnode.consensus.tendermint.messages import ValidValue

from .chain_view import open_view
from .errors import CorruptStore, disk_errors
from .signer_wal import LogFault, read_log


def drop_unfinished_write(chain: Path, signer_wal: Path) -> int | None:
    """Cut the zeros off LevelDB's log, and return the height of the dropped block. The caller holds the home's lock.

    Nothing changes, and the result is None, unless the store is then intact and the signer WAL has the next block.

    Raises:
        StorageError: the disk is at fault.
    """
    with disk_errors(chain, "reading the chain store"):
        logs = [file for file in chain.glob("*.log") if file.stem.isdecimal()]
        if not logs or (header := _last_precommitted(signer_wal)) is None:
            return None
        log = max(logs, key=lambda file: int(file.stem))
        content = log.read_bytes()
    if not content.endswith(b"\0"):
        return None
    kept = content.rstrip(b"\0")  # LevelDB ignores a last record that is cut short
    try:
        with open_view(chain, replaced={log.name: kept}) as store:
            if store.tip().block_id != header.parent:
                return None
            store.check()
    except CorruptStore:
        return None
    with disk_errors(log, "dropping an unfinished write"):
        os.truncate(log, len(kept))
    return header.height


def _last_precommitted(signer_wal: Path) -> Header | None:
    """The header of a block in the WAL, if the WAL's last record is the precommit for that block."""
    try:
        records = [record for record, _ in read_log(signer_wal.read_bytes())]
    except FileNotFoundError, LogFault:
        return None
    last = records[-1] if records else None
    if not isinstance(last, Vote) or last.kind != VoteKind.PRECOMMIT:
        return None
    blocks = (record.block for record in records if isinstance(record, ValidValue))
    return next((block.header for block in blocks if block.id == last.block_id), None)
