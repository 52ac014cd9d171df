import gzip
import pickle
import socket
import subprocess
import sys
import threading
from hashlib import md5
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from PIL import Image

from bflnode.fl.data.samples import as_float
from bflnode.fl.loaders.datasets import (
    FASHION_MNIST_CLASSES,
    KINDS,
    DatasetError,
    load,
    load_cifar,
    load_digits,
    load_idx,
    load_svhn,
    read_inputs,
)
from bflnode.fl.loaders.options import LoadOptions
from tests.waiting import DEADLINE_S

GENERATOR = np.random.default_rng(0)


def idx(array: np.ndarray) -> bytes:
    """An array of bytes in LeCun's IDX format."""
    sizes = b"".join(size.to_bytes(4, "big") for size in array.shape)
    return bytes((0, 0, 8, array.ndim)) + sizes + array.tobytes()


def write_idx_folder(folder: Path, *, packed: bool, classes: int = 10) -> dict[str, np.ndarray]:
    arrays = {
        "train-images-idx3-ubyte": GENERATOR.integers(0, 256, (6, 4, 5), dtype=np.uint8),
        "train-labels-idx1-ubyte": np.arange(6, dtype=np.uint8) % classes,
        "t10k-images-idx3-ubyte": GENERATOR.integers(0, 256, (3, 4, 5), dtype=np.uint8),
        "t10k-labels-idx1-ubyte": np.arange(3, dtype=np.uint8) % classes,
    }
    for name, array in arrays.items():
        if packed:
            (folder / f"{name}.gz").write_bytes(gzip.compress(idx(array)))
        else:
            (folder / name).write_bytes(idx(array))
    return arrays


def test_digits_are_those_that_scikit_learn_loads() -> None:
    import sklearn.datasets

    shard = load_digits()
    pixels, digits = sklearn.datasets.load_digits(return_X_y=True)
    ours = np.concatenate([shard.train.inputs, shard.test.inputs]).reshape(-1, 64) * 16
    labels = np.concatenate([shard.train.labels, shard.test.labels])
    assert sorted(zip(ours.tolist(), labels, strict=True)) == sorted(zip(pixels.tolist(), digits, strict=True))


def test_digits_are_split_by_class_and_scaled() -> None:
    shard = load("digits")
    assert len(shard.train) + len(shard.test) == 1797
    assert shard.input_shape == (1, 8, 8)
    assert shard.train.inputs.dtype == np.float32
    assert (shard.train.inputs.min(), shard.train.inputs.max()) == (0.0, 1.0)
    assert min(shard.test.histogram()) >= 34
    assert load("digits", options=LoadOptions(seed=1)).test.inputs.tobytes() != shard.test.inputs.tobytes()
    assert load_digits().test.inputs.tobytes() == shard.test.inputs.tobytes()


@pytest.mark.parametrize("packed", [False, True])
def test_idx_files_are_read_gzipped_or_not(tmp_path: Path, packed: bool) -> None:
    arrays = write_idx_folder(tmp_path, packed=packed)
    shard = load("fashion-mnist", tmp_path)
    np.testing.assert_array_equal(shard.train.inputs, arrays["train-images-idx3-ubyte"][:, np.newaxis])
    np.testing.assert_array_equal(shard.test.inputs, arrays["t10k-images-idx3-ubyte"][:, np.newaxis])
    np.testing.assert_array_equal(shard.train.labels, arrays["train-labels-idx1-ubyte"])
    assert shard.train.class_names == FASHION_MNIST_CLASSES
    assert load("mnist", tmp_path).train.class_names[3] == "3"


def test_missing_idx_file_is_named(tmp_path: Path) -> None:
    write_idx_folder(tmp_path, packed=True)
    (tmp_path / "t10k-labels-idx1-ubyte.gz").unlink()
    with pytest.raises(DatasetError, match=r"has neither t10k-labels-idx1-ubyte nor t10k-labels-idx1-ubyte\.gz"):
        load_idx(tmp_path, FASHION_MNIST_CLASSES)


@pytest.mark.parametrize(
    "content",
    [
        b"",
        b"\0\0\x08\x01",
        b"\0\0\x0d\x01\0\0\0\x01\0",
        b"\0\0\x08\x03\0\0\0\x01\0",
        idx(np.zeros(3, np.uint8))[:-1],
        idx(np.zeros(3, np.uint8)) + b"\0",
        b"\0\0\x08\x01\xff\xff\xff\xff\0",
    ],
)
def test_broken_idx_file_is_refused(tmp_path: Path, content: bytes) -> None:
    write_idx_folder(tmp_path, packed=False)
    (tmp_path / "train-labels-idx1-ubyte").write_bytes(content)
    with pytest.raises(
        DatasetError, match="train-labels-idx1-ubyte is not an IDX file of unsigned bytes in 1 dimensions"
    ):
        load_idx(tmp_path, FASHION_MNIST_CLASSES)


