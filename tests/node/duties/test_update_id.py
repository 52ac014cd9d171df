"""A personalised model that is a hard link to the round's update is not hashed again."""

from types import SimpleNamespace

from bflnode.consensus.chain.transaction import Slot
from bflnode.node.duties.personalisation import Personaliser
from bflnode.node.journal import Journal
from bflnode.storage.blob_store import BlobStore


def test_only_an_unchanged_hard_link_takes_the_id_of_the_update(tmp_path):
    blobs, journal, slot = BlobStore(tmp_path / "blobs"), Journal(tmp_path / "rounds"), Slot(bytes(32), 1, 0)
    site = SimpleNamespace(_tools=SimpleNamespace(blobs=blobs, journal=journal))
    update, link, other = blobs.put(b"update"), tmp_path / "link", tmp_path / "other"
    link.hardlink_to(blobs.path(update))
    other.write_bytes(b"update")
    assert Personaliser._update_id(site, slot, link) == ""

    journal.update(slot, model=update.hex())
    found = [Personaliser._update_id(site, slot, path) for path in (link, other, tmp_path / "missing")]
    assert found == [update.hex(), "", ""]

    link.write_bytes(b"changed in place")
    assert Personaliser._update_id(site, slot, link) == ""
