import io
import os
import tarfile
import unicodedata
import zipfile
from collections.abc import Callable
from pathlib import Path
from types import ModuleType

import numpy as np
import pytest
from PIL import Image

from bflnode.fl.images import file as image_file
from bflnode.fl.images import file_tree
from bflnode.fl.images import folder as image_folder
from bflnode.fl.images.folder import load_image_folder
from bflnode.fl.loaders.datasets import DatasetError, load
from bflnode.fl.loaders.options import LoadOptions

SHARED_ARCHIVE = Path(__file__).parents[4] / "shared" / "data" / "cifar10-jpeg.tar.gz"


def picture(value: int, *, size: tuple[int, int] = (4, 3), mode: str = "RGB", kind: str = "PNG") -> bytes:
    """An image of one colour; size is width, height."""
    buffer = io.BytesIO()
    Image.new(mode, size, value if mode == "L" else (value, 0, 255)).save(buffer, kind)
    return buffer.getvalue()


def write_tree(root: Path, files: dict[str, bytes]) -> Path:
    for name, content in files.items():
        path = root / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(content)
    return root


def write_tar(path: Path, files: dict[str, bytes], mode: str = "w:gz") -> Path:
    with tarfile.open(path, mode) as archive:  # type: ignore[call-overload]  # the mode varies
        for name, content in files.items():
            member = tarfile.TarInfo(name)
            member.size = len(content)
            archive.addfile(member, io.BytesIO(content))
    return path


def write_zip(path: Path, files: dict[str, bytes]) -> Path:
    with zipfile.ZipFile(path, "w") as archive:
        for name, content in files.items():
            archive.writestr(name, content)
    return path


SPLIT_TREE = {
    "train/cat/1.png": picture(1),
    "train/cat/0.png": picture(0),
    "train/dog/a.PNG": picture(2),
    "test/dog/x.png": picture(3),
    "README.txt": b"hello",
    "train/cat/.hidden.png": b"",
    "train/cat/Thumbs.db": b"",
}


def assert_split_tree(path: Path) -> None:
    shard = load("imagefolder", path)
    assert shard.train.class_names == ("cat", "dog")
    assert shard.train.inputs.shape == (3, 3, 3, 4)
    assert shard.train.inputs.dtype == np.uint8
    assert shard.train.inputs[:, 0, 0, 0].tolist() == [0, 1, 2]
    assert shard.train.inputs[:, 2, 0, 0].tolist() == [255, 255, 255]
    assert shard.train.labels.tolist() == [0, 0, 1]
    assert shard.test.inputs[:, 0, 2, 3].tolist() == [3]
    assert shard.test.labels.tolist() == [1]


def test_folder_with_train_and_test_is_read(tmp_path: Path) -> None:
    assert_split_tree(write_tree(tmp_path / "data", SPLIT_TREE))


@pytest.mark.parametrize("mode", ["w", "w:gz", "w:bz2", "w:xz"])
@pytest.mark.parametrize("prefix", ["", "./"])
def test_archive_is_read_like_the_folder(tmp_path: Path, mode: str, prefix: str) -> None:
    files = {prefix + name: content for name, content in SPLIT_TREE.items()}
    assert_split_tree(write_tar(tmp_path / "data.tar", files, mode))
    assert [path.name for path in tmp_path.iterdir()] == ["data.tar"]


def test_class_folders_on_top_are_split_by_seed(tmp_path: Path) -> None:
    files = {f"{name}/{number}.png": picture(ord(name) + number) for name in ("a", "z") for number in range(10)}
    shard = load("imagefolder", write_tree(tmp_path, files), LoadOptions(test_share=0.3))
    assert shard.train.histogram() == (7, 7)
    assert shard.test.histogram() == (3, 3)
    other = load("imagefolder", tmp_path, LoadOptions(test_share=0.3, seed=1))
    assert not np.array_equal(other.test.inputs, shard.test.inputs)


def test_client_without_all_classes_numbers_them_as_the_task_does(tmp_path: Path) -> None:
    files = {"dog/0.png": picture(0), "dog/1.png": picture(1)}
    options = LoadOptions(class_names=("cat", "dog", "eel"), test_share=0.5)
    shard = load("imagefolder", write_tree(tmp_path, files), options)
    assert shard.train.labels.tolist() == [1]
    assert shard.classes == 3