def test_truncated_gzip_is_refused(tmp_path: Path) -> None:
    write_idx_folder(tmp_path, packed=True)
    path = tmp_path / "train-images-idx3-ubyte.gz"
    path.write_bytes(path.read_bytes()[:-10])
    with pytest.raises(DatasetError, match=r"train-images-idx3-ubyte\.gz cannot be read"):
        load_idx(tmp_path, FASHION_MNIST_CLASSES)


def test_label_beyond_the_classes_names_the_folder(tmp_path: Path) -> None:
    write_idx_folder(tmp_path, packed=False)
    with pytest.raises(DatasetError, match=f"{tmp_path}: labels go from 0 to 5: with 3 classes"):
        load_idx(tmp_path, ("a", "b", "c"))


def test_fashion_mnist_of_debian_is_read_where_it_is_installed() -> None:
    if not Path("/usr/share/datasets/fashion-mnist").exists():
        pytest.skip("Debian's package dataset-fashion-mnist isn't installed")
    shard = load("fashion-mnist")
    assert (len(shard.train), len(shard.test)) == (60_000, 10_000)
    assert set(shard.train.histogram()) == {6000}


def published(name: str) -> Any:
    """One of torchvision's classes."""
    from torchvision import datasets

    return getattr(datasets, name)


def write_cifar(name: str, folder: Path, *, label_key: str, classes: list[str]) -> tuple[Any, dict[str, np.ndarray]]:
    """Write pickled batches as the published files have them, and derive a class that expects their checksums."""
    dataset = published(name)
    base = folder / dataset.base_folder
    base.mkdir(parents=True)
    pixels: dict[str, np.ndarray] = {}
    checksums: dict[str, str] = {}
    for batch, _ in [*dataset.train_list, *dataset.test_list]:
        pixels[batch] = GENERATOR.integers(0, 256, (4, 3 * 32 * 32), dtype=np.uint8)
        content = pickle.dumps({"data": pixels[batch], label_key: [0, 1, 2, 1], "batch_label": batch})
        (base / batch).write_bytes(content)
        checksums[batch] = md5(content).hexdigest()
    meta = pickle.dumps({dataset.meta["key"]: classes})
    (base / dataset.meta["filename"]).write_bytes(meta)
    derived = type(
        name,
        (dataset,),
        {
            "train_list": [[batch, checksums[batch]] for batch, _ in dataset.train_list],
            "test_list": [[batch, checksums[batch]] for batch, _ in dataset.test_list],
            "meta": {**dataset.meta, "md5": md5(meta).hexdigest()},
        },
    )
    return derived, pixels


def test_cifar10_batches_are_read(tmp_path: Path) -> None:
    names = ["airplane", "automobile", "bird"]
    dataset, pixels = write_cifar("CIFAR10", tmp_path, label_key="labels", classes=names)
    shard = load_cifar(dataset, tmp_path)
    expected = np.concatenate([pixels[f"data_batch_{number}"] for number in range(1, 6)])
    np.testing.assert_array_equal(shard.train.inputs, expected.reshape(-1, 3, 32, 32))
    np.testing.assert_array_equal(shard.test.inputs, pixels["test_batch"].reshape(-1, 3, 32, 32))
    assert shard.train.labels.tolist() == [0, 1, 2, 1] * 5
    assert shard.train.class_names == tuple(names)
    assert shard.train.inputs.dtype == np.uint8


def test_cifar100_has_fine_labels(tmp_path: Path) -> None:
    names = [f"fine {number}" for number in range(100)]
    dataset, pixels = write_cifar("CIFAR100", tmp_path, label_key="fine_labels", classes=names)
    shard = load_cifar(dataset, tmp_path)
    np.testing.assert_array_equal(shard.train.inputs, pixels["train"].reshape(-1, 3, 32, 32))
    assert shard.train.labels.tolist() == [0, 1, 2, 1]
    assert shard.classes == 100


