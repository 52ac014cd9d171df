"""Everything that runs an encoder is in one file, so that one test process imports transformers."""

import io
import json
import shutil
import threading
from dataclasses import replace

import numpy as np
import pytest
import tomli_w
from PIL import Image

from bflnode.fl.data.manifest import Preprocessing
from bflnode.fl.data.samples import DatasetError, content_digest
from bflnode.fl.data.splitting import all_records
from bflnode.fl.encoders import Encoder, EncoderError, load_encoder, resolve_encoder
from bflnode.fl.encoders.cache import cache_folder, clear_cache
from bflnode.fl.encoders.cached import embed_images, embed_texts
from bflnode.fl.encoders.parallel import BATCHES_PER_WORKER, MAX_WORKERS, run_batches
from bflnode.fl.images.file import UnreadableImage, check_image, decode_image, decode_shrunk
from bflnode.fl.loaders import encoded
from bflnode.fl.loaders.datasets import load, read_records
from bflnode.fl.loaders.options import LoadOptions
from bflnode.fl.loaders.texts import read_texts
from bflnode.fl.serving.unlabelled import read_unlabelled
from bflnode.fl.tables.loading import TableOptions
from bflnode.node.experiments.file import read_experiment
from bflnode.node.experiments.results import read_rounds
from bflnode.node.experiments.run import Workers, run_experiment
from bflnode.node.experiments.store import make_folder
from tests.fl.encoders.tiny import install_tiny, tiny_checkpoint

IMAGES = np.random.default_rng(0).integers(0, 256, (20, 3, 6, 6), np.uint8)


@pytest.fixture
def text(tmp_path, monkeypatch):
    spec = install_tiny("bert", tmp_path, monkeypatch)
    return LoadOptions(preprocessing=Preprocessing(encoder=spec), text="text", table=TableOptions(target="label"))


@pytest.fixture
def image(tmp_path, monkeypatch):
    return LoadOptions(preprocessing=Preprocessing(encoder=install_tiny("dinov2", tmp_path, monkeypatch)))


@pytest.fixture
def batches(monkeypatch):
    sizes, run = [], Encoder._run
    monkeypatch.setattr(Encoder, "_run", lambda self, *inputs: sizes.append(len(inputs[0])) or run(self, *inputs))
    return sizes


@pytest.fixture
def two_threads():
    import torch

    before = torch.get_num_threads()
    torch.set_num_threads(2)
    yield torch
    torch.set_num_threads(before)


def written(path, content):
    path.write_text(content)
    return path


@pytest.mark.slow
def test_a_texts_embedding_does_not_depend_on_its_batch(text):
    encoder, texts = load_encoder(text.preprocessing.encoder), ["too long " * 99, "a", "some words", "a", ""]
    alone = np.concatenate([encoder.encode_texts([one]) for one in texts])

    assert np.allclose(encoder.encode_texts(texts), alone, atol=1e-4)
    assert np.allclose(embed_texts(encoder, texts), alone, atol=1e-4)
    assert np.allclose(np.linalg.norm(alone, axis=3), 8)
    assert not np.allclose(alone[1], alone[2], atol=0.1)


def test_texts_are_batched_by_tokens_and_keep_their_rows(text, two_threads, monkeypatch):
    monkeypatch.setattr("bflnode.fl.encoders.encoder.SORTED_TEXTS", 80)
    encoder, masks, run, steps = load_encoder(text.preprocessing.encoder), [], Encoder._run, []
    texts = [f"{number:03}{filler * 29}" for number in range(48) for filler in (" a", "  ")]
    expected = encoder.module(*map(two_threads.from_numpy, encoder.tokenize(texts)))
    monkeypatch.setattr(Encoder, "_run", lambda self, ids, mask: masks.append(mask) or run(self, ids, mask))

    assert np.allclose(encoder.encode_texts(texts), expected, atol=1e-4)
    assert sorted(mask.shape for mask in masks) == [(16, 34), (20, 5), (30, 34), (30, 34)]
    masks.clear()
    assert np.allclose(embed_texts(encoder, texts * 2, lambda *step: steps.append(step))[96:], expected, atol=1e-4)
    assert (sum(map(len, masks)), steps[-1], sorted(steps)) == (96, (192, 192), steps)


