"""Opens, locks and replays a home's chain store, for a running node and for commands on a stopped home.

It is separate from `runtime.node`, so that reading a stopped home imports neither the network nor the workers.
"""

import shlex
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from bflnode.consensus.chain.block import Header
from bflnode.consensus.chain.genesis import Genesis
from bflnode.consensus.codec.rejection import Rejection
from bflnode.consensus.codec.types import AccountId
from bflnode.consensus.ledger import genesis_state, validate_block
from bflnode.consensus.state.tree import StateTree
from bflnode.node.config.home import Home, HomeError
from bflnode.storage.chain_store import ChainStore
from bflnode.storage.chain_view import open_view
from bflnode.storage.durable import is_present, is_regular_file
from bflnode.storage.errors import InUseError, MissingError, StorageError, disk_errors
from bflnode.storage.home_lock import HomeLock, is_read_only, lock_to_read

Progress = Callable[[int], None]
"""Called with each height that is done."""


class ReplayFaultError(Exception):
    """A stored block that this version doesn't execute to what its header says; the message names it."""


class LostChainError(StorageError):
    """A home that has had a chain store has none."""


def has_store(home: Home, *, may_refill: bool = False) -> bool:
    """Whether a home has a chain store; False for a new or restored home whose node has not run.

    Args:
        home: an initialised home.
        may_refill: whether the caller gets the blocks again. It may then replace a store that was moved away, which
            leaves no folder. An unmounted disk leaves an empty folder or a dangling link, and nothing is written there.

    Raises:
        LostChainError: the node has run, and its store is missing.
        StorageError: the disk is at fault.
    """
    with disk_errors(home.chain, "looking for the chain"):
        has_run = has_opened_wal(home)
        for path in (home.chain.parent, home.chain):
            if path.is_symlink() and not path.exists():
                raise _unmounted(path, f"this link leads to {path.readlink()}, which does not exist", "link")
            is_expected = has_run or path != home.chain  # even a new home has files in its data folder
            if is_expected and path.is_dir() and not any(path.iterdir()) and not path.resolve().is_mount():
                raise _unmounted(path, "this folder is empty", "link" if path.is_symlink() else "empty folder")
        if is_present(home.chain) and any(home.chain.iterdir()):
            return True
    if has_run and not may_refill:
        remedy = (
            "Put the folder back, or import an archive with `bflnode chain import`, or start the node, which fetches "
            "the chain from its peers"
        )
        raise LostChainError(home.chain, "the chain is missing, although this node has run", remedy)
    return False


def has_opened_wal(home: Home) -> bool:
    """Whether a node has run on a home. `init` with an old key creates an empty signer WAL, but not its lock."""
    wal = home.signer_wal
    return is_regular_file(wal) and (wal.stat().st_size > 0 or is_present(wal.with_name(f"{wal.name}.lock")))


def _unmounted(path: Path, cause: str, kind: str) -> LostChainError:
    remedy = (
        f"Mount its disk, or put its contents back. If they are lost, remove the {kind}, and then import an archive "
        "with `bflnode chain import`, or start the node, which fetches the chain from its peers"
    )
    return LostChainError(path, f"the chain is missing: {cause}", remedy)


def open_store(home: Home, *, is_state_checked: bool = True, may_refill: bool = False) -> ChainStore:
    """The block store of a home, made if it has none yet; it must be of the home's genesis. Not for queries.

    Args:
        home: whose store.
        is_state_checked: False only to repair a broken state.
        may_refill: as for `has_store`.

    Raises:
        HomeError: it is of another chain.
        StorageError: it is lost, or can't be read.
    """
    genesis = home.load_genesis()
    if not has_store(home, may_refill=may_refill):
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
    """The block store of a stopped home. A home that has none yet gets none: its genesis is read from a temporary one.

    Raises:
        HomeError, StorageError: as `open_store`.
    """
    with ExitStack() as stack:
        if not has_store(home):
            with disk_errors(home.chain, "making a temporary folder to read the genesis"):
                folder = stack.enter_context(TemporaryDirectory(prefix="bflnode-"))
            store = stack.enter_context(ChainStore.create(Path(folder), home.load_genesis()))
            store.path = home.chain  # for messages
        elif is_read_only(home.root):
            store = stack.enter_context(read_only_store(home))
        else:
            store = stack.enter_context(open_store(home, is_state_checked=is_state_checked))
        yield store


def require_blocks(store: ChainStore) -> None:
    """Raise `MissingError` for a chain without blocks, which would pass every check."""
    if store.tip().height == 0:
        remedy = (
            "Start the node and wait for its first blocks, or import an archive with `bflnode chain import`. If it "
            "had blocks, check --home, and that its disk is mounted"
        )
        raise MissingError(store.path, "this home has no blocks", remedy)


def is_only_validator(store: ChainStore, account: AccountId) -> bool:
    """Whether an account alone decides the next block, so that no other node needs to have the chain."""
    height = store.tip().height
    validators = store.validator_set(store.header(height).next_validators_hash) if height else None
    return validators is not None and validators.accounts == (account,)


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