def test_svhn_files_are_read(tmp_path: Path) -> None:
    import scipy.io

    checksums, pixels, dataset = {}, {}, published("SVHN")
    for split in ("train", "test"):
        pixels[split] = GENERATOR.integers(0, 256, (32, 32, 3, 4), dtype=np.uint8)
        path = tmp_path / f"{split}_32x32.mat"
        scipy.io.savemat(path, {"X": pixels[split], "y": np.array([[10], [1], [9], [10]], np.uint8)})
        checksums[split] = md5(path.read_bytes()).hexdigest()
    split_list = {split: [*dataset.split_list[split][:2], checksums[split]] for split in checksums}
    shard = load_svhn(type("SVHN", (dataset,), {"split_list": split_list}), tmp_path)
    np.testing.assert_array_equal(shard.train.inputs, pixels["train"].transpose(3, 2, 0, 1))
    assert shard.test.labels.tolist() == [0, 1, 9, 0]


@pytest.mark.parametrize("kind", ["cifar10", "cifar100", "svhn"])
def test_missing_published_files_are_a_clear_error_and_no_download(tmp_path: Path, kind: str) -> None:
    with pytest.raises(DatasetError, match=f"{tmp_path} doesn't hold the published files of .* allow the download"):
        load(kind, tmp_path)
    assert list(tmp_path.iterdir()) == []


def test_pickle_without_the_published_checksum_is_never_loaded(tmp_path: Path) -> None:
    write_cifar("CIFAR10", tmp_path, label_key="labels", classes=["a", "b", "c"])
    evidence = tmp_path / "evidence"

    class Trap:
        def __reduce__(self) -> tuple[object, ...]:
            return (open, (str(evidence), "w"))

    (tmp_path / "cifar-10-batches-py" / "data_batch_1").write_bytes(pickle.dumps(Trap()))
    with pytest.raises(DatasetError, match="doesn't hold the published files of CIFAR10"):
        load("cifar10", tmp_path)
    assert not evidence.exists()


