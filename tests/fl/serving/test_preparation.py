"""Raw inputs get the outputs of the real transform, or else a warning or a refusal whose remedy works."""

import csv
import io
import json
import zipfile
from dataclasses import replace

import numpy as np
import pytest
import torch
from PIL import Image
from torch import nn
from torchvision import transforms as v1
from torchvision.datasets.folder import pil_loader
from torchvision.transforms import v2

import bflnode
from bflnode.fl.data._input_record import ImageTransform, InputRecord, InputRecordError
from bflnode.fl.data.dataset_inputs import array_record
from bflnode.fl.data.image_transform import replay
from bflnode.fl.data.manifest import NO_PREPROCESSING, ManifestError, TaskManifest
from bflnode.fl.data.samples import DatasetError
from bflnode.fl.serving.command_inputs import CommandInputs
from bflnode.fl.serving.export.about import input_statement
from bflnode.fl.serving.export.graph_inputs import FromRawImages
from bflnode.fl.serving.export.images import image_program
from bflnode.fl.serving.export.own_model import own_file
from bflnode.fl.serving.model_base import consumer_of
from bflnode.models import SklearnEstimator
from tests.fl.serving.test_loaded_model import model_file
from tests.fl.serving.test_torch_modes import loop_model
from tests.fl.train.test_own_contract import Task, _restored_determinism  # noqa: F401 - a fixture
from tests.node.command_line import run

STATS = {"mean": (0.4, 0.5, 0.3), "std": (0.2, 0.3, 0.1)}
END, END2 = [v1.ToTensor(), v1.Normalize(**STATS)], [v2.ToDtype(torch.float32, scale=True), v2.Normalize(**STATS)]
BICUBIC = v1.InterpolationMode.BICUBIC
TRANSFORMS = {
    "crop": ([v1.Resize(10), v1.CenterCrop((8, 7)), *END], {"resize": (10,), "crop": (8, 7)}),
    "padding": ([v1.CenterCrop(33), *END], {"crop": (33, 33)}),
    "bicubic": ([v1.Resize((30, 11), BICUBIC), *END], {"resize": (30, 11), "filter": "bicubic"}),
    "three greys": ([v1.Grayscale(3), v1.CenterCrop(9), *END], {"mode": "L", "repeats_grey": True, "crop": (9, 9)}),
    "floats": ([END[0], v1.Resize((8, 8)), END[1]], {"resize": (8, 8), "resizes": "float"}),
    "aliased": (
        [END[0], v1.Resize((8, 8), antialias=False), END[1]],
        {"resize": (8, 8), "resizes": "float", "antialias": False},
    ),
    "v2": ([v2.ToImage(), v2.Resize((8, 9)), *END2], {"resize": (8, 9), "resizes": "uint8"}),
    "flat": ([v1.Resize((4, 5)), *END, torch.flatten], {"resize": (4, 5), "is_flattened": True}),
}
REAL = v1.Compose(TRANSFORMS["crop"][0])
RECORD = InputRecord(
    kind="transform", dtype="float32", shape=(3, 8, 7), transform=ImageTransform(**TRANSFORMS["crop"][1], **STATS)
)
UNKNOWN = InputRecord(kind="prepared", dtype="float32", shape=(3, 8, 7), reason="the transform has the step Lambda")
PIXELS = np.random.default_rng(0).integers(0, 256, (5, 21, 16, 3), np.uint8)
FLOATS = torch.stack([REAL(Image.fromarray(one)) for one in PIXELS])
SMALL = PIXELS[:, :8, :7].transpose(0, 3, 1, 2).copy()


def network():
    return nn.Sequential(nn.Conv2d(3, 4, 2), nn.Flatten(), nn.Linear(168, 2))


@pytest.fixture
def files(tmp_path):
    """Images of several sizes, with a palette, transparency, grey levels and an EXIF rotation."""
    folder, turned = tmp_path / "images", Image.Exif()
    turned[0x0112] = 6
    for name in ("cat", "dog"):
        (folder / name).mkdir(parents=True)
    Image.fromarray(PIXELS[0]).save(folder / "cat/0.jpg", exif=turned)
    Image.fromarray(PIXELS[1, :9]).convert("P").save(folder / "cat/1.png")
    Image.fromarray(np.dstack([PIXELS[2], PIXELS[3, ..., 0]])).save(folder / "dog/2.png")
    Image.fromarray(PIXELS[4, ..., 0]).save(folder / "dog/3.png")
    return sorted(folder.glob("*/*"))


