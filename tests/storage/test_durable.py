"""Small files: the old content or the new, whole, and with the permissions that were asked for."""

import os
import stat
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from bflnode.storage import failpoints
from bflnode.storage.durable import (
    atomic_file,
    is_regular_file,
    matching_paths,
    sync_files,
    sync_folder,
    sync_tree,
    write_durably,
    write_for_now,
)


@pytest.fixture(autouse=True)
def disarmed() -> Iterator[None]:
    yield
    failpoints.arm({})


def test_a_file_is_written_with_its_mode_and_nothing_else_is_left(tmp_path: Path) -> None:
    write_durably(tmp_path / "key", b"secret", mode=0o600)
    assert (tmp_path / "key").read_bytes() == b"secret"
    assert stat.S_IMODE((tmp_path / "key").stat().st_mode) == 0o600
    assert [path.name for path in tmp_path.iterdir()] == ["key"]


@pytest.mark.parametrize("point", ["file.write.before", "file.write.after", "file.fsync.after", "file.rename.before"])
def test_a_write_that_fails_leaves_the_old_content_and_can_be_repeated(tmp_path: Path, point: str) -> None:
    path = tmp_path / "note"
    write_durably(path, b"old")
    failpoints.arm({failpoints.VARIABLE: f"{point}=error:EIO"})
    with pytest.raises(OSError, match="Input/output error"):
        write_durably(path, b"new")
    assert path.read_bytes() == b"old"
    failpoints.arm({})
    write_durably(path, b"new")
    assert path.read_bytes() == b"new"
    assert [entry.name for entry in tmp_path.iterdir()] == ["note"]


def test_files_written_for_now_are_whole_and_synced_with_each_folder_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    paths = [tmp_path / folder / name for folder in ("a", "b") for name in ("one", "two")]
    synced: list[int] = []
    monkeypatch.setattr("os.fsync", synced.append)
    for path in paths:
        path.parent.mkdir(exist_ok=True)
        write_for_now(path, b"old")
        write_for_now(path, b"new")
    assert [path.read_bytes() for path in paths] == [b"new"] * 4
    assert sorted(path for path in tmp_path.rglob("*") if path.is_file()) == sorted(paths)
    assert not synced
    sync_files(paths)
    assert len(synced) == 6


def test_a_sync_that_fails_is_told(tmp_path: Path) -> None:
    write_for_now(tmp_path / "one", b"x")
    failpoints.arm({failpoints.VARIABLE: "file.fsync.before=error:EIO"})
    with pytest.raises(OSError, match="Input/output error"):
        sync_files([tmp_path / "one"])


def test_a_tree_is_synced_to_its_last_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "a" / "b").mkdir(parents=True)
    (tmp_path / "a" / "b" / "file").write_text("x")
    synced: list[int] = []
    monkeypatch.setattr("os.fsync", synced.append)
    sync_tree(tmp_path)
    assert len(synced) == 4
    sync_folder(tmp_path)
    assert len(synced) == 5


def test_an_interrupted_write_leaves_the_old_file_and_nothing_else(tmp_path):
    def interrupted():
        with atomic_file(tmp_path / "model") as file:
            file.write(b"new")
            raise KeyboardInterrupt

    (tmp_path / "model").write_bytes(b"old")
    with pytest.raises(KeyboardInterrupt):
        interrupted()
    assert {path.name: path.read_bytes() for path in tmp_path.iterdir()} == {"model": b"old"}


@pytest.mark.parametrize(
    ("before", "limit", "after"), [(0o600, 0o666, 0o600), (0o664, 0o666, 0o664), (0o644, 0o600, 0o600)]
)
def test_a_replaced_file_keeps_its_mode_within_the_limit(tmp_path: Path, before: int, limit: int, after: int) -> None:
    path = tmp_path / "predictions.csv"
    path.touch()
    path.chmod(before)
    with atomic_file(path, mode=limit) as file:
        assert stat.S_IMODE(Path(file.name).stat().st_mode) == after
    assert stat.S_IMODE(path.stat().st_mode) == after


def test_matching_paths_agrees_with_glob(tmp_path: Path) -> None:
    for name in "b/state.json", "a/state.json", "a/.hidden.json", "a/other", "file":
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).touch()
    (tmp_path / "link").symlink_to("a")
    (tmp_path / "broken").symlink_to("nowhere")
    for pattern in "*", "*/state.json", "a/*.json", "[ab]/*", "file", "file/*", "missing/*":
        assert matching_paths(tmp_path, pattern) == sorted(tmp_path.glob(pattern)), pattern


def test_only_a_file_or_a_link_to_one_is_a_regular_file(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    (tmp_path / "link").symlink_to("file")
    (tmp_path / "broken").symlink_to("nowhere")
    names = "file", "link", "broken", "missing", "file/below", ".", "null\0"
    assert [name for name in names if is_regular_file(tmp_path / name)] == ["file", "link"]


@pytest.mark.parametrize("call", ["is_present(file)", "is_regular_file(file)", "matching_paths(file.parent, '*')"])
def test_a_file_in_a_closed_folder_does_not_count_as_missing(tmp_path: Path, call: str) -> None:
    (folder := tmp_path / "closed").mkdir()
    (folder / "file").touch()
    text = f"import sys; from bflnode.storage.durable import *; file = Path(sys.argv[1]); {call}"
    unprivileged = ["setpriv", "--bounding-set=-dac_override,-dac_read_search"] if os.geteuid() == 0 else []
    folder.chmod(0)
    try:
        program = [*unprivileged, sys.executable, "-P", "-c", text, str(folder / "file")]
        result = subprocess.run(program, capture_output=True, text=True, check=False)
    finally:
        folder.chmod(0o700)
    assert "Permission denied" in result.stderr.splitlines()[-1]