def test_an_images_embedding_is_that_of_the_exported_module_alone(image, two_threads):
    encoder = load_encoder(image.preprocessing.encoder)
    alone = [encoder.module(two_threads.tensor(encoder.resize(one))[None] / 255) for one in IMAGES]

    assert np.allclose(encoder.encode_images(IMAGES), np.concatenate(alone), atol=1e-4)


def test_batches_run_side_by_side_with_a_bounded_queue_and_are_stored_in_order(two_threads):
    together, taken, stored = threading.Barrier(2, timeout=60), [], []

    def run(_):
        together.wait()
        return two_threads.get_num_threads()

    def store(batch, threads):
        assert len(taken) - len(stored) <= 2 * BATCHES_PER_WORKER
        stored.append((batch, threads))

    run_batches(run, (taken.append(batch) or batch for batch in range(10)), store, MAX_WORKERS)

    assert stored == [(batch, 1) for batch in range(10)]
    later = threading.Thread(target=lambda: stored.append(two_threads.get_num_threads()))
    later.start()
    later.join()
    assert stored[-1] == two_threads.get_num_threads() == 2


def test_ctrl_c_stores_the_running_batches_and_leaves_no_thread(two_threads):
    running, stored, before = threading.Barrier(3, timeout=60), [], set(threading.enumerate())

    def batches():
        yield from (0, 1)
        running.wait()
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        run_batches(lambda _: running.wait(), batches(), lambda batch, _: stored.append(batch), MAX_WORKERS)

    assert stored == [0, 1]
    assert set(threading.enumerate()) <= before


def test_a_failing_batch_raises_its_error_and_is_not_stored(two_threads):
    stored = []

    with pytest.raises(ZeroDivisionError):
        run_batches(lambda batch: 1 / batch, [1, 0], lambda batch, _: stored.append(batch), MAX_WORKERS)

    assert stored == [1]


@pytest.mark.parametrize(
    ("mode", "form", "size"),
    [("RGB", "JPEG", (90, 50)), ("L", "JPEG", (9, 40)), ("CMYK", "JPEG", (40, 40)), ("RGBA", "PNG", (30, 20))],
)
def test_shrinking_while_decoding_changes_no_pixel_and_a_check_finds_damage(image, mode, form, size):
    encoder, file, turned = load_encoder(image.preprocessing.encoder), io.BytesIO(), Image.Exif()
    turned[0x0112] = 6
    Image.frombytes(mode, size, np.random.default_rng(0).bytes(20_000)).save(file, form, exif=turned)
    content = file.getvalue()

    shrunk, whole = decode_shrunk(content, 16).pixels, decode_image(content, None)

    assert np.array_equal(np.broadcast_to(shrunk, (3, 16, 16)), encoder.resize(whole.pixels))
    assert check_image(content).remarks == whole.remarks
    with pytest.raises(UnreadableImage, match="truncated"):
        check_image(content[:-50])


