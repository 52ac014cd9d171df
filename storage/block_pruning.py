"""Deletes what a chain store holds of the blocks up to its base. The state and the archives of tasks are never touched.

The header and the commit of a block that changes the validators stay, so that a proof can still start from the genesis.
Each batch removes whole heights, lowest first, so the next pruning finishes one that was interrupted.
"""

from collections.abc import Callable
from itertools import groupby, islice, pairwise

import plyvel

from bflnode.consensus.chain.block import MAX_BLOCK_BYTES, Block, Header

from .scan import scan_prefix, scan_range

HEADER, BLOCK, COMMIT, BY_ID, BY_TRANSACTION, BALANCE = b"h", b"b", b"c", b"i", b"t", b"a"
"""The tables that grow with every block; `chain_store` describes them."""

HEIGHT_BYTES = 8

BLOCKS_PER_BATCH = 256
"""Blocks that are deleted at once: some milliseconds of work, after which a node that stops can end the pruning."""


def delete_blocks(database: "plyvel.DB", base: int, step: Callable[[], None]) -> int:
    """Delete the blocks up to `base`, their indexes and older balances; returns the number of blocks.

    Raises:
        Rejection: a stored block cannot be read.
    """
    end, deleted = (base + 1).to_bytes(HEIGHT_BYTES), 0
    blocks = scan_range(database, BLOCK, BLOCK + end, fill_cache=False)
    while True:
        step()
        before = deleted
        with database.write_batch(transaction=True) as batch:
            for key, value in islice(blocks, BLOCKS_PER_BATCH):
                _delete_block(database, batch, Block.from_bytes(value, max_bytes=MAX_BLOCK_BYTES))
                batch.delete(key)
                deleted += 1
        if deleted == before:
            break
    _delete_balances(database, base, step)
    for table in (BALANCE, BLOCK, COMMIT, HEADER, BY_ID, BY_TRANSACTION):  # LevelDB would free the space much later
        step()
        last = end if table in (BLOCK, COMMIT, HEADER) else b"\xff" * 64
        database.compact_range(start=table, stop=table + last)
    return deleted


def _delete_block(database: "plyvel.DB", batch: "plyvel.WriteBatch", block: Block) -> None:
    """Delete a block's transactions, and the header of its parent: the store keeps the header of its base."""
    for transaction in block.transactions:
        batch.delete(BY_TRANSACTION + transaction.id)
    parent = (block.height - 1).to_bytes(HEIGHT_BYTES)
    if (data := database.get(HEADER + parent, verify_checksums=True, fill_cache=False)) is not None:
        header = Header.from_bytes(data, max_bytes=MAX_BLOCK_BYTES)
        batch.delete(BY_ID + block.header.parent)
        if header.validators_hash == header.next_validators_hash:
            batch.delete(HEADER + parent)
            batch.delete(COMMIT + parent)


def _delete_balances(database: "plyvel.DB", base: int, step: Callable[[], None]) -> None:
    """Of each account's balances up to the base, keep the last one."""
    keys = (key for key, _ in scan_prefix(database, BALANCE, fill_cache=False))
    for _, changes in groupby(keys, key=lambda key: key[:-HEIGHT_BYTES]):
        step()
        with database.write_batch() as batch:
            for key, following in pairwise(changes):
                if int.from_bytes(following[-HEIGHT_BYTES:]) <= base:
                    batch.delete(key)


def stored_heights(database: "plyvel.DB", start: int, stop: int) -> list[int]:
    """The heights from `start` to before `stop` whose header is stored."""
    first, end = (HEADER + height.to_bytes(HEIGHT_BYTES) for height in (start, stop))
    return [int.from_bytes(key[len(HEADER) :]) for key, _ in scan_range(database, first, end)]
