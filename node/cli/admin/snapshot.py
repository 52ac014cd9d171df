"""The verbs about snapshots: states that this node keeps for nodes that join."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, Protocol

import click

from bflnode.node.cli.console.options import asking, examples, reading_options
from bflnode.node.cli.console.output import emit, facts, notify, size_text, table
from bflnode.node.support.formatting import moment
from bflnode.node.support.wait_notices import long_step

if TYPE_CHECKING:
    from bflnode.node.api import chain_types
    from bflnode.node.config.home import Home
    from bflnode.storage.chain_store import ChainStore
    from bflnode.storage.snapshot_store import SnapshotStore


class _Snapshots(Protocol):
    """The snapshots of a node that runs, or of a stopped one."""

    def snapshots(self) -> "list[chain_types.Snapshot]":
        """All of them, described."""

    def create_snapshot(self) -> "chain_types.Snapshot":
        """Make one of the state as it is now."""

    def delete_snapshot(self, height: int) -> dict[str, Any]:
        """Remove that of a height."""


@click.group(epilog=examples("bflnode snapshot list", "bflnode snapshot create", "bflnode snapshot delete 1200"))
def snapshot() -> None:
    """Manage the snapshots that other nodes use for state sync."""


@snapshot.command("list", epilog=examples("bflnode snapshot list", "bflnode snapshot list --json"))
@reading_options
def snapshot_list(home: "Home", as_json: bool) -> None:
    """List this node's snapshots.

    Each row has the HEIGHT:HASH for `bflnode start --state-sync`.
    """
    with _opened(home, to_read=True) as snapshots:
        answer = snapshots.snapshots()
    emit(answer, as_json, _render_list)


def _render_list(answer: "list[chain_types.Snapshot]") -> None:
    table(
        ["height", "time", "entries", "size", "HEIGHT:HASH"],
        [
            (
                entry["height"],
                moment(entry["time_ms"]),
                entry["entries"],
                size_text(entry["size_bytes"] or 0),
                f"{entry['height']}:{entry['block']}",
            )
            for entry in answer
        ],
        empty="no snapshots: create one with `bflnode snapshot create`, or set sync.snapshot_interval",
    )


@snapshot.command("create", epilog=examples("bflnode snapshot create", "bflnode snapshot create --json"))
@reading_options
def snapshot_create(home: "Home", as_json: bool) -> None:
    """Create a snapshot of the current state.

    A running node creates the snapshot without pausing. The setting sync.snapshots_kept limits how many recent
    snapshots are kept.
    """
    with _opened(home) as snapshots, long_step(notify, "writing the snapshot"):
        answer = snapshots.create_snapshot()
    emit(answer, as_json, _render_created)


def _render_created(answer: "chain_types.Snapshot") -> None:
    facts(
        [
            ("height", answer["height"]),
            ("time", moment(answer["time_ms"])),
            ("entries", answer["entries"]),
            ("size", size_text(answer["size_bytes"] or 0)),
            ("to start a node from it", f"bflnode start --state-sync {answer['height']}:{answer['block']}"),
        ]
    )


@snapshot.command("delete", epilog=examples("bflnode snapshot delete 1200"))
@click.argument("height", type=click.IntRange(1))
@reading_options
def snapshot_delete(height: int, home: "Home", as_json: bool) -> None:
    """Delete the snapshot at a height.

    Other nodes can then no longer start from that snapshot.
    """
    with _opened(home) as snapshots:
        answer = snapshots.delete_snapshot(height)
    emit(answer, as_json, lambda deleted: click.echo(f"deleted the snapshot at height {deleted['height']}"))


@contextmanager
def _opened(home: "Home", *, to_read: bool = False) -> Iterator[_Snapshots]:
    """The node at `--rpc`, else the one that runs on the home, else the home's files."""
    from bflnode.node.chain.stored import store_to_read
    from bflnode.storage.home_lock import HomeLock, lock_to_read
    from bflnode.storage.snapshot_store import SnapshotStore

    with asking(home) as client:
        if client is not None:
            yield client
            return
    with lock_to_read(home.root) if to_read else HomeLock(home.root), store_to_read(home) as chain:
        yield _OfHome(SnapshotStore(home.snapshots), chain, home)


class _OfHome:
    """Works on the files of a stopped home; the caller holds its lock."""

    def __init__(self, store: "SnapshotStore", chain: "ChainStore", home: "Home") -> None:
        self._store = store
        self._chain = chain
        self._home = home

    def snapshots(self) -> "list[chain_types.Snapshot]":
        from bflnode.node.sync.snapshots import describe

        return [describe(self._store, found) for found in self._store.list()]

    def create_snapshot(self) -> "chain_types.Snapshot":
        from bflnode.node.config.settings import load_configuration
        from bflnode.node.sync.snapshots import describe, freeze, prune

        settings, account = load_configuration(self._home), self._home.load_account()
        with freeze(self._chain) as frozen:
            made = self._store.create(frozen.header, frozen.commit, frozen.entries())
        prune(
            self._store,
            self._chain,
            settings.sync.snapshots_kept,
            keep_blocks=settings.storage.keep_blocks,
            account=account,
        )
        return describe(self._store, made)

    def delete_snapshot(self, height: int) -> dict[str, Any]:
        from bflnode.node.sync.snapshots import delete_snapshot

        delete_snapshot(self._store, self._chain, height)
        return {"height": height}