def test_only_files_beyond_the_memory_limit_are_read_again(image, tmp_path, monkeypatch):
    files = [tmp_path / "images" / "ab"[number // 3] / f"{number}.png" for number in range(6)]
    for file, pixels in zip(files, IMAGES, strict=False):
        file.parent.mkdir(parents=True, exist_ok=True)
        Image.fromarray(pixels.transpose(1, 2, 0)).save(file)
    monkeypatch.setattr(encoded, "MAX_HELD_BYTES", 2 * IMAGES[0].nbytes)
    records = read_records("imagefolder", tmp_path / "images", image)
    digests = [content_digest(file.read_bytes()) for file in files]

    written(files[1], "changed")
    expected = load_encoder(image.preprocessing.encoder).encode_images(IMAGES[5::-1])
    assert np.allclose(records.embed(digests[::-1]), expected, atol=1e-4)
    written(files[2], "changed")
    with pytest.raises(DatasetError, match="changed while it was encoded"):
        records.encode()


def test_resnet_equals_torchvisions_pipeline(tmp_path, monkeypatch):
    import torch
    from safetensors.torch import load_file
    from torchvision import models, transforms

    encoder, model = load_encoder(install_tiny("resnet", tmp_path, monkeypatch)), models.resnet18(num_classes=2).eval()
    model.load_state_dict(load_file(encoder.folder / "model.safetensors"))
    model.fc = torch.nn.Identity()
    prepare = models.ResNet18_Weights.DEFAULT.transforms(
        crop_size=128, resize_size=128, interpolation=transforms.InterpolationMode.BICUBIC
    )
    expected = model(prepare(Image.fromarray(IMAGES[0].transpose(1, 2, 0)))[None]).detach()

    assert np.allclose(encoder.encode_images(IMAGES[:1])[0, 0], 8 * expected / expected.norm(), atol=1e-4)


def test_only_hyperparameters_are_read_and_missing_weights_are_refused(text, tmp_path):
    def encode(**settings):
        file = tiny_checkpoint("bert", tmp_path / "changed") / "config.json"
        file.write_text(json.dumps(json.loads(file.read_text()) | settings))
        return load_encoder(resolve_encoder(file.parent)).encode_texts(["text"])

    assert np.array_equal(encode(attn_implementation="absent", transformers_weights="absent.bin"), encode())
    with pytest.raises(EncoderError, match=r"lacks encoder\.layer\.1"):
        encode(num_hidden_layers=2)


def test_interrupted_encoding_resumes_from_a_private_cache(image, batches, two_threads):
    def interrupt(done, _):
        if done == 2:
            raise KeyboardInterrupt

    encoder = load_encoder(image.preprocessing.encoder)
    with pytest.raises(KeyboardInterrupt):
        embed_images(encoder, IMAGES, 20, interrupt)
    assert 1 <= len(batches) <= 2 * BATCHES_PER_WORKER
    resumed = embed_images(encoder, IMAGES, 20)

    assert np.array_equal(embed_images(encoder, IMAGES[::-1], 20), resumed[::-1])
    assert sum(batches) == 20
    assert np.allclose(resumed, encoder.encode_images(IMAGES), atol=1e-4)
    assert [path.stat().st_mode & 0o777 for path in (cache_folder(), *cache_folder().iterdir())] == [0o700, 0o600]
    other = written(cache_folder() / "own.sqlite", "")
    assert clear_cache() > 0
    assert list(cache_folder().iterdir()) == [other]


def test_a_damaged_or_foreign_cache_does_not_change_the_result(text, tmp_path, monkeypatch, caplog):
    encoder = load_encoder(text.preprocessing.encoder)
    first = embed_texts(encoder, ["text"])
    assert not np.allclose(embed_texts(load_encoder(install_tiny("bert", tmp_path, monkeypatch, 1)), ["text"]), first)
    for file in cache_folder().iterdir():
        file.write_text("damaged" * 99)

    assert np.allclose(embed_texts(encoder, ["text"]), first)
    assert "bflnode encoder clear-cache" in caplog.text


@pytest.mark.parametrize("held_bytes", [0, encoded.MAX_HELD_BYTES])
@pytest.mark.parametrize("is_archive", [False, True])
def test_training_and_prediction_encode_image_files_alike(image, tmp_path, monkeypatch, is_archive, held_bytes):
    monkeypatch.setattr(encoded, "MAX_HELD_BYTES", held_bytes)
    root = tmp_path / "images"
    for number, pixels in enumerate(IMAGES[:6]):
        (root / "ab"[number % 2]).mkdir(parents=True, exist_ok=True)
        own = Image.fromarray(pixels.transpose(1, 2, 0) if number else pixels[0].astype(np.uint16) * 4)
        own.resize((5 + 9 * number, 12)).save(root / "ab"[number % 2] / f"{number}.png")
    written(root / "a" / "broken.png", "not an image")
    path = tmp_path / shutil.make_archive(str(root), "gztar", root) if is_archive else root
    options = replace(image, preprocessing=replace(image.preprocessing, intensity=(0, 1020)))

    shard = load("imagefolder", path, options)
    predicted = read_unlabelled(path, shard.input_shape, preprocessing=options.preprocessing)

    data = all_records(shard)
    rows = [data.digests.tolist().index(content_digest((root / name).read_bytes())) for name in predicted.names]
    assert np.allclose(data.inputs[rows], predicted.inputs, atol=1e-4)
    assert data.labels[rows].tolist() == [0, 0, 0, 1, 1, 1]
    assert shard.preprocessing == options.preprocessing


def test_a_site_with_some_classes_keeps_its_cells_and_units(text, tmp_path, caplog):
    rows = 'text,label,person\n007,Z,1\nn/a,z,1\n"two\nlines",old,2\n,z,3\nunlabelled,,3\nTotal,z,4\n'
    path, names = written(tmp_path / "site.csv", rows), (*(f"класс {number}" for number in range(999)), "z")
    written(tmp_path / "site.toml", 'value.label.old = "класс 5"')
    options = replace(text, class_names=names, table=TableOptions(target="label", unit="person"))

    shard = load("table", path, options)

    data, labels = all_records(shard), {"007": 999, "n/a": 999, "two\nlines": 5, "Total": 999}
    assert read_texts(path, options).texts == list(labels)
    assert dict(zip(data.digests, data.labels, strict=True)) == {
        content_digest(k.encode()): v for k, v in labels.items()
    }
    assert (shard.unit, len(set(data.units)), set(shard.train.units) & set(shard.test.units)) == ("person", 3, set())
    assert "left out: 1 without a text (first: record 4), 1 without a label (first: record 5)" in caplog.text


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        ({"text": ""}, "name the text column with --text"),
        ({"text": "label"}, "is both the text and the label"),
        ({"class_names": ("x", "z")}, "1 of 3 rows have labels that are not classes of the task, such as 'y'"),
        ({"table": TableOptions(target="label", unit="person")}, "is missing in 1 of 3 rows"),
    ],
)
def test_a_faulty_table_is_refused_before_encoding(text, tmp_path, batches, change, reason):
    path = written(tmp_path / "site.csv", "text,label,person\none,x,1\ntwo,x,\nthree,y,2\n")

    with pytest.raises(DatasetError, match=reason):
        load("table", path, replace(text, **change))
    assert not batches


