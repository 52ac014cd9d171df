"""Recorded transforms, compared with torchvision and timm themselves."""

import random

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from bflnode.fl.data._input_record import InputRecord
from bflnode.fl.data.image_transform import replay
from bflnode.fl.data.sample_trees import ArrayForm
from bflnode.fl.data.samples import load_shard, save_shard
from bflnode.fl.data.stand_in import stand_in
from bflnode.fl.loaders.memory import load_memory, read_memory

torch = pytest.importorskip("torch")
torchvision = pytest.importorskip("torchvision")
Image = pytest.importorskip("PIL.Image")
v1, v2, datasets = torchvision.transforms, pytest.importorskip("torchvision.transforms.v2"), torchvision.datasets
data = torch.utils.data

STATISTICS = (0.485, 0.456, 0.406), (0.229, 0.224, 0.225)
END = [v1.ToTensor(), v1.Normalize(*STATISTICS)]


def noise(seed, height, width):
    return Image.fromarray(np.random.default_rng(seed).integers(0, 256, (height, width, 3), np.uint8))


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    """Square images of one size, which hide the difference between many transforms."""
    root = tmp_path_factory.mktemp("images")
    for number in range(4):
        (root / "ab"[number % 2]).mkdir(exist_ok=True)
        noise(number, 24, 24).save(root / "ab"[number % 2] / f"{number}.png")
    return root


@pytest.fixture(autouse=True)
def few_repeated_reads(monkeypatch):
    monkeypatch.setattr("bflnode.fl.loaders.torch_datasets.REPEATED_READS", 2)


def record_of(given):
    return read_memory(given, 0).input_record


def assert_replays(record, transform, sizes, levels=0.001):
    assert (record.kind, record.reason) == ("transform", "")
    for size in sizes:
        image = noise(sum(size), *size)
        real, replayed = transform(image).numpy(), replay(record.transform, image)
        assert real.shape == replayed.shape
        assert np.abs(real - replayed).max() * 255 * min(record.transform.std or (1,)) <= levels


@st.composite
def transforms(draw):
    library, side = draw(st.sampled_from([v1, v2])), st.integers(5, 40)
    is_tensor_first = draw(st.booleans())
    filters = ["nearest", "bilinear", "bicubic", *([] if is_tensor_first else ["box", "hamming", "lanczos"])]
    mode = v1.InterpolationMode(draw(st.sampled_from(filters)))
    sizing = []
    if size := draw(st.none() | side | st.tuples(side, side)):
        sizing.append(library.Resize(size, mode, antialias=draw(st.booleans()) or not is_tensor_first))
    if size := draw(st.none() | side | st.tuples(side, side)):
        sizing.append(library.CenterCrop(size))
    channels = draw(st.sampled_from([0, 0, 1, 3]))
    grey = [library.Grayscale(channels)] if channels else []
    to_bytes, to_floats = [v2.ToImage()], [v2.ToDtype(torch.float32, scale=True)]
    if library is v1:
        to_bytes, to_floats = [], [v1.ToTensor()]
    if not is_tensor_first:
        steps = [*sizing, *to_bytes, *to_floats]
    else:
        steps = [*to_bytes, *sizing, *to_floats] if to_bytes and draw(st.booleans()) else to_bytes + to_floats + sizing
    values = st.lists(st.floats(0.125, 1), min_size=channels or 3, max_size=channels or 3)
    normalise = [library.Normalize(draw(values), draw(values))] if draw(st.booleans()) else []
    return library.Compose([*grey, *steps, *normalise])


@settings(max_examples=40, deadline=None)
@given(transforms(), st.lists(st.tuples(st.integers(8, 90), st.integers(8, 90)), min_size=3, max_size=3))
def test_generated_transform_is_recorded_and_replays_on_new_images(folder, transform, sizes):
    assert_replays(record_of(data.Subset(datasets.ImageFolder(folder, transform), [0, 3])), transform, sizes)


def test_presets_of_torchvision_and_timm_are_recorded(folder):
    presets = [torchvision.models.ResNet18_Weights.DEFAULT.transforms(crop_size=20, resize_size=26)]
    presets.append(pytest.importorskip("timm.data").create_transform(32, interpolation="bicubic", crop_pct=0.9))
    for preset in presets:
        assert_replays(record_of(datasets.ImageFolder(folder, preset)), preset, [(50, 31), (17, 64)])


@pytest.mark.parametrize("library", [v1, v2])
@pytest.mark.parametrize("resampling", [Image.NEAREST, Image.BICUBIC, Image.Resampling.LANCZOS])
def test_a_filter_that_is_named_by_pillows_constant_is_recorded(folder, library, resampling):
    transform = v1.Compose([library.Grayscale(3), library.Resize(16, resampling), *END])
    assert_replays(record_of(datasets.ImageFolder(folder, transform)), transform, [(50, 31), (9, 12)])


def test_array_dataset_of_grey_images_is_recorded():
    digits = object.__new__(datasets.MNIST)
    digits.data, digits.targets = torch.randint(256, (6, 12, 12), dtype=torch.uint8), torch.arange(6) % 2
    digits.transform, digits.target_transform = v1.Compose([v1.ToTensor(), v1.Normalize((0.1,), (0.3,))]), None
    assert record_of(digits).to_json() == {
        "kind": "transform",
        "dtype": "float32",
        "shape": [1, 12, 12],
        "transform": {"mode": "L", "mean": [0.1], "std": [0.3]},
    }


