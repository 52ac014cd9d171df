"""A node finds the damaged and missing files of its results, repairs them, and reports those that it cannot."""

import os
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio

from bflnode.node.diagnosis.doctor import inspect_node
from bflnode.node.diagnosis.stored_copies import stored_copy_checks
from bflnode.node.models.kept_files import KeptFile, KeptFiles
from bflnode.node.runtime import scrubbing
from bflnode.node.runtime.health.findings import Cause
from bflnode.node.runtime.scrubbing import Scrubber
from bflnode.storage.blob_store import BlobStore
from bflnode.storage.durable import write_durably
from tests.node.command_line import complaint, run
from tests.node.nodes import running, small_network, until_scored
from tests.waiting import DEADLINE_S

MIB = 2**20


def flip(path: Path) -> None:
    """As bit rot does, without a change of size or time."""
    with path.open("r+b", buffering=0) as file:
        status = os.fstat(file.fileno())
        os.pwrite(file.fileno(), bytes([file.read(1)[0] ^ 1]), 0)
        os.utime(file.fileno(), ns=(status.st_atime_ns, status.st_mtime_ns))


DAMAGES = {
    "flipped": flip,
    "truncated": lambda path: os.truncate(path, path.stat().st_size // 2),
    "emptied": lambda path: os.truncate(path, 0),
    "deleted": Path.unlink,
}


class Store:
    """A scrubber of some files, and what it has asked the fetcher for."""

    def __init__(self, root: Path, count: int, *, is_required: bool = True) -> None:
        self.blobs, self.lost = BlobStore(root), {}
        self.ids = [self.blobs.put(bytes([number]) * MIB, is_durable=False) for number in range(count)]
        self.paths = [self.blobs.path(blob) for blob in self.ids]
        self.files = [KeptFile(blob, "the result of task 1", is_required) for blob in self.ids]
        fetcher = SimpleNamespace(repair=lambda lost: setattr(self, "lost", lost), unavailable=frozenset())
        self.scrubber = Scrubber(SimpleNamespace(all=lambda _step: self.files), self.blobs, fetcher)


@pytest.mark.parametrize("damage", DAMAGES)
@pytest.mark.parametrize("is_required", [True, False])
async def test_damage_is_found_at_once_and_bit_rot_when_the_file_is_due(tmp_path, monkeypatch, damage, is_required):
    monkeypatch.setattr(scrubbing, "BYTES_PER_S", 2**40)
    store = Store(tmp_path, 2, is_required=is_required)
    await store.scrubber.scrub()
    DAMAGES[damage](store.paths[0])
    await store.scrubber.scrub()
    assert list(store.lost) == ([] if damage == "flipped" else store.ids[:1])
    monkeypatch.setattr(scrubbing, "REHASH_S", 0.0)
    await store.scrubber.scrub()
    assert list(store.lost) == store.ids[:1]


async def test_an_optional_file_that_the_node_never_had_is_not_fetched(tmp_path):
    store = Store(tmp_path, 1, is_required=False)
    store.paths[0].unlink()
    await store.scrubber.scrub()
    assert store.lost == {}


async def test_a_pass_reads_at_a_limited_rate_and_the_next_one_continues(tmp_path, monkeypatch):
    monkeypatch.setattr(scrubbing, "MAX_PASS_BYTES", 2 * MIB)
    monkeypatch.setattr(scrubbing, "BYTES_PER_S", 20 * MIB)
    store = Store(tmp_path, 3)
    flip(store.paths[2])
    started_s = trio.current_time()
    await store.scrubber.scrub()
    assert (trio.current_time() - started_s >= 0.1, store.lost) == (True, {})
    await store.scrubber.scrub()
    assert list(store.lost) == store.ids[2:]


async def test_a_file_that_cannot_be_read_is_reported_and_the_others_are_checked(tmp_path):
    store = Store(tmp_path, 2)
    store.paths[0].unlink()
    (store.paths[0] / "a folder").mkdir(parents=True)
    flip(store.paths[1])
    await store.scrubber.scrub()
    [finding] = store.scrubber.findings(True)
    assert (str(store.paths[0]) in finding.text, list(store.lost)) == (True, store.ids[1:])


async def eventually(condition) -> None:
    with trio.fail_after(DEADLINE_S):
        while not condition():  # noqa: ASYNC110 - files have no event
            await trio.sleep(0.05)


def has_content(path: Path, content: bytes) -> bool:
    with suppress(FileNotFoundError):
        return path.read_bytes() == content
    return False


def lost_results(node) -> list[str]:
    return [one.text for one in node.watch.warnings() if one.cause is Cause.RESULT_LOST]


@pytest.mark.slow
async def test_a_result_is_repaired_from_a_peer_and_reported_while_no_peer_has_it(tmp_path, monkeypatch):
    monkeypatch.setattr(scrubbing, "PAUSE_S", 0.1)
    monkeypatch.setattr(scrubbing, "REHASH_S", 0.0)
    net = small_network(tmp_path, validators=2)
    async with running(net.homes) as [node, peer]:
        await until_scored([node, peer])  # scoring would fetch the model too
        kept = KeptFiles(node.chain.store, node.blobs, node.key.account).all()
        blob = next(one.blob for one in kept if one.is_required)
        content, paths = node.blobs.get(blob), [one.blobs.path(blob) for one in (node, peer)]
        for path in paths:  # a trial's homes share a file
            write_durably(path, content)
        for damage in DAMAGES.values():
            damage(paths[0])
            await eventually(lambda: has_content(paths[0], content))
            assert lost_results(node) == []

        peer.exchange._recent.clear()  # it would still serve the file from memory
        for path in paths:
            path.unlink()
        await eventually(lambda: lost_results(node))
        missing = "this node's copy of the result of task 0 is damaged or missing"
        assert lost_results(node) == [f"{missing}, and no peer has sent it"]
        write_durably(paths[0], content)
        assert lost_results(node) == []
        await eventually(lambda: peer.blobs.has(blob))

    assert stored_copy_checks(inspect_node(node.home, None)) == []
    paths[0].unlink()
    assert [check.text for check in stored_copy_checks(inspect_node(node.home, None))] == [missing]
    assert missing in complaint(run("chain", "check", "--models", "--home", node.home.root), 4)
