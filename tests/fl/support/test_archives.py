import tarfile
import tracemalloc
import zipfile
from pathlib import Path, PurePosixPath

import pytest

from bflnode.fl.data.samples import DatasetError, read_npz
from bflnode.fl.images import file_tree
from bflnode.fl.images.file_tree import list_files, read_files
from tests.fl.images.test_folder import picture, write_tar, write_tree, write_zip


@pytest.mark.parametrize("method", [zipfile.ZIP_DEFLATED, zipfile.ZIP_BZIP2, zipfile.ZIP_LZMA, zipfile.ZIP_ZSTANDARD])
def test_zip_member_is_not_inflated_beyond_its_stated_size(tmp_path: Path, method: int) -> None:
    size = 12 * 2**20
    with zipfile.ZipFile(tmp_path / "a.zip", "w", method) as archive:
        archive.writestr("good.png", picture(1))
        archive.writestr("bad.png", bytes(size))
        archive.getinfo("bad.png").file_size = 100
    tracemalloc.start()
    try:
        good, bad = read_files(tmp_path / "a.zip", {PurePosixPath("good.png"), PurePosixPath("bad.png")})
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert good.content == picture(1)
    assert "Bad CRC-32" in bad.fault
    assert peak < size


@pytest.mark.parametrize("method", [zipfile.ZIP_BZIP2, zipfile.ZIP_LZMA, zipfile.ZIP_ZSTANDARD])
def test_a_damaged_zip_member_is_a_fault_of_the_file(tmp_path: Path, method: int) -> None:
    path = tmp_path / "a.zip"
    with zipfile.ZipFile(path, "w", method) as archive:
        archive.writestr("x.npy", picture(1))
    content = bytearray(path.read_bytes())
    start = content.index(b"x.npy") + len("x.npy") + 4
    content[start : start + 12] = b"\xff" * 12
    path.write_bytes(content)
    [file] = read_files(path, {PurePosixPath("x.npy")})
    assert file.fault
    with pytest.raises(DatasetError, match="cannot be read as"):
        read_npz(path, ["x"])


@pytest.mark.parametrize(
    ("kind", "size", "message"),
    [
        (tarfile.GNUTYPE_LONGNAME, 2**30, "a header has more than"),
        (tarfile.REGTYPE, 2**30, "pack the archive without it"),
        (tarfile.REGTYPE, 2**40, "unpacks to more"),
    ],
)
def test_oversized_tar_member_is_refused_by_its_header(tmp_path: Path, kind: bytes, size: int, message: str) -> None:
    member = tarfile.TarInfo("a.png")
    member.type, member.size = kind, size
    (tmp_path / "a.tar").write_bytes(member.tobuf(tarfile.GNU_FORMAT))
    with pytest.raises(DatasetError, match=message):
        list_files(tmp_path / "a.tar")


def test_number_of_files_is_bounded(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(file_tree, "MAX_FILES", 2)
    for write in (write_tree, write_tar, write_zip):
        with pytest.raises(DatasetError, match="has over 2 files"):
            list_files(write(tmp_path / write.__name__, dict.fromkeys("abc", b"")))
