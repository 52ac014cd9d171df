import hashlib
from pathlib import Path

import pytest

from bflnode.storage import chain_view
from bflnode.storage.chain_store import ChainStore
from bflnode.storage.chain_view import open_view
from bflnode.storage.errors import CorruptStore, MissingError, StorageError
from tests.storage.chains import extend


def contents(folder: Path) -> dict[str, tuple[str, int]]:
    """Digest and time of each file."""
    return {
        path.name: (hashlib.sha256(path.read_bytes()).hexdigest(), path.stat().st_mtime_ns) for path in folder.iterdir()
    }


@pytest.mark.parametrize("openings", [1, 3], ids=["in the log", "in tables"])
def test_a_chain_is_read_whole_and_nothing_is_written_where_it_lies(store: ChainStore, openings: int) -> None:
    extend(store, [10, 20, 30])
    tip, state = store.tip(), list(store.load_state().entries())
    store.close()
    for _ in range(openings - 1):
        ChainStore.open(store.path).close()
    before = contents(store.path)
    for _ in range(2):
        with open_view(store.path) as view:
            assert (view.tip(), list(view.load_state().entries())) == (tip, state)
            view.check()
    assert contents(store.path) == before
    with ChainStore.open(store.path) as reopened:
        assert reopened.tip() == tip


def test_a_chain_that_is_not_there_or_damaged_is_named_by_its_own_folder(store: ChainStore, tmp_path: Path) -> None:
    with pytest.raises(MissingError, match="nowhere: there is no chain here"), open_view(tmp_path / "nowhere"):
        pass
    extend(store, [10])
    store.close()
    (store.path / "CURRENT").unlink()
    with pytest.raises(CorruptStore) as caught, open_view(store.path):
        pass
    assert caught.value.path == store.path


def test_without_room_anywhere_it_says_what_to_do(
    store: ChainStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store.close()
    gone = tmp_path / "gone"
    monkeypatch.setattr(chain_view, "_places", lambda: iter([gone]))
    with pytest.raises(StorageError, match="Set TMPDIR to a folder on a disk with free space"), open_view(store.path):
        pass


def test_where_the_first_place_has_no_room_the_next_one_is_taken(
    store: ChainStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store.close()
    monkeypatch.setattr(chain_view, "_places", lambda: iter([tmp_path / "gone", tmp_path]))
    with open_view(store.path) as view:
        assert view.tip().height == 0