@pytest.fixture(params=["built-in", "own model", "own loop"])
def load(request, tmp_path):
    """A function that gives a model of (3, 8, 7) with a record."""

    def loaded(record):
        if request.param == "built-in":
            model = bflnode.load_model(model_file(None, "linear/3x8x7/2"))
        elif request.param == "own model":
            model = Task(tmp_path, network, (FLOATS, torch.arange(5) % 2), CLASSES=["no", "yes"]).delivered()
        else:
            model = loop_model(tmp_path / "recipe")
            model.classifier = network()
        model._input_record = record
        return model

    return loaded


@pytest.mark.parametrize("name", TRANSFORMS)
def test_the_replay_and_the_graph_equal_torchvision(name, files):
    steps, fields = TRANSFORMS[name]
    transform = ImageTransform(**fields, **STATS)
    for file in files:
        real = v1.Compose(steps)(pil_loader(file))
        with Image.open(file) as image:
            np.testing.assert_allclose(replay(transform, image), real, atol=1e-5)
        pixels = v1.PILToTensor()(pil_loader(file).convert(transform.mode))[None]
        in_graph = FromRawImages(nn.Identity(), transform, real.shape)(pixels)[0]
        np.testing.assert_allclose(in_graph, real, atol=1.01 / 255 / 0.1 if name == "v2" else 1e-4)


@pytest.mark.parametrize(
    "fields",
    [
        {"kind": "lambda"},
        {"kind": "transform"},
        {"kind": "arrays", "code": "1"},
        {"kind": "arrays", "shape": [2**20, 2**20]},
        {"kind": "arrays", "refuses_raw": 1},
        {"kind": "arrays", "refuses_raw": False},
        {"kind": "prepared", "reason": "\x1b[2J"},
        *(
            {"kind": "transform", "transform": steps}
            for steps in ([], {"resize": [10**6]}, {"crop": [True, 3]}, {"mean": [0.5], "std": [0.0]}, {"mean": [0.5]})
        ),
    ],
)
def test_a_record_with_unlisted_or_unbounded_parts_is_refused(fields):
    text = json.dumps(fields, sort_keys=True, separators=(",", ":"))
    with pytest.raises(InputRecordError):
        InputRecord.from_text(text)
    with pytest.raises(ManifestError):
        TaskManifest.from_bytes(f'{{"inputs":{text}}}'.encode())


def test_every_raw_form_passes_through_the_transform(load, files, tmp_path, caplog, monkeypatch):
    monkeypatch.setattr("bflnode.fl.serving.raw_images.MAX_BLOCK_IMAGES", 2)
    model, first = load(RECORD), PIXELS.transpose(0, 3, 1, 2)
    with zipfile.ZipFile(tmp_path / "all.zip", "w") as archive:
        for file in files[1:] + files[:1]:
            archive.write(file, file.name)
    np.savez(tmp_path / "raw.npz", inputs=PIXELS)
    expected = model.predict_proba(torch.stack([REAL(pil_loader(file)) for file in files]))
    contents = [file.read_bytes() for file in files]
    images = [Image.open(io.BytesIO(one)) for one in contents]

    for given in tmp_path / "images", tmp_path / "all.zip", files, np.array(list(map(str, files))), contents, images:
        assert model.predict_proba(given) == pytest.approx(expected, abs=1e-6)
    for given in PIXELS, first, list(PIXELS), torch.tensor(first), tmp_path / "raw.npz", FLOATS.numpy():
        assert model.predict_proba(given) == pytest.approx(model.predict_proba(FLOATS), abs=1e-6)
    assert torch.equal(model.read(PIXELS), FLOATS)
    assert not caplog.text


def test_a_damaged_file_is_left_out_of_a_folder_but_refused_in_a_list(load, files, caplog):
    model = load(RECORD)
    files[0].write_bytes(b"no image")

    assert np.array_equal(model.predict_proba(files[0].parents[1]), model.predict_proba(files[1:]))
    assert "3 images; left out" in caplog.text
    with pytest.raises(DatasetError, match=r"0\.jpg is not a readable image"):
        model.predict_proba(files)


def test_another_size_is_resized_with_a_warning_if_the_transform_keeps_it(load, caplog):
    model = load(replace(RECORD, transform=ImageTransform(**STATS)))
    real = torch.stack([v1.Compose([v1.Resize((8, 7)), *END])(Image.fromarray(one)) for one in PIXELS])

    assert torch.equal(model.read(PIXELS), real)
    assert caplog.text.count("training size of 8x7") == 1