def test_images_are_converted_to_the_shape_of_the_task(tmp_path: Path) -> None:
    files = {"a/0.png": picture(100, size=(8, 6)), "a/1.jpg": picture(200, size=(4, 3), mode="L", kind="JPEG")}
    grey = load_image_folder(write_tree(tmp_path, files), input_shape=(1, 2, 5)).train.inputs
    assert grey.shape == (2, 1, 2, 5)
    assert np.abs(grey[1].astype(int) - 200).max() <= 2
    colour = load_image_folder(tmp_path, input_shape=(3, 6, 8)).train.inputs
    assert colour.shape == (2, 3, 6, 8)
    assert colour[0, :, 0, 0].tolist() == [100, 0, 255]


def test_grey_images_have_one_channel(tmp_path: Path) -> None:
    write_tree(tmp_path, {"a/0.png": picture(7, mode="L")})
    assert load_image_folder(tmp_path).train.inputs.tolist() == np.full((1, 1, 3, 4), 7).tolist()


@pytest.mark.parametrize(("size", "mode", "shape"), [((9, 300), "L", (1, 64, 64)), ((5, 4), "RGB", (3, 64, 64))])
def test_images_that_fit_no_model_as_they_are_get_a_size_that_does(
    tmp_path: Path, size: tuple[int, int], mode: str, shape: tuple[int, int, int]
) -> None:
    write_tree(tmp_path, {"a/0.png": picture(0, size=size, mode=mode), "a/1.png": picture(1, mode="L")})
    assert load_image_folder(tmp_path, is_for_new_model=True).train.input_shape == shape


def test_images_of_one_size_keep_it_in_a_new_model(tmp_path: Path) -> None:
    write_tree(tmp_path, {f"a/{number}.png": picture(number) for number in range(2)})
    assert load_image_folder(tmp_path, is_for_new_model=True).train.input_shape == (3, 3, 4)


@pytest.mark.parametrize(
    ("files", "message"),
    [
        ({}, r"has no images in class folders: arrange it as train/<class>/<image>"),
        ({"README.txt": b"x"}, "has no images in class folders"),
        ({"0.png": picture(0)}, r"0\.png doesn't fit the layout <class>/<image>: move or remove it"),
        ({"a/0.png": picture(0), "a/b/0.png": picture(0)}, r"a/b/0\.png doesn't fit the layout <class>/<image>"),
        (
            {"0.png": picture(0), "a/b/0.png": picture(0), **{f"a/{one}.png": picture(one) for one in range(3)}},
            r"and 1 more, including (a/b/)?0\.png",
        ),
        ({"train/a/0.png": picture(0), "b/0.png": picture(0)}, r"b/0\.png doesn't fit the layout train/<class>"),
        ({"train/a/0.png": picture(0)}, "has only one of train and test"),
        (dict.fromkeys(("train/a/0.png", "test/a/0.png"), picture(0)), r"1 copy: train/a/0\.png of test/a/0\.png"),
        ({"a/0.png": picture(0), "a/1.png": picture(0, size=(3, 4))}, r"a/1\.png is 3x4 pixels, but a/0\.png is 4x3"),
        ({"a/0.png": b"no image"}, r"a/0\.png is not a readable image \(none of JPEG, PNG"),
        ({"a/0.png": picture(0)[:40]}, r"a/0\.png is not a readable image"),
        ({"a/0.jpg": picture(0, size=(64, 64), kind="JPEG")[:-200]}, r"a/0\.jpg is not a readable image"),
        ({"a/0.png": picture(0).replace(b"IDAT", b"IDAX")}, r"a/0\.png is not a readable image"),
    ],
)
@pytest.mark.parametrize("packed", [False, True])
def test_unusable_images_are_refused_with_the_cause(
    tmp_path: Path, files: dict[str, bytes], message: str, packed: bool
) -> None:
    (tmp_path / "data").mkdir()
    path = write_tar(tmp_path / "data.tgz", files) if packed else write_tree(tmp_path / "data", files)
    with pytest.raises(DatasetError, match=message) as raised:
        load("imagefolder", path)
    assert str(raised.value).startswith(str(path))


def test_folder_that_is_no_class_of_the_task_is_refused(tmp_path: Path) -> None:
    write_tree(tmp_path, {"cow/0.png": picture(0)})
    with pytest.raises(DatasetError, match="has a folder 'cow', which is not one of the classes cat, dog"):
        load_image_folder(tmp_path, class_names=("cat", "dog"))