def test_data_that_does_not_suit_the_encoder_is_refused(text, image, tmp_path):
    np.savez(tmp_path / "normalised.npz", x=IMAGES / 128 - 1, y=np.arange(20) % 2)

    with pytest.raises(EncoderError, match="encodes text data, not image data"):
        load("digits", None, text)
    with pytest.raises(EncoderError, match="without normalisation"):
        load("npz", tmp_path / "normalised.npz", image)


def run(tmp_path, **settings):
    document = {"name": "test", "clients": 2, "rounds": 2, "methods": [{"name": "paa"}], **settings}
    file = written(tmp_path / "experiment.toml", tomli_w.dumps(document))
    folder = make_folder(tmp_path / "results", file, *read_experiment(file))
    run_experiment(folder, Workers(), lambda _: None)
    return folder


def test_an_experiment_encodes_its_subset_once_for_all_seeds(image, tmp_path, batches):
    folder = run(tmp_path, encoder="tiny/dinov2", seeds=[1, 2], alphas=[0], data={"samples": 30, "test_samples": 20})

    assert sum(batches) == 50
    assert folder.experiment.training.learning_rate == 0.01


@pytest.mark.parametrize(("kind", "path"), [("table", "sites/a.csv"), ("sites", "sites")])
def test_an_experiment_learns_from_text(text, tmp_path, kind, path):
    (tmp_path / "sites").mkdir()
    for site in "ab":
        rows = (f"{label * 12} {site}{number},{label}\n" for number in range(60) for label in "xy")
        written(tmp_path / "sites" / f"{site}.csv", "text,label\n" + "".join(rows))
    data = {"kind": kind, "path": path, "text": "text", "target": "label"}

    folder = run(tmp_path, data=data, task={"encoder": "tiny-bert", "pay": "shapley"}, training={"batch_size": 8})

    assert [result.values["post"] for result in read_rounds(folder) if result.round == 2] == [1, 1]