def test_raw_inputs_are_refused_only_where_a_skipped_step_is_shown(load, files, caplog):
    model = load(replace(UNKNOWN, refuses_raw=True))
    for raw in SMALL, files, Image.fromarray(PIXELS[0]):
        with pytest.raises(ValueError, match=r"would skip a step, because the transform has the step Lambda.*float"):
            model.predict_labels(raw)
    model.predict_labels(FLOATS)
    assert not caplog.text

    model = bflnode.load_model(model_file(None, "linear/3x8x7/2"))
    model._input_record = UNKNOWN
    assert np.array_equal(model.predict_proba(SMALL), model.predict_proba(torch.tensor(SMALL) / 255))
    model.predict_proba(files)
    assert caplog.text.count("may skip a step, because the transform has the step Lambda") == 1


def test_prepared_silences_the_warning_about_a_step_and_takes_no_raw_images(load, caplog):
    model = load(replace(RECORD, changed_before_forward=True, refuses_raw=True))
    expected = model.predict_proba(FLOATS, prepared=True)
    model.predict(FLOATS, prepared=True), model.predict_labels(FLOATS, prepared=True), model(FLOATS)
    SklearnEstimator(model, prepared=True).predict_proba(FLOATS.numpy())
    assert not caplog.text

    assert np.array_equal(model.predict_proba(FLOATS), expected)
    assert "prepared=True" in caplog.text
    for prepared, message in (False, "would skip a step.*`step`"), (True, "these inputs are raw"):
        with pytest.raises(ValueError, match=message):
            model.predict_proba(PIXELS, prepared=prepared)


def test_the_result_of_a_transform_that_ends_in_uint8_is_not_transformed_again(caplog):
    model, steps = bflnode.load_model(model_file(None, "linear/3x8x7/2")), ImageTransform(resize=(10,), crop=(8, 7))
    model._input_record = replace(RECORD, dtype="uint8", is_scaled=True, transform=steps)
    real = v1.Compose([v1.Resize(10), v1.CenterCrop((8, 7)), v1.PILToTensor()])
    samples, expected = torch.stack([real(Image.fromarray(one)) for one in PIXELS]), model.predict_proba(PIXELS)

    assert model.predict_proba(samples, prepared=True) == pytest.approx(expected)
    assert not caplog.text
    assert model.predict_proba(samples) == pytest.approx(expected)
    assert "so they are not transformed" in caplog.text


def test_floats_up_to_255_get_a_warning(load, caplog):
    load(RECORD).predict_proba(torch.tensor(SMALL).float())
    assert "floats are not scaled" in caplog.text


def test_an_own_loop_of_imported_images_takes_them_raw(files, tmp_path):
    model, built_in = loop_model(tmp_path / "recipe"), bflnode.load_model(model_file(None, "linear/3x8x7/2"))
    model.classifier, model._input_record = network(), InputRecord(kind="imported", shape=(3, 8, 7))

    for given in files, PIXELS, SMALL:
        assert model.predict_proba(given) == pytest.approx(model.predict_proba(built_in.read(given)))


def test_images_take_the_channel_order_of_the_training_arrays():
    model = bflnode.load_model(model_file(None, "linear/8x7x3/2"))
    model._input_record = InputRecord(kind="arrays", dtype="uint8", shape=(8, 7, 3), is_scaled=True)
    last = SMALL.transpose(0, 2, 3, 1).copy()

    for given in SMALL, torch.tensor(SMALL), list(last), list(map(Image.fromarray, last)):
        assert model.predict_proba(given) == pytest.approx(model.predict_proba(last))


def test_a_file_of_a_programs_floats_keeps_its_scale(tmp_path):
    model, floats = bflnode.load_model(model_file(None, "linear/3x8x7/2")), SMALL.astype(np.float32)
    model._input_record = InputRecord(kind="arrays", dtype="float32", shape=(3, 8, 7), refuses_raw=True)
    np.savez(tmp_path / "floats.npz", inputs=floats)

    assert np.array_equal(model.outputs(tmp_path / "floats.npz"), model.outputs(floats))