def test_other_numbers_of_channels_are_refused(tmp_path: Path) -> None:
    with pytest.raises(DatasetError, match="images cannot have 2 channels"):
        load_image_folder(tmp_path, input_shape=(2, 4, 4))


@pytest.mark.parametrize("name", ["../a/0.png", "/a/0.png", "a/../../0.png"])
def test_name_that_leads_out_of_the_archive_is_refused(tmp_path: Path, name: str) -> None:
    path = write_tar(tmp_path / "data.tar.gz", {"a/0.png": picture(0), name: picture(1)})
    with pytest.raises(DatasetError, match=r"points outside the archive"):
        load("imagefolder", path)


@pytest.mark.parametrize("kind", [tarfile.SYMTYPE, tarfile.LNKTYPE, tarfile.FIFOTYPE])
def test_archive_member_that_is_no_plain_file_is_refused(tmp_path: Path, kind: bytes) -> None:
    path = tmp_path / "data.tar"
    with tarfile.open(path, "w") as archive:
        member = tarfile.TarInfo("a/0.png")
        member.type = kind
        member.linkname = "/etc/passwd"
        archive.addfile(member)
    with pytest.raises(DatasetError, match=r"a/0\.png is not a regular file"):
        load("imagefolder", path)


def test_image_that_is_twice_in_an_archive_is_refused(tmp_path: Path) -> None:
    path = tmp_path / "data.tar"
    with tarfile.open(path, "w") as archive:
        for value in (0, 1):
            content = picture(value)
            member = tarfile.TarInfo("a/0.png")
            member.size = len(content)
            archive.addfile(member, io.BytesIO(content))
    with pytest.raises(DatasetError, match=r"has a/0\.png twice"):
        load("imagefolder", path)


@pytest.mark.parametrize(
    ("module", "limit", "value", "message"),
    [
        (image_folder, "MAX_IMAGES", 1, "has over 1 images"),
        (image_folder, "MAX_DATA_SIZE", 71, "or 71 bytes of pixels"),
        (file_tree, "MAX_IMAGE_FILE_SIZE", 10, "bytes, at most 10: scale it down"),
        (image_file, "MAX_IMAGE_PIXELS", 11, r"a/0\.png, a/1\.png is 4x3 pixels: scale it down"),
        (file_tree, "MAX_ARCHIVE_SIZE", 20, "unpacks to more than 20 bytes"),
    ],
)
@pytest.mark.parametrize("write", [write_tar, write_zip])
def test_sizes_and_counts_are_bounded(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    module: ModuleType,
    limit: str,
    value: int,
    message: str,
    write: Callable[[Path, dict[str, bytes]], Path],
) -> None:
    path = write(tmp_path / "data.packed", {f"a/{number}.png": picture(number) for number in range(2)})
    load("imagefolder", path)
    monkeypatch.setattr(module, limit, value)
    with pytest.raises(DatasetError, match=message):
        load("imagefolder", path)


@pytest.mark.parametrize("content", [b"", b"no archive", b"\x1f\x8b\x08broken"])
def test_file_that_is_no_archive_is_refused(tmp_path: Path, content: bytes) -> None:
    path = tmp_path / "data.tar.gz"
    path.write_bytes(content)
    with pytest.raises(DatasetError, match="cannot be read as a tar archive"):
        load("imagefolder", path)


def test_truncated_archive_is_refused(tmp_path: Path) -> None:
    files = {f"a/{number}.png": np.random.default_rng(number).bytes(5000) for number in range(5)}
    path = write_tar(tmp_path / "data.tar.gz", files)
    path.write_bytes(path.read_bytes()[:200])
    with pytest.raises(DatasetError, match="cannot be read as a tar archive"):
        load("imagefolder", path)


def test_start_of_the_real_cifar10_archive_is_read(tmp_path: Path) -> None:
    """The whole takes 10 s; a folder of some of its images has the same formats."""
    if not SHARED_ARCHIVE.exists():
        pytest.skip(f"{SHARED_ARCHIVE} is not there")
    with tarfile.open(SHARED_ARCHIVE, "r|gz") as archive:
        for count, member in enumerate(archive):
            if count == 50:
                break
            if member.isreg():
                reader = archive.extractfile(member)
                assert reader is not None
                path = tmp_path / ("train" if count % 10 else "test") / "airplane" / Path(member.name).name
                path.parent.mkdir(parents=True, exist_ok=True)
                path.write_bytes(reader.read())
    shard = load("imagefolder", tmp_path)
    assert shard.input_shape == (3, 32, 32)
    assert len(shard.train) > 40


