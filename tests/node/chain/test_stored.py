import subprocess
import sys
from pathlib import Path

import plyvel
import pytest

from bflnode.consensus.state.tables import ACCOUNTS, Account
from bflnode.node.chain.stored import ReplayFaultError, open_store, replay, stopped
from bflnode.node.config.home import Home, HomeError
from bflnode.storage.blob_store import BlobStore
from bflnode.storage.chain_store import ChainStore
from bflnode.storage.errors import CorruptStore, StorageError
from bflnode.storage.home_lock import HomeLock
from bflnode.storage.snapshot_store import SnapshotStore
from tests.consensus.harness import Harness, learned
from tests.containers import in_container
from tests.node.stored_homes import home_of


@pytest.fixture
def harness() -> Harness:
    return learned(actors=4)


@pytest.fixture
def home(harness: Harness, tmp_path: Path) -> Home:
    return home_of(tmp_path / "home", harness)


def nothing(_height: int) -> None:
    pass


def test_executing_again_gives_the_state_of_every_height(harness: Harness, home: Home) -> None:
    heard: list[int] = []
    with open_store(home) as store:
        for block in harness.blocks:
            assert replay(store, block.height, nothing).root == block.header.state_root
        assert replay(store, 0, nothing).root == Harness(setup=harness.setup).tree.root
        replay(store, 3, heard.append)
    assert heard == [1, 2, 3]


def break_state(home: Home) -> None:
    """What a bug, or somebody who writes to the database, may leave: a state that isn't the chain's."""
    database = plyvel.DB(str(home.chain))
    key = next(key for key, _ in database.iterator(prefix=b"s" + ACCOUNTS.prefix))
    database.put(key, Account(123_456, 0).to_bytes())
    database.close()


def test_a_broken_state_is_computed_again_and_the_chain_goes_on(harness: Harness, home: Home) -> None:
    break_state(home)
    with pytest.raises(CorruptStore, match="the stored state has the root"):
        open_store(home)
    with open_store(home, is_state_checked=False) as store:
        store.rewind(len(harness.blocks), replay(store, len(harness.blocks), nothing))
    with open_store(home) as store:
        assert store.load_state().root == harness.tree.root


def test_a_block_that_does_not_give_its_own_state_is_named_with_the_way_back(harness: Harness, home: Home) -> None:
    first, second = harness.blocks[1], harness.blocks[2]
    database = plyvel.DB(str(home.chain))
    database.put(b"b" + first.height.to_bytes(8), second.encoded)
    database.close()
    with open_store(home) as store, pytest.raises(ReplayFaultError, match=r"block 3 is not valid .*--to 2"):
        replay(store, len(harness.blocks), nothing)


def test_a_chain_from_a_snapshot_cannot_be_executed_again(home: Home, tmp_path: Path) -> None:
    with open_store(home) as store, store.freeze() as frozen:
        entries = list(frozen.entries())
        later = ChainStore.create_from_snapshot(
            tmp_path / "later", store.genesis, frozen.header, frozen.commit, entries
        )
    with later, pytest.raises(StorageError, match=r"starts from a snapshot at height \d+: earlier blocks cannot"):
        replay(later, later.tip().height, nothing)


def test_a_home_in_use_is_not_changed(home: Home) -> None:
    with (
        HomeLock(home.root),
        pytest.raises(HomeError, match=r"in use by process \d+: .*`bflnode stop --home .*`"),
        stopped(home),
    ):
        pass
    with stopped(home), pytest.raises(HomeError), stopped(home):
        pass


def test_what_is_no_home_is_named(tmp_path: Path) -> None:
    with pytest.raises(HomeError, match="is not the home of a node"), stopped(Home(tmp_path)):
        pass


MOUNT_READ_ONLY = (
    'mount --bind "$1" "$1" && mount -o remount,bind,ro "$1" || exit 77; exec "$0" -P -m bflnode.node.cli "${@:2}"'
)
"""A shell's script that runs bflnode where a folder can only be read, as a backup that is mounted so."""


@pytest.mark.slow
def test_a_home_that_is_mounted_read_only_is_read_and_exported(home: Home, harness: Harness, tmp_path: Path) -> None:
    SnapshotStore(home.snapshots)  # a node that has run has both
    BlobStore(home.blobs)
    archive = tmp_path / "backup.chain"
    for arguments, answer in (
        (("status",), f"  {len(harness.blocks)} at "),
        (("chain", "verify"), "the chain is valid"),
        (("snapshot", "list"), "no snapshots"),
        (("chain", "export", str(archive)), f"exported blocks 1 to {len(harness.blocks)}"),
    ):
        command = in_container("bash", "-c", MOUNT_READ_ONLY, sys.executable, str(home.root), *arguments)
        done = subprocess.run([*command, "--home", str(home.root)], capture_output=True, text=True, check=False)
        if done.returncode == 77:
            pytest.skip(f"no mounts here: {done.stderr}")
        assert done.returncode == 0, done.stderr
        assert answer in done.stdout
    assert archive.stat().st_size > 0


def test_a_home_that_is_mounted_read_only_is_not_changed(home: Home) -> None:
    command = in_container("bash", "-c", MOUNT_READ_ONLY, sys.executable, str(home.root), "chain", "prune")
    done = subprocess.run([*command, "--home", str(home.root)], capture_output=True, text=True, check=False)
    if done.returncode == 77:
        pytest.skip(f"no mounts here: {done.stderr}")
    assert done.returncode == 1
    assert "mounted read-only" in done.stderr
