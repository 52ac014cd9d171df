"""No range scan of the chain store ends early or skips a damaged block without an error."""

import shutil
from pathlib import Path

import plyvel
import pytest
from hypothesis import given
from hypothesis import strategies as st

from bflnode import storage
from bflnode.storage.chain_store import ChainStore
from bflnode.storage.errors import CorruptStore
from bflnode.storage.scan import scan_backwards, scan_prefix, scan_range
from tests.storage.chains import ALICE, GENESIS, extend

KEYS = st.lists(st.sampled_from([0, 1, 254, 255]), max_size=3).map(bytes)


@pytest.fixture(scope="module")
def database(tmp_path_factory):
    with plyvel.DB(str(tmp_path_factory.mktemp("scan")), create_if_missing=True) as opened:
        for key in (b"\0\1", b"\1", b"\1\0", b"\1\xff", b"\1\xff\xff", b"\xfe\xff", b"\xff", b"\xff\1"):
            opened.put(key, key * 2)
        yield opened


@given(first=KEYS, last=KEYS)
def test_scans_have_the_stated_bounds(database, first, last):
    records = list(database.iterator())
    assert list(scan_range(database, first, last)) == [one for one in records if first <= one[0] < last]
    assert list(scan_prefix(database, first)) == [one for one in records if one[0].startswith(first)]
    assert list(scan_backwards(database, first, last)) == [one for one in records[::-1] if first <= one[0] <= last]


def test_nothing_uses_plyvels_unchecked_iterator():
    assert [file.name for file in Path(storage.__file__).parent.glob("*.py") if ".iterator(" in file.read_text()] == []


def readings(store):
    """Each kind of scan. The transaction index and the archives have the highest keys."""
    return (
        store.check,
        lambda: store.transaction_ids("f"),
        lambda: store.account_history(ALICE.account),
        store.archives.missing,
        lambda: list(store.load_state().entries()),
    )


@pytest.mark.slow
def test_damage_anywhere_in_a_table_is_reported_or_changes_no_result(tmp_path):
    with ChainStore.create(tmp_path / "intact", GENESIS) as store:
        extend(store, list(range(60)))
        for number in range(200):
            store._database.put(b"w" + bytes([number]) * 32, b"")
    with ChainStore.open(tmp_path / "intact") as store:  # moves the log into a table
        expected, records = [read() for read in readings(store)], dict(store._database.iterator())
    (table,) = (tmp_path / "intact").glob("*.ldb")
    size, reported = table.stat().st_size, 0
    for place in (*range(0, size, 397), *range(size - 48, size - 38)):
        copy = shutil.copytree(table.parent, tmp_path / str(place))
        content = bytearray(table.read_bytes())
        content[place] ^= 0x10
        (copy / table.name).write_bytes(content)
        try:
            store = ChainStore.open(copy)
        except CorruptStore:
            continue
        with store:
            for read, wanted in zip(readings(store), expected, strict=True):
                try:
                    assert read() == wanted, place
                except CorruptStore:
                    reported += 1
                else:
                    if read == store.check:
                        assert {key: store._get(key) for key in records} == records, place
    assert reported > 20


def test_a_new_store_does_not_give_damaged_records_a_new_checksum(store):
    extend(store, list(range(60)))
    store._database.compact_range(start=b"a", stop=b"z")
    (table,) = store.path.glob("*.ldb")
    with table.open("r+b") as file:
        file.seek(table.read_bytes().index(store.commit(30).signatures[0].signature[:16]))
        file.write(b"damaged")
    extend(store, [1])
    store._database.compact_range(start=b"a", stop=b"z")
    store.close()
    with pytest.raises(CorruptStore), ChainStore.open(store.path) as reopened:
        reopened.check()
