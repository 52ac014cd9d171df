"""Hard links between blob stores save space, and change nothing that a store does."""

import os

import pytest

from bflnode.storage import blob_links
from bflnode.storage.blob_links import can_link, link_equal_blobs
from bflnode.storage.blob_store import TEMPORARY, BlobStore
from bflnode.storage.errors import CorruptBlobError

DATA = b"histograms" * 1000


@pytest.fixture
def stores(tmp_path):
    return [BlobStore(tmp_path / name) for name in "abc"]


@pytest.fixture
def blob(stores):
    (one,) = {store.put(DATA) for store in stores}
    return one


def link(stores, since_s=0):
    """Returns the link count of each file."""
    link_equal_blobs([store.root for store in stores], since_s)
    assert not [path for store in stores for path in (store.root / TEMPORARY).iterdir()]
    return [path.stat().st_nlink for store in stores for path in store.root.glob("??/*")]


def test_copies_become_one_private_file_that_each_store_deletes_for_itself(stores, blob, tmp_path):
    stores[0].path(blob).chmod(0o644)
    assert can_link(tmp_path)
    assert link(stores) == [3, 3, 3]
    assert stores[1].path(blob).stat().st_mode & 0o777 == 0o600
    stores[0].delete(blob)
    assert link(stores) == [2, 2]
    assert stores[1].read_chunk(blob, 0, trusts_fresh=True) == stores[2].get(blob) == DATA


def test_only_folders_that_have_changed_in_some_store_are_linked(stores, blob):
    for changed_s, store in enumerate(stores):
        os.utime(store.path(blob).parent, (changed_s, changed_s))
    assert (link(stores, since_s=3), link(stores, since_s=2)) == ([1, 1, 1], [3, 3, 3])


def test_a_damaged_copy_neither_spreads_nor_is_hidden(stores, blob):
    stores[0].path(blob).write_bytes(DATA[::-1])
    link(stores)
    assert stores[1].get(blob) == DATA
    with pytest.raises(CorruptBlobError):
        stores[0].get(blob)
    stores[0].put(DATA)
    assert link(stores) == [3, 3, 3]


def test_a_blob_that_is_deleted_during_the_linking_stays_deleted(stores, blob, monkeypatch):
    monkeypatch.setattr(blob_links, "sync_blob", lambda _: stores[1].delete(blob))
    assert link(stores) == [2, 2]


def test_copies_of_different_age_keep_their_times_for_pruning(stores, blob):
    os.utime(stores[2].path(blob), (1, 1))
    assert link(stores) == [2, 2, 1]
