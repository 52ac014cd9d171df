"""The privacy ledger survives crashes and concurrent writers, and never hides damage."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from bflnode.node.config.home import HomeError
from bflnode.node.state.privacy_ledger import Entry, Event, Ledger


def add(path, **fields):
    ledger = Ledger(path)
    with ledger.locked():
        ledger.append(Entry(event=Event.MODEL, round=len(ledger.entries()) + 1, **fields))


def test_concurrent_writers_see_each_others_entries(tmp_path):
    path = tmp_path / "privacy" / "ledger.log"
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda _: add(path), range(40)))
    assert [entry.round for entry in Ledger(path).entries()] == list(range(1, 41))


def test_a_write_that_was_cut_off_anywhere_loses_no_earlier_entry(tmp_path):
    path = tmp_path / "ledger.log"
    add(path, cost=0.25, note="two\nlines")
    first = path.stat().st_size
    add(path, cost=0.5)
    whole = path.read_bytes()
    for end in range(first, len(whole), 7):
        path.write_bytes(whole[:end])
        add(path, cost=None)
        assert [entry.cost for entry in Ledger(path).entries()] == [0.25, None]


def test_a_changed_cost_is_reported_instead_of_counted(tmp_path):
    path = tmp_path / "ledger.log"
    add(path, cost=0.25)
    path.write_bytes(path.read_bytes().replace(b"0.25", b"0.05"))
    with pytest.raises(HomeError, match=r"line 1 of the privacy ledger .* is damaged"):
        Ledger(path).entries()
