"""The chain store of a home: opened for a running node, and for the command line while none runs; its repair.

Apart from `node`, so that reading a stopped home loads neither the network nor the trainer.
"""

import shlex
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager

from bflnode.consensus.chain.block import Header
from bflnode.consensus.chain.genesis import Genesis
from bflnode.consensus.codec.rejection import Rejection
from bflnode.consensus.ledger import genesis_state, validate_block
from bflnode.consensus.store.tree import StateTree
from bflnode.node.config.home import Home, HomeError
from bflnode.storage.chain_store import ChainStore
from bflnode.storage.chain_view import open_view
from bflnode.storage.errors import InUseError, StorageError
from bflnode.storage.home_lock import HomeLock, is_read_only, lock_to_read

Progress = Callable[[int], None]
"""Called with each height that is done."""


class ReplayFaultError(Exception):
    """A stored block that this version doesn't execute to what its header says; the message names it."""


def open_store(home: Home, *, is_state_checked: bool = True) -> ChainStore:
    """The block store of a home, made when there is none; it must be of the home's genesis.

    Args:
        home: whose store.
        is_state_checked: False only to repair a broken state.

    Raises:
        HomeError: it is of another chain.
        StorageError: it can't be read.
    """
    genesis = home.load_genesis()
    if not home.chain.exists() or not any(home.chain.iterdir()):
        return ChainStore.create(home.chain, genesis)
    store = ChainStore.open(home.chain, is_state_checked=is_state_checked)
    try:
        _require_chain(home, store, genesis)
    except HomeError:
        store.close()
        raise
    return store


def _require_chain(home: Home, store: ChainStore, genesis: Genesis) -> None:
    if store.genesis.chain_id != genesis.chain_id:
        raise HomeError(
            f"{home.genesis_file} belongs to chain {genesis.chain_id.hex()[:16]}, but {home.chain} holds "
            f"{store.genesis.chain_id.hex()[:16]}: restore the right genesis, or use a new --home"
        )


@contextmanager
def read_only_store(home: Home) -> Iterator[ChainStore]:
    """The block store of a stopped home, without writing to the home's disk.

    Raises:
        HomeError: it is of another chain.
        StorageError: there is none, or it can't be read.
    """
    with open_view(home.chain) as store:
        _require_chain(home, store, home.load_genesis())
        yield store


@contextmanager
def store_to_read(home: Home, *, is_state_checked: bool = True) -> Iterator[ChainStore]:
    """The block store of a stopped home as `open_store` opens it, or where it is mounted read-only, without writing."""
    reading = read_only_store(home) if is_read_only(home.root) else open_store(home, is_state_checked=is_state_checked)
    with reading as store:
        yield store


@contextmanager
def stopped(home: Home, *, to_read: bool = False) -> Iterator[None]:
    """Keep a home from being started for as long as a command changes it, or only reads it.

    Raises:
        HomeError: not an initialised home, or its node runs.
        StorageError: the disk is at fault.
    """
    home.require()
    with ExitStack() as stack:
        try:
            stack.enter_context(lock_to_read(home.root) if to_read else HomeLock(home.root))
        except InUseError as error:
            raise HomeError(
                f"{error.cause}: this needs a stopped node, stop it with "
                f"`bflnode stop --home {shlex.quote(str(home.root))}`"
            ) from error
        yield


def replay(store: ChainStore, height: int, progress: Progress) -> StateTree:
    """The state after a height, by executing all blocks up to there again.

    Raises:
        ReplayFaultError: a block breaks a rule, or its execution doesn't give the state root that it says.
        StorageError: the chain starts from a snapshot, or can't be read.
    """
    if store.base > 0:
        cause = f"this chain starts from a snapshot at height {store.base}: earlier blocks cannot be re-executed"
        remedy = (
            "Move this folder aside and start the node: it fetches the chain again. If no peer has the early blocks, "
            "add --state-sync"
        )
        raise StorageError(store.path, cause, remedy)
    tree = genesis_state(store.genesis)
    parent: Header | None = None
    for block in store.blocks(1, height + 1):
        try:
            execution = validate_block(store.genesis, tree, parent, block)
        except Rejection as rejection:
            raise ReplayFaultError(
                f"block {block.height} is not valid for this version of bflnode: {rejection}. Go back below it with "
                f"--to {block.height - 1}, or run the version that made it"
            ) from rejection
        tree.apply(execution.changes)
        parent = block.header
        progress(block.height)
    return tree