def test_labelled_folders_and_arrays_pass_through_the_transform(files, tmp_path):
    model = bflnode.load_model(model_file(None, "linear/3x8x7/2"))
    inputs = CommandInputs(
        record=RECORD, consumer=consumer_of(model), preprocessing=NO_PREPROCESSING, function=model.prepared_outputs
    )
    np.savez(tmp_path / "raw.npz", x=PIXELS, y=["dog", "cat", "cat", "dog", "dog"])
    real = torch.stack([REAL(pil_loader(file)) for file in files])

    for name, floats, labels in ("images", real, [1, 1, 0, 0]), ("raw.npz", FLOATS, [0, 1, 1, 0, 0]):
        samples, outputs = inputs.labelled(tmp_path / name, ("dog", "cat"), "", None)
        assert (samples.labels.tolist(), outputs) == (labels, pytest.approx(model.outputs(floats)))

    answers = zip(files, ["cat,no", "cat,yes", "dog,yes", "dog,yes"], strict=True)
    rows = [f"{file.relative_to(tmp_path / 'images')},{answer}" for file, answer in answers]
    (tmp_path / "images" / "labels.csv").write_text("\n".join(["file,label,consent", *rows]))
    samples, _ = inputs.labelled(tmp_path / "images", ("dog", "cat"), "label", None, b'leave_out.consent = ["no"]')
    assert samples.labels.tolist() == [1, 0, 0]


def test_the_command_applies_a_files_transform(files, tmp_path):
    (file := tmp_path / "m.safetensors").write_bytes(model_file(None, "linear/3x8x7/2", input_record=RECORD))
    expected = bflnode.load_model(file).predict_proba(torch.stack([REAL(pil_loader(one)) for one in files]))

    done = run("model", "predict", tmp_path / "images", "--model", file, "-o", tmp_path / "out.csv")

    assert done.exit_code == 0, done.output
    rows = list(csv.DictReader((tmp_path / "out.csv").read_text("utf-8-sig").splitlines()))
    assert [row["image"] for row in rows] == ["cat/0.jpg", "cat/1.png", "dog/2.png", "dog/3.png"]
    assert [float(row["probability of dog"]) for row in rows] == pytest.approx(expected[:, 1], abs=1e-3)


def applied(content, form, inputs):
    if form == "torch":
        return torch.export.load(io.BytesIO(content)).module()(torch.tensor(inputs)).detach().numpy()
    return pytest.importorskip("onnxruntime").InferenceSession(content).run(None, {"input": inputs})[0]


@pytest.mark.slow
@pytest.mark.parametrize("form", ["torch", pytest.param("onnx", marks=pytest.mark.release)])
def test_an_export_takes_and_states_the_input_of_its_record(form):
    model, raw = bflnode.load_model(model_file(None, "linear/3x8x7/2")), PIXELS.transpose(0, 3, 1, 2).copy()
    cases = (RECORD, raw, "uint8 (samples, 3, any height, any width)"), (UNKNOWN, FLOATS.numpy(), "float32 (samples, 3")

    for record, inputs, statement in cases:
        content = image_program(model.classifier, (3, 8, 7), NO_PREPROCESSING, None, record, form, {})
        assert applied(content, form, inputs) == pytest.approx(model.predict_proba(FLOATS), abs=1e-4)
        assert input_statement(content, form).startswith(f"The file takes {statement}")


@pytest.mark.slow
def test_an_own_export_omits_the_transform_if_a_step_follows_it():
    about = {"input_record": replace(RECORD, changed_before_forward=True).to_json()}
    content = own_file(module := network(), torch.zeros(2, 3, 8, 7), "outputs", "torch", about)

    assert applied(content, "torch", FLOATS.numpy()) == pytest.approx(module(FLOATS).detach().numpy())
    assert "float32 (samples, 3, 8, 7), as `forward` got it" in input_statement(content, "torch")


@pytest.mark.slow
def test_an_own_export_takes_floats_as_released_unless_raw_images_are_asked_for():
    about, module = {"input_record": RECORD.to_json()}, network()
    content = own_file(module, torch.zeros(2, 3, 8, 7), "outputs", "torch", about)

    assert applied(content, "torch", FLOATS.numpy()) == pytest.approx(module(FLOATS).detach().numpy())
    assert "--raw-images" in (statement := input_statement(content, "torch"))
    assert statement.endswith("which is not converted to probabilities.")


@pytest.mark.slow
def test_a_built_in_export_keeps_its_uint8_input_if_the_floats_were_divided_pixels():
    model, floats = bflnode.load_model(model_file(None, "linear/3x8x7/2")), SMALL / np.float32(255)
    record = array_record([(one, 0) for one in floats])
    content = image_program(model.classifier, (3, 8, 7), NO_PREPROCESSING, None, record, "torch", {})

    assert applied(content, "torch", SMALL) == pytest.approx(model.predict_proba(floats), abs=1e-4)
    for other in floats / 16, floats.round():
        assert not array_record([(one, 0) for one in other]).has_byte_levels