def test_zip_is_read_like_the_folder_and_so_is_one_with_backslashes(tmp_path: Path) -> None:
    assert_split_tree(write_zip(tmp_path / "data.zip", SPLIT_TREE))
    files = {name.replace("/", "\\"): content for name, content in SPLIT_TREE.items()}
    assert_split_tree(write_zip(tmp_path / "old.zip", files))


@pytest.mark.parametrize("write", [write_tree, write_tar, write_zip])
def test_archive_of_a_folder_is_read_like_the_folder(
    tmp_path: Path, write: Callable[[Path, dict[str, bytes]], Path]
) -> None:
    files = {f"photos/{name}": content for name, content in SPLIT_TREE.items()}
    assert_split_tree(write(tmp_path / "data", files))
    files = {f"photos/{name}/{number}.png": picture(ord(name) + 9 * number) for name in "ab" for number in range(3)}
    assert load("imagefolder", write(tmp_path / "classes", files)).train.class_names == ("a", "b")


@pytest.mark.parametrize("names", [("Train", "Test"), ("Training", "Testing"), ("TRAIN", "test")])
def test_folders_that_split_may_be_written_otherwise(tmp_path: Path, names: tuple[str, str]) -> None:
    train, test = names
    files = {name.replace("train/", f"{train}/").replace("test/", f"{test}/"): SPLIT_TREE[name] for name in SPLIT_TREE}
    assert_split_tree(write_tree(tmp_path, files))


def test_test_folder_may_write_a_class_otherwise_than_the_training_data(tmp_path: Path) -> None:
    files = {"train/Cat/0.png": picture(0), "train/dog/0.png": picture(1), "test/cat/0.png": picture(2)}
    shard = load("imagefolder", write_tree(tmp_path, files))
    assert shard.train.class_names == ("Cat", "dog")
    assert shard.test.labels.tolist() == [0]


def test_class_may_be_called_train(tmp_path: Path) -> None:
    files = {f"{name}/{number}.png": picture(len(name) + 9 * number) for name in ("a", "train") for number in range(3)}
    assert load("imagefolder", write_tree(tmp_path, files)).train.class_names == ("a", "train")


def test_letters_in_both_cases_are_two_classes(tmp_path: Path) -> None:
    files = {f"{name}/{number}.png": picture(ord(name) + number) for name in ("A", "a") for number in range(3)}
    shard = load("imagefolder", write_tree(tmp_path, files))
    assert (shard.train.class_names, shard.train.histogram()) == (("A", "a"), (2, 2))


@pytest.mark.parametrize("first", ["a", "b"])
def test_one_coloured_image_makes_the_whole_folder_coloured(tmp_path: Path, first: str) -> None:
    files = {f"{first}/0.png": picture(7, mode="L"), "aa/0.png": picture(9)}
    found = load_image_folder(write_tree(tmp_path, files)).train
    assert found.inputs[:, :, 0, 0].tolist() == sorted([[7, 7, 7], [9, 0, 255]], reverse=first == "b")


def test_linked_class_folder_is_read_and_a_link_in_circles_is_not(tmp_path: Path) -> None:
    write_tree(tmp_path, {"data/a/0.png": picture(0), "elsewhere/0.png": picture(1)})
    (tmp_path / "data" / "b").symlink_to(tmp_path / "elsewhere")
    (tmp_path / "data" / "a" / "again").symlink_to(tmp_path / "data")
    found = load_image_folder(tmp_path / "data").train
    assert (found.class_names, found.inputs[:, 0, 0, 0].tolist()) == (("a", "b"), [0, 1])


