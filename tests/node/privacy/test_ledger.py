"""The privacy ledger survives crashes and concurrent writers, and never hides damage."""

import gc
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from bflnode.node.config.home import HomeError
from bflnode.node.privacy.ledger import Event, LedgerEntry, PrivacyLedger
from tests.node.nodes import by_command, running, small_network


def add(path, **fields):
    ledger = PrivacyLedger(path)
    with ledger.locked():
        ledger.append(LedgerEntry(event=Event.MODEL, round=len(ledger.entries()) + 1, **fields))


def test_concurrent_writers_see_each_others_entries(tmp_path):
    path = tmp_path / "privacy" / "ledger.log"
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda _: add(path), range(40)))
    assert [entry.round for entry in PrivacyLedger(path).entries()] == list(range(1, 41))


def test_a_write_that_was_cut_off_anywhere_loses_no_earlier_entry(tmp_path):
    path = tmp_path / "ledger.log"
    add(path, cost=0.25, note="two\nlines")
    first = path.stat().st_size
    add(path, cost=0.5)
    whole = path.read_bytes()
    for end in range(first, len(whole), 7):
        path.write_bytes(whole[:end])
        add(path, cost=None)
        assert [entry.cost for entry in PrivacyLedger(path).entries()] == [0.25, None]


def test_a_changed_cost_is_reported_instead_of_counted(tmp_path):
    path = tmp_path / "ledger.log"
    add(path, cost=0.25)
    path.write_bytes(path.read_bytes().replace(b"0.25", b"0.05"))
    with pytest.raises(HomeError, match=r"line 1 of the privacy ledger .* is damaged"):
        PrivacyLedger(path).entries()


def test_an_open_ledger_sees_what_another_process_appends(tmp_path):
    path = tmp_path / "ledger.log"
    add(path, note="own")
    ledger = PrivacyLedger(path)
    [own] = ledger.entries()
    add(tmp_path / "other.log", note="other")
    append = "import sys; open(sys.argv[1], 'ab').write(open(sys.argv[2], 'rb').read())"
    subprocess.run([sys.executable, "-I", "-c", append, path, tmp_path / "other.log"], check=True)
    assert [entry.note for entry in ledger.entries()] == ["own", "other"]
    assert PrivacyLedger(path).entries()[0] is own


@pytest.mark.parametrize("notes", [[], ["b"], ["b", "c", "d"]])
def test_a_file_that_is_overwritten_in_place_is_read_anew(tmp_path, notes):
    path, backup = tmp_path / "ledger.log", tmp_path / "backup.log"
    add(path, note="a")
    ledger = PrivacyLedger(path)
    assert len(ledger.entries()) == 1
    backup.touch()
    for note in notes:
        add(backup, note=note)
    path.write_bytes(backup.read_bytes())
    assert [entry.note for entry in PrivacyLedger(path).entries()] == notes


def test_assumed_entries_stay_with_their_instance(tmp_path):
    path = tmp_path / "ledger.log"
    add(path, note="first")
    reading, other = PrivacyLedger(path), PrivacyLedger(path)
    reading.assume([LedgerEntry(event=Event.IMPORTED, note="assumed")])
    add(path, note="second")
    assert [entry.note for entry in reading.entries()] == ["first", "assumed", "second"]
    assert [entry.note for entry in other.entries()] == ["first", "second"]


@pytest.mark.slow
async def test_a_running_node_holds_each_entry_once(tmp_path):
    [home] = small_network(tmp_path, validators=1).homes
    add(home.privacy_ledger, task="0" * 64, note=str(tmp_path))
    async with running([home], training={"enabled": False}) as (node,):
        for command in (("status",), ("model", "use")):  # the gate, the approved tasks and the site's models
            assert (await by_command(node, *command)).exit_code == 0
        gc.collect()
        assert sum(type(one) is LedgerEntry and one.note == str(tmp_path) for one in gc.get_objects()) == 1