def test_failed_download_is_a_clear_error(tmp_path: Path) -> None:
    """A server on the loopback has no such file; without one the error is the same."""

    class NotFound(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_error(404)

        def log_message(self, *_: object) -> None:
            """Keep the test's output clean."""

    server = HTTPServer(("127.0.0.1", 0), NotFound)
    thread = threading.Thread(target=server.serve_forever)
    thread.start()
    try:
        url = f"http://127.0.0.1:{server.server_port}/cifar.tar.gz"
        dataset = type("CIFAR10", (published("CIFAR10"),), {"url": url})
        with pytest.raises(DatasetError, match="doesn't hold the published files of CIFAR10"):
            load_cifar(dataset, tmp_path / "new", download=True)
    finally:
        server.shutdown()
        thread.join()
        server.server_close()


def test_stalled_download_ends_and_advises_another_try(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("bflnode.fl.loaders.datasets.DOWNLOAD_TIMEOUT_S", 0.05)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        url = f"http://127.0.0.1:{silent.getsockname()[1]}/cifar.tar.gz"
        with pytest.raises(DatasetError, match=r"timed out.*try again"):
            load_cifar(type("CIFAR10", (published("CIFAR10"),), {"url": url}), tmp_path, download=True)
    assert socket.getdefaulttimeout() is None


def test_npz_with_test_data_is_read(tmp_path: Path) -> None:
    path = tmp_path / "mine.npz"
    x, y = GENERATOR.random((6, 2, 4, 5)), np.array([0, 1, 2, 0, 1, 2], np.uint8)
    np.savez(path, x_train=x, y_train=y, x_test=x[:2], y_test=y[:2], class_names=["a", "b", "c"])
    shard = load("npz", path)
    np.testing.assert_array_equal(shard.train.inputs, x.astype(np.float32))
    assert shard.test.labels.tolist() == [0, 1]
    assert shard.train.class_names == ("a", "b", "c")


@pytest.mark.parametrize(
    ("shape", "expected"),
    [((10, 5, 6), (1, 5, 6)), ((10, 3, 8, 8), (3, 8, 8)), ((10, 8, 7, 3), (3, 8, 7)), ((10, 1, 8, 3), (1, 8, 3))],
)
def test_npz_inputs_may_come_without_channels_or_with_channels_last(
    tmp_path: Path, shape: tuple[int, ...], expected: tuple[int, int, int]
) -> None:
    path = tmp_path / "mine.npz"
    x = GENERATOR.integers(0, 256, shape, dtype=np.uint8)
    np.savez(path, x=x, y=np.array([[0], [1]] * 5))
    shard = load("npz", path, LoadOptions(test_share=0.4))
    assert shard.input_shape == expected
    assert (len(shard.train), len(shard.test)) == (6, 4)
    assert sorted(np.concatenate([shard.train.inputs, shard.test.inputs]).sum(axis=(1, 2, 3))) == sorted(
        x.reshape(10, -1).sum(axis=1)
    )


def test_client_that_lacks_the_last_classes_still_has_all_classes(tmp_path: Path) -> None:
    path = tmp_path / "mine.npz"
    np.savez(path, x=np.zeros((4, 2, 2), np.float32), y=[0, 0, 1, 1])
    assert load("npz", path).classes == 2
    options = LoadOptions(class_names=tuple("abcde"), test_share=0.5)
    assert load("npz", path, options).classes == 5


@pytest.mark.parametrize(
    ("arrays", "message"),
    [
        ({}, "has no x, y: save arrays named"),
        ({"x_train": np.zeros((2, 2, 2)), "y_train": [0, 1]}, "has no x_test, y_test"),
        ({"x": np.zeros((4, 64)), "y": [0, 0, 1, 1]}, r"x has the shape \(4, 64\): save \(samples, channels, height"),
        ({"x": np.zeros((4, 2, 2), np.int64), "y": [0, 0, 1, 1]}, "x is int64: save uint8 from 0 to 255, or floats"),
        ({"x": np.zeros((4, 2, 2)), "y": [0.0, 0.5, 1.0, 1.0]}, "y is float64"),
        ({"x": np.zeros((4, 2, 2)), "y": [[0, 1]] * 4}, r"y is int64 of shape \(4, 2\)"),
        ({"x": np.zeros((4, 2, 2)), "y": 3}, "y has 1 labels for 4 samples"),
        ({"x": np.zeros((4, 2, 2)), "y": [0, 1]}, "y has 2 labels for 4 samples"),
        ({"x": np.zeros((4, 2, 2)), "y": [0, -1, 1, 1]}, "labels go from -1 to 1"),
        ({"x": np.full((4, 2, 2), 1e300), "y": [0, 0, 1, 1]}, "inputs have a NaN or an infinity"),
        ({"x": np.zeros((1, 2, 2)), "y": [0]}, "1 training and 0 test samples"),
    ],
)
def test_unusable_npz_is_refused_with_the_cause(tmp_path: Path, arrays: dict[str, object], message: str) -> None:
    path = tmp_path / "mine.npz"
    np.savez(path, **arrays)  # type: ignore[arg-type]  # lists are fine
    with pytest.raises(DatasetError, match=message) as raised:
        load("npz", path)
    assert str(path) in str(raised.value)


def write_arrays(path: Path, **arrays: object) -> Path:
    np.savez(path, **arrays)  # type: ignore[arg-type]  # lists are fine
    return path


@pytest.mark.parametrize("dtype", [np.float16, np.float32, np.float64])
def test_floats_from_0_to_255_are_read_like_bytes(tmp_path: Path, dtype: type) -> None:
    x, y = GENERATOR.integers(0, 256, (8, 1, 5, 5), dtype=np.uint8), [0, 1] * 4
    shard = load("npz", write_arrays(tmp_path / "floats.npz", x=x.astype(dtype), y=y))
    other = load("npz", write_arrays(tmp_path / "bytes.npz", x=x, y=y))
    np.testing.assert_array_equal(shard.train.inputs, as_float(other.train.inputs))


@pytest.mark.parametrize(("lowest", "highest"), [(0, 1), (0, 1.02), (-2.5, 40), (-1, 1)])
def test_other_floats_stay_as_they_are(
    tmp_path: Path, lowest: float, highest: float, caplog: pytest.LogCaptureFixture
) -> None:
    x = np.linspace(lowest, highest, 40, dtype=np.float32).reshape(4, 1, 2, 5)
    shard = load("npz", write_arrays(tmp_path / "a.npz", x_train=x, y_train=[0, 1] * 2, x_test=x, y_test=[0, 1] * 2))
    np.testing.assert_array_equal(shard.train.inputs, x)
    assert not caplog.records


@pytest.mark.parametrize("highest", [16, 4095])
def test_floats_of_an_unusual_range_are_read_with_a_warning(
    tmp_path: Path, highest: int, caplog: pytest.LogCaptureFixture
) -> None:
    load("npz", write_arrays(tmp_path / "a.npz", x=np.full((4, 2, 2), float(highest)), y=[0, 0, 1, 1]))
    assert f"x goes up to {highest}: divide it by its highest possible value, models expect 0 to 1" in caplog.text


@pytest.mark.parametrize(
    ("own", "labels", "wanted", "expected"),
    [
        (["cedar", "birch", "ash"], [0, 1, 2], ("ash", "birch", "cedar"), [2, 1, 0]),
        (["Cedar", "ash"], [0, 1, 1], ("ash", "birch", "cedar"), [2, 0, 0]),
        (["ash", "unused"], [0, 0, 0], ("ash", "birch"), [0, 0, 0]),
        ([], [0, 1, 2], ("ash", "birch", "cedar"), [0, 1, 2]),
        ([], [1, 2, 3], ("ash", "birch", "cedar"), [0, 1, 2]),
        ([], [1, 2, 2], ("ash", "birch", "cedar"), [1, 2, 2]),
        ([], [2, 10, 2], tuple(sorted(map(str, range(12)))), [4, 2, 4]),
        (["0", "1", "2"], [0, 1, 2], ("ash", "birch", "cedar"), [0, 1, 2]),
    ],
)
def test_labels_of_an_npz_mean_the_classes_of_the_task(
    tmp_path: Path, own: list[str], labels: list[int], wanted: tuple[str, ...], expected: list[int]
) -> None:
    x = np.zeros((3, 2, 2), np.uint8)
    named = {"class_names": np.array(own)} if own else {}
    path = write_arrays(tmp_path / "a.npz", x_train=x, y_train=labels, x_test=x, y_test=labels, **named)
    shard = load("npz", path, LoadOptions(class_names=wanted))
    assert (shard.train.labels.tolist(), shard.test.labels.tolist()) == (expected, expected)
    assert shard.train.class_names == wanted


@pytest.mark.parametrize(
    ("labels", "message"),
    [([0, 0, 1, 1], "the class_names dog are not among the classes cat, cow: rename them"), ([0, 0, 2, 2], "0 to 2")],
)
def test_npz_about_other_classes_is_refused(tmp_path: Path, labels: list[int], message: str) -> None:
    path = write_arrays(tmp_path / "a.npz", x=np.zeros((4, 2, 2)), y=labels, class_names=["cat", "dog"])
    with pytest.raises(DatasetError, match=message):
        load("npz", path, LoadOptions(class_names=("cat", "cow")))


def test_labels_without_end_are_refused(tmp_path: Path) -> None:
    path = write_arrays(tmp_path / "a.npz", x=np.zeros((4, 2, 2)), y=np.array([0, 0, 2**60, 2**60]))
    with pytest.raises(DatasetError, match=f"labels go up to {2**60}: number the classes from 0 without gaps"):
        load("npz", path)


def test_one_image_is_read_as_samples_without_labels(tmp_path: Path) -> None:
    Image.new("RGB", (7, 5), (10, 20, 30)).save(tmp_path / "one.JPG", quality=95)
    found = read_inputs(tmp_path / "one.JPG", (3, 2, 2))
    assert (found.shape, found.dtype) == ((1, 3, 2, 2), np.uint8)
    (tmp_path / "two.png").write_bytes(b"no image")
    with pytest.raises(DatasetError, match=r"two\.png is not a readable image"):
        read_inputs(tmp_path / "two.png", (3, 2, 2))


@pytest.mark.parametrize("dtype", [np.float64, np.int64, np.uint16])
def test_samples_without_labels_are_scaled_like_labelled_ones(tmp_path: Path, dtype: type) -> None:
    x = GENERATOR.integers(0, 256, (2, 1, 5, 5), dtype=np.uint8)
    found = read_inputs(write_arrays(tmp_path / "a.npz", inputs=x.astype(dtype)), (1, 5, 5))
    np.testing.assert_array_equal(found, as_float(x))


def test_unknown_kind_and_missing_path_are_refused(tmp_path: Path) -> None:
    with pytest.raises(DatasetError, match=f"unknown dataset kind 'imagenet': use one of {', '.join(KINDS)}"):
        load("imagenet")
    with pytest.raises(DatasetError, match="data of kind cifar10 needs a path"):
        load("cifar10")
    with pytest.raises(DatasetError, match=f"{tmp_path}/none does not exist: check the path of the imagefolder data"):
        load("imagefolder", tmp_path / "none")


def test_data_with_other_classes_than_the_task_is_refused(tmp_path: Path) -> None:
    write_idx_folder(tmp_path, packed=False)
    with pytest.raises(DatasetError, match=r"fashion-mnist data has the classes T-shirt/top, .*, expected a, b"):
        load("fashion-mnist", tmp_path, LoadOptions(class_names=("a", "b")))


def test_reading_data_imports_neither_torch_nor_scikit_learn(tmp_path: Path) -> None:
    write_idx_folder(tmp_path, packed=False)
    code = (
        "import sys; from pathlib import Path; from bflnode.fl.loaders.datasets import load; load('digits'); "
        "load('mnist', Path(sys.argv[1])); sys.exit(bool({'torch', 'sklearn'} & sys.modules.keys()))"
    )
    command = [sys.executable, "-P", "-c", code, str(tmp_path)]
    assert subprocess.run(command, check=False, timeout=DEADLINE_S).returncode == 0