def test_all_that_is_left_out_is_named_in_one_warning(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    files = {f"{name}/{number}.png": picture(ord(name) + 9 * number) for name in "ab" for number in range(3)}
    files |= {"a/3.png": b"", "b/3.png": b"<!DOCTYPE html>", "b/4.png": picture(0)[:40], "b/5.PSD": b"", "a/list": b""}
    write_tree(tmp_path, files)
    assert len(load_image_folder(tmp_path).train) == 6
    (message,) = [record.getMessage() for record in caplog.records]
    assert message.startswith(f"{tmp_path}: 6 images; left out: 1 .psd (convert them to .jpg or .png), 1 called list, ")
    assert "3 unreadable: each of a/3.png, b/3.png, b/4.png is not a readable image" in message


def test_phones_photographs_are_counted_with_what_reads_them_where_that_is_missing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(file_tree, "IMAGE_SUFFIXES", image_file.IMAGE_SUFFIXES - image_file.HEIC_SUFFIXES)
    load_image_folder(write_tree(tmp_path, {"a/0.png": picture(0), "a/1.heic": b"", "a/2.HEIC": b""}))
    assert "1 images; left out: 2 .heic (install bflnode[heic], or convert them to .jpg or .png)" in caplog.text


@pytest.mark.parametrize("write", [write_tree, write_zip])
def test_copies_of_an_image_are_left_out_and_named(
    tmp_path: Path, write: Callable[[Path, dict[str, bytes]], Path], caplog: pytest.LogCaptureFixture
) -> None:
    files = {f"a/00{number}.png": picture(number) for number in range(3)}
    files |= {"a/000 (1).png": picture(0), "b/other.png": picture(3), "a/Copy of 000.png": picture(0)}
    files |= {"b/other2.png": picture(3), "b/shown again.png": picture(3), "b/000.png": picture(0)}
    assert load_image_folder(write(tmp_path / "data", files)).train.histogram() == (3, 4)
    assert "7 images; left out: 2 copies: a/000 (1).png of a/000.png; a/Copy of 000.png of a/000.png" in caplog.text


def test_nothing_is_said_where_nothing_is_left_out(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    load_image_folder(write_tree(tmp_path, {"a/0.png": picture(0), "a/Thumbs.db": b"", "a/.DS_Store": b""}))
    assert not caplog.records


@pytest.mark.parametrize("lost", [{"b/0.psd": b""}, {"b/0.png": b"broken"}])
def test_new_classes_are_not_numbered_without_one_whose_images_cannot_be_read(
    tmp_path: Path, lost: dict[str, bytes]
) -> None:
    write_tree(tmp_path, {"a/0.png": picture(0), "c/0.png": picture(1), **lost})
    with pytest.raises(DatasetError, match="no image of b can be used: replace or convert them"):
        load_image_folder(tmp_path)
    known = load_image_folder(tmp_path, class_names=("a", "b", "c")).train
    assert known.histogram() == (1, 0, 1)


def test_folders_may_write_the_classes_of_a_task_otherwise(tmp_path: Path) -> None:
    names = ("Äsche", "birch")
    files = {f"{unicodedata.normalize('NFD', 'äsche')}/0.png": picture(0), "Birch/0.png": picture(1)}
    found = load_image_folder(write_tree(tmp_path, files), class_names=names).train
    assert (found.class_names, found.labels[np.argsort(found.inputs[:, 0, 0, 0])].tolist()) == (names, [0, 1])


def test_progress_of_reading_is_told_up_to_the_end(tmp_path: Path) -> None:
    files = {f"a/{number}.png": picture(number) for number in range(3)}
    for path in (write_tree(tmp_path / "folder", files), write_zip(tmp_path / "a.zip", files)):
        told: list[tuple[int, int]] = []
        load_image_folder(path, progress=lambda *at, told=told: told.append(at))
        assert told == [(0, 3), (1, 3), (2, 3), (3, 3)]


def test_damaged_member_of_a_zip_is_left_out(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    path = write_zip(tmp_path / "a.zip", {f"a/{number}.png": picture(number) for number in range(2)})
    content = path.read_bytes()
    path.write_bytes(content.replace(picture(0), picture(0)[:-20] + bytes(20)))
    assert load_image_folder(path).train.inputs[:, 0, 0, 0].tolist() == [1]
    assert "a/0.png cannot be unpacked (Bad CRC-32" in caplog.text


def test_copy_that_a_mac_made_gives_the_same_data(tmp_path: Path) -> None:
    names = ("Äsche", "birch")
    found = []
    for form in ("NFC", "NFD"):
        files = {f"{unicodedata.normalize(form, name)}/0.png": picture(place) for place, name in enumerate(names)}
        found.append(load_image_folder(write_tree(tmp_path / form, files), class_names=names).train)
    assert found[0].labels.tolist() == found[1].labels.tolist() == [1, 0]
    assert found[0].inputs.tolist() == found[1].inputs.tolist()


@pytest.mark.parametrize(("highest", "expected"), [(4095, [0, 127, 255]), (65535, [0, 127, 255])])
def test_deep_greys_of_12_and_of_16_bits_need_no_setting(tmp_path: Path, highest: int, expected: list[int]) -> None:
    for name, part in (("dark", 0.0), ("dim", 0.5), ("light", 1.0)):
        (tmp_path / name).mkdir()
        Image.fromarray(np.full((2, 2), int(highest * part), np.uint16)).save(tmp_path / name / "0.png")
    assert load_image_folder(tmp_path).train.inputs[:, 0, 0, 0].tolist() == expected


def test_images_on_a_disk_that_is_not_there_are_all_named_before_any_is_read(tmp_path: Path) -> None:
    write_tree(tmp_path, {"a/0.png": picture(0), "b/0.png": b"broken"})
    for number in (1, 2):
        (tmp_path / "b" / f"{number}.png").symlink_to(f"/not/mounted/{number}.png")
    message = (
        r"2 images cannot be read, links are broken, such as the link to /not/mounted/1\.png: .* \(b/1\.png, b/2\.png\)"
    )
    with pytest.raises(DatasetError, match=message):
        load_image_folder(tmp_path)


@pytest.mark.parametrize("write", [write_tree, write_tar, write_zip])
def test_what_systems_put_among_images_is_no_class(
    tmp_path: Path, write: Callable[[Path, dict[str, bytes]], Path], caplog: pytest.LogCaptureFixture
) -> None:
    others = (
        "lost+found/1.png",
        "$RECYCLE.BIN/1.png",
        "__MACOSX/a/._0.png",
        "a/@eaDir/0.png/thumb.jpg",
        ".cache/1.png",
    )
    files = {"a/0.png": picture(0), **dict.fromkeys(others, picture(1))}
    assert load_image_folder(write(tmp_path / "data", files)).train.inputs[:, 0, 0, 0].tolist() == [0]
    assert not caplog.records


@pytest.mark.parametrize("encoding", ["utf-8", "cp850"])
@pytest.mark.parametrize("write", [write_zip, write_tar])
def test_names_in_an_archive_must_be_utf_8(
    tmp_path: Path, write: Callable[..., Path], encoding: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Debian's `zip` writes UTF-8 without the flag that says so."""
    classes = ("Gänseblümchen", "Löwenzahn")
    names = [os.fsdecode(f"{name}/{number}.png".encode(encoding)) for name in classes for number in range(3)]
    monkeypatch.setattr(zipfile.ZipInfo, "_encodeFilenameFlags", lambda one: (os.fsencode(one.filename), one.flag_bits))
    path = write(tmp_path / "flowers", {name: picture(number) for number, name in enumerate(names)})
    if encoding == "utf-8":
        assert load("imagefolder", path).train.class_names == classes
    else:
        with pytest.raises(DatasetError, match="has names that are not text in UTF-8: pack it again"):
            load("imagefolder", path)


def test_a_broken_link_to_a_folder_is_refused(tmp_path: Path) -> None:
    write_tree(tmp_path, {"a/P1/0.png": picture(0), "b/P2/0.png": picture(1)})
    (tmp_path / "b" / "P3").symlink_to(tmp_path / "unmounted" / "P3")
    with pytest.raises(DatasetError, match=r"1 files or folders cannot be read, links are broken, .* \(b/P3\)"):
        load_image_folder(tmp_path)


def test_a_split_column_of_any_name_gives_the_split(tmp_path: Path) -> None:
    rows = [f"{row}.png,{'ab'[row % 2]},{'train' if row < 7 else 'Test'}" for row in range(10)]
    write_tree(tmp_path, {f"{row}.png": picture(row) for row in range(10)})
    (tmp_path / "labels.csv").write_text("\n".join(["image,kind,fold", *rows]))
    found = load_image_folder(tmp_path)
    assert found.test is not None
    assert found.test.inputs[:, 0, 0, 0].tolist() == [7, 8, 9]

    (tmp_path / "labels.csv").write_text("\n".join(["image,kind,one,two", *(f"{row},{row[8:]}" for row in rows)]))
    with pytest.raises(DatasetError, match="each of the columns one, two gives a train/test split"):
        load_image_folder(tmp_path)