def test_test_transform_is_found_inside_wrappers_and_stored(folder, tmp_path):
    transform = v1.Compose([v1.Resize(16), *END])
    train = datasets.ImageFolder(folder, v1.Compose([v1.RandomCrop(16), *END]))
    parts = data.random_split(datasets.ImageFolder(folder, transform), [1, 3])
    save_shard(tmp_path / "site.npz", load_memory((train, data.DataLoader(data.ConcatDataset(parts), 2))))
    assert_replays(load_shard(tmp_path / "site.npz").train.form.inputs, transform, [(40, 19)])


class OwnFolder(datasets.ImageFolder):
    def __getitem__(self, index):
        return super().__getitem__(index)


UNREPLAYABLE = "the test transform's steps cannot be replayed in their order or with their options"
AWKWARD = {
    "random crop": ([v1.RandomResizedCrop(16), *END], "the test transform has the step RandomResizedCrop", True),
    "rare flip": ([v1.RandomHorizontalFlip(1e-9), v1.ToTensor()], "the test transform has the step Random", False),
    "scaling": ([v1.PILToTensor(), v1.Lambda(lambda x: x / 255)], "the test transform has the step Lambda", False),
    "shifting": ([v1.ToTensor(), v1.Lambda(lambda x: 2 * x - 1)], "the test transform has the step Lambda", True),
    "subclass": ([v1.ToTensor(), type("Normalize", (v1.Normalize,), {})(0, 1)], "the test transform has", False),
    "crop before resize": ([v1.CenterCrop(24), v1.Resize(16), *END], UNREPLAYABLE, True),
    "bicubic before grey": ([v1.Resize(32, Image.BICUBIC), v1.Grayscale(3), *END], UNREPLAYABLE, True),
    "two resizes": ([v1.Resize(24), v1.Resize(16), v1.ToTensor()], UNREPLAYABLE, False),
    "two normalisations": ([*END, v1.Normalize(*STATISTICS)], UNREPLAYABLE, True),
    "padding after normalising": ([*END, v1.CenterCrop(20)], UNREPLAYABLE, True),
    "bounded resize": ([v1.Resize(16, max_size=900), v1.ToTensor()], "the test transform has a Resize with", False),
    "half precision": ([v1.ToTensor(), v1.ConvertImageDtype(torch.float16)], UNREPLAYABLE, False),
}


@pytest.mark.parametrize(("steps", "reason", "refuses_raw"), AWKWARD.values(), ids=AWKWARD)
def test_awkward_transform_is_not_recorded(folder, steps, reason, refuses_raw):
    record = record_of(datasets.ImageFolder(folder, v1.Compose(steps)))
    assert (record.kind, record.reason[: len(reason)], record.refuses_raw) == ("prepared", reason, refuses_raw)


def test_own_code_around_a_plain_transform_is_not_recorded(folder):
    plain, other = (datasets.ImageFolder(folder, one) for one in (v1.ToTensor(), v1.Compose(END)))
    own_loader = datasets.ImageFolder(folder, v1.ToTensor(), loader=lambda path: Image.open(path).copy())
    found = map(record_of, (OwnFolder(folder, v1.ToTensor()), own_loader, data.ConcatDataset([plain, other])))
    assert [(one.kind, one.reason, one.refuses_raw) for one in found] == [
        ("prepared", "the dataset OwnFolder prepares its samples with its own code", False),
        ("prepared", "the dataset has its own image loader", False),
        ("prepared", "the parts of the ConcatDataset have different transforms", True),
    ]


def test_transform_of_a_hugging_face_dataset_is_not_recorded():
    rows = pytest.importorskip("datasets").Dataset.from_dict({"x": [1.0, 2.0, 3.0, 4.0], "label": [0, 1, 0, 1]})
    rows = rows.with_transform(lambda batch: {"x": torch.tensor(batch["x"])[:, None], "label": batch["label"]})
    record = record_of(rows)
    assert (record.kind, record.reason, record.refuses_raw) == (
        "prepared",
        "the samples come from a Hugging Face Dataset",
        True,
    )


def test_recording_calls_no_unknown_step(folder):
    generator = random.Random(0)
    dataset = datasets.ImageFolder(folder, v1.Compose([v1.ToTensor(), lambda x: x * generator.random()]))
    record_of(dataset)
    reference = random.Random(0)
    for _ in range(len(dataset) + 1):  # each sample, and one repeated read that differs
        reference.random()
    assert generator.getstate() == reference.getstate()


def test_one_sample_does_not_decide_the_record_of_arrays():
    inputs, labels = np.full((8, 5), 0.5), np.arange(8) % 2
    plain = InputRecord(kind="arrays", dtype="float64", shape=(5,))
    inputs[3] = 99
    assert record_of((inputs, labels)) == plain
    assert record_of(data.TensorDataset(torch.tensor(inputs), torch.tensor(labels))) == plain
    assert record_of((inputs + 5, labels)).refuses_raw


def test_generated_samples_lack_the_mean_of_the_real_ones(folder):
    record = stand_in(load_memory(datasets.ImageFolder(folder, v1.Compose(END))).train).train.form.inputs
    assert (record.kind, record.transform, record.refuses_raw) == ("prepared", None, True)


def test_form_of_an_earlier_version_has_no_record():
    assert ArrayForm.from_bytes(b'{"sample_shape": [5], "has_classes": true}').inputs is None
