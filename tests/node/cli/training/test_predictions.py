"""Prediction, evaluation, the Python API and exports agree with each other, for every kind of task."""

import csv
import re
from dataclasses import replace

import numpy as np
import pandas as pd
import pytest
import safetensors.numpy
import torch
from PIL import Image

import bflnode
from bflnode.consensus.chain.specification import StrategyId
from bflnode.fl.data.manifest import Preprocessing, TaskManifest
from bflnode.fl.data.samples import LabelledData, Shard, save_shard
from bflnode.fl.loaders.datasets import load
from bflnode.fl.loaders.options import LoadOptions
from bflnode.fl.models.architectures import architecture
from bflnode.fl.models.model_file import ModelDescription
from bflnode.fl.tables.loading import TableOptions
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tensors.weights import serialize
from bflnode.node.ingest.recipes import RecipeStore
from bflnode.node.models import model_files
from bflnode.node.rpc.methods import RpcMethods
from bflnode.node.studies.repeats.identity import with_contents
from bflnode.node.studies.training import _has_model
from bflnode.storage.blob_store import BlobStore
from tests.fl.encoders.tiny import DIMENSION, install_tiny, use_store
from tests.fl.recipes.tiny import tiny_recipe, tiny_spec
from tests.fl.serving.export.test_graphs import module_of, run_onnx, run_torch
from tests.fl.serving.table_files import write_model
from tests.installation import ROOT
from tests.node.command_line import complaint, read, run
from tests.node.learning_chain import ARCHITECTURE
from tests.node.manifest_homes import published, requester_home
from tests.node.nodes import opened
from tests.node.stored_homes import learning_home

HEAD = f"linear/1x1x{DIMENSION}/2"
CLASSES = ("carte", "現金")
TEXTS = ["My card has not arrived", "How do I get cash?"]
"""Those of the documentation's examples."""


def classifier_home(folder, identifier, preprocessing):
    manifest = TaskManifest(class_names=CLASSES, preprocessing=preprocessing)
    weights = architecture(identifier).dump(module_of(identifier))
    return requester_home(folder / "home", published(manifest, identifier, weights), manifest.to_bytes(), weights)


def predicted(*arguments):
    return np.array([one["probabilities"] for one in read("model", "predict", *arguments)["predictions"]])


def refusal(*arguments):
    """The error's line, which follows the warning about the initial model."""
    result = run("model", *arguments)
    assert result.exit_code == 1, result.output
    assert "unexpected" not in result.stderr
    return result.stderr.splitlines()[-1]


def close_to(probabilities):
    return pytest.approx(probabilities, abs=1e-4)


def softmax(logits):
    return logits.softmax(dim=1).detach().numpy()


@pytest.fixture(autouse=True)
def in_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("BFLNODE_HOME", str(tmp_path / "home"))


@pytest.fixture
def text_task(tmp_path, monkeypatch):
    preprocessing = Preprocessing(encoder=install_tiny("bert", tmp_path, monkeypatch))
    return classifier_home(tmp_path, HEAD, preprocessing), preprocessing


@pytest.mark.slow
def test_evaluation_prediction_and_export_use_one_predictor(tmp_path):
    home = learning_home(tmp_path / "home", rule=StrategyId.PRIOR_ROWS)
    images = np.random.default_rng(0).integers(0, 256, (8, *ARCHITECTURE.input_shape), np.uint8)
    data = LabelledData(images, np.arange(8) // 6, CLASSES)
    save_shard(home.shard, Shard(data, data))
    np.savez("new.npz", inputs=images)
    losses = []
    for options in ((), ("--no-memory",), ("--no-prior", "--no-memory"), ("--no-prior", "--memory")):
        losses.append(read("model", "eval", *options)["loss"])
        assert -np.log(predicted("new.npz", *options)[range(8), data.labels]).mean() == pytest.approx(losses[-1])
    assert len(set(losses)) == 4
    assert read("model", "eval", "--no-prior")["has_memory"], "as released"
    assert not read("model", "predict", "new.npz", "--no-prior")["has_memory"], "as released"
    read("model", "get", "--format", "torch", "--prior", "-o", "m.pt2")
    assert run_torch((tmp_path / "m.pt2").read_bytes(), images)[0] == pytest.approx(predicted("new.npz"), abs=1e-6)
    read("model", "export", "-o", "served.pt2")
    assert run_torch((tmp_path / "served.pt2").read_bytes(), images)[0] == close_to(predicted("new.npz"))
    read("model", "export")
    assert softmax(bflnode.load_model("model.safetensors")(torch.from_numpy(images))) == close_to(predicted("new.npz"))
    assert predicted("new.npz", "--model", "model.safetensors") == close_to(predicted("new.npz"))
    assert "already exists" in refusal("export")
    read("model", "get", "--described", "-o", "m.safetensors")
    program = model_files.export_program((tmp_path / "m.safetensors").read_bytes(), "torch", prior=data)
    assert run_torch(program, images)[0] == pytest.approx(predicted("new.npz", "--no-memory"), abs=1e-6)

    save_shard(home.shard, Shard(data.take(np.arange(6)), data))
    assert "never predicts 1 of 2 classes" in run("model", "predict", "new.npz").stderr
    home.shard.unlink()
    assert not read("model", "predict", "new.npz")["has_prior"]
    assert not read("model", "export", "--force")["has_prior"]
    assert "no local dataset" in complaint(run("model", "predict", "new.npz", "--prior"), 1)


@pytest.mark.usefixtures("text_task")
def test_a_text_model_takes_sentences_lines_and_tables(tmp_path, caplog):
    expected = np.concatenate([predicted(text) for text in TEXTS])
    assert expected[0] != close_to(expected[1])
    (tmp_path / "lines.txt").write_text("\n".join(TEXTS))
    assert predicted("lines.txt") == close_to(expected)
    (tmp_path / "new.csv").write_text(f"id,message\n007,{TEXTS[0]}\n2024.10,\nTotal,{TEXTS[1]}\n")
    table = ("new.csv", "--text", "message", "--keep", "id")
    assert predicted(*table)[[0, 2]] == close_to(expected)
    assert "the text is empty" in run("model", "predict", *table).stdout
    read("model", "predict", *table, "-o", "out.csv")
    rows = list(csv.DictReader((tmp_path / "out.csv").read_text("utf-8-sig").splitlines()))
    assert [row["id"] for row in rows] == ["007", "2024.10", "Total"]
    assert rows[0]["class"] == CLASSES[expected[0].argmax()]

    read("model", "export")
    assert predicted(*table, "--model", "model.safetensors") == close_to(predicted(*table))
    model, frame = bflnode.load_model("model.safetensors"), pd.read_csv("new.csv")
    for given in TEXTS, pd.Series(TEXTS), tmp_path / "lines.txt", [{"id": 1, "text": text} for text in TEXTS]:
        assert model.predict_proba(given) == close_to(expected)
    with pytest.raises(ValueError, match="text=COLUMN"):
        model.predict(frame)
    assert model.predict_proba(model.read(frame, text="message")) == close_to(predicted(*table))
    assert len(model.predict_labels("new.csv")) == 1
    assert "give pathlib.Path('new.csv')" in caplog.text

    assert "name the text column with --text" in refusal("predict", "new.csv")
    assert "does not exist" in refusal("predict", "my tickets.csv")
    for given in (("see https://a.example/ " + "long " * 2000,), ("new.csv", "--sentence")):
        assert [one["sample"] for one in read("model", "predict", *given)["predictions"]] == [given[0]]


def test_an_export_reads_the_text_column_of_the_training_data(text_task, tmp_path, caplog):
    home, preprocessing = text_task
    path, texts = tmp_path / "sms.csv", [f"{TEXTS[row % 2]} it‰Û÷s {row}" for row in range(10)]
    frame = pd.DataFrame({"v1": ["ham", "spam"] * 5, "v2": texts})
    frame.to_csv(path, index=False, encoding="cp1252")
    mapping, line = re.search(r" (\S+\.toml):.*`(encoding = .*?)`", refusal("predict", "sms.csv"), re.DOTALL).groups()
    (tmp_path / mapping).write_text(line)
    options = LoadOptions(preprocessing=preprocessing, text="v2", table=TableOptions(target="v1"))
    save_shard(home.shard, load("table", path, options))

    assert "`bflnode encoder fetch tiny/bert`" in run("model", "export").stdout
    model = bflnode.load_model("model.safetensors")
    expected = close_to(model.predict_proba(texts))
    for given in frame, frame.to_dict("records"), path, {"id": list(range(10)), "text": texts}:
        assert model.predict_proba(given) == expected
    assert predicted("sms.csv") == expected
    assert predicted("sms.csv", "--model", "model.safetensors") == expected
    assert bflnode.load_model(home.root).text_column == "v2"
    assert bflnode.load_model(read("model", "get", "-o", "shared.safetensors")["output"]).text_column == "v2"
    rows = [row for _, row in frame.iterrows()]
    for records in rows, frame.itertuples():
        assert np.concatenate([model.predict_proba(record) for record in records]) == expected
    for given in rows, frame.to_records(), frame.set_index("v1")["v2"]:
        assert model.predict_proba(given) == expected
    assert "each value of this Series" not in caplog.text
    assert model.predict_proba(pd.Series(texts, frame["v1"])) == expected
    assert "give row[COLUMN]" in caplog.text
    assert "name the text column" not in caplog.text
    for given, warning in (
        (frame[["v1"]], "no column 'v2', so 'v1' is classified"),
        (frame.assign(text="other"), "'text', not 'v2'"),
        ("absent.csv", "give pathlib.Path('absent.csv')"),
    ):
        model.predict(given)
        assert warning in caplog.text


@pytest.mark.parametrize("key", ["differential_privacy", "unfinished", "text_column", "column_mapping"])
def test_a_repeated_request_or_save_ignores_only_the_metadata_that_earlier_versions_lack(key, tmp_path):
    weights, description = serialize({"bias": np.float32([1, 0])}), ModelDescription("00", HEAD, CLASSES)
    path, is_same = tmp_path / "start.safetensors", key != "column_mapping"
    path.write_bytes(model_files.with_description(weights, description))
    request = with_contents({"initial": path.name}, tmp_path)
    newer = model_files.with_description(weights, replace(description, **{key: "x"}))
    assert newer != path.read_bytes()
    assert _has_model(path, newer) == is_same
    path.write_bytes(newer)
    assert (with_contents({"initial": path.name}, tmp_path) == request) == is_same


async def test_the_served_file_takes_text_and_names_a_missing_encoder(text_task, tmp_path, monkeypatch):
    async with opened([text_task[0]]) as [node]:
        answer = await RpcMethods(node, "").model_file({})
        content = b"".join([piece async for piece in answer.pieces()])
    model = bflnode.load_model(content)
    assert model.class_names == tuple(read("task", "show", "order")["class_names"]) == CLASSES
    assert softmax(model(TEXTS))[:1] == close_to(predicted(TEXTS[0]))
    use_store(tmp_path / "elsewhere", monkeypatch)
    with pytest.raises(ValueError, match="bflnode encoder fetch tiny/bert"):
        bflnode.load_model(content)
    assert "bflnode encoder fetch tiny/bert" in refusal("predict", TEXTS[0])


def test_evaluation_takes_raw_text_and_refuses_another_encoders_embeddings(text_task, tmp_path, monkeypatch):
    home, preprocessing = text_task
    rows = "".join(f"{TEXTS[row % 2]} {row},{CLASSES[row % 2]}\n" for row in range(10))
    (tmp_path / "test.csv").write_text(f"text,label\n{rows}", "utf-8")
    measured = read("model", "eval", "--data", "test.csv", "--text", "text", "--target", "label")
    assert measured["metrics"]["loss"] == close_to(-np.log(predicted("test.csv")[range(10), [0, 1] * 5]).mean())

    def store(preprocessing):
        options = LoadOptions(preprocessing=preprocessing, text="text", table=TableOptions(target="label"))
        save_shard(home.shard, load("table", tmp_path / "test.csv", options))

    store(preprocessing)
    assert read("model", "eval")["samples"] == 2
    (tmp_path / "test.csv").write_text(f"text,label\n{rows.replace(',', ' long' * 20 + ',')}", "utf-8")
    store(preprocessing)
    assert read("model", "eval")["text_warnings"][0].startswith("2 of 2 texts are truncated")
    store(Preprocessing(encoder=install_tiny("bert", tmp_path, monkeypatch, seed=1)))
    assert "has another encoder" in refusal("eval")


@pytest.mark.usefixtures("text_task")
@pytest.mark.parametrize(("form", "file"), [("onnx", "model.onnx"), ("torch", "model.pt2")])
@pytest.mark.slow
def test_the_documented_lines_classify_text_with_an_export(form, file, tmp_path):
    read("model", "get", "--format", form, "-o", file)
    page = (ROOT / "docs/how-to/models.md").read_text("utf-8")
    [example] = (
        one for one in re.findall(r"```python\n(.*?)```", page, re.DOTALL) if "Tokenizer" in one and file in one
    )
    names = {}
    exec(example, names)  # noqa: S102 - the manual's own code
    for texts in (TEXTS, ["word " * 100]):
        assert names["classify"](texts) == close_to(np.concatenate([predicted(text) for text in texts]))
    assert b"site-packages" not in (tmp_path / file).read_bytes()


@pytest.mark.parametrize("has_encoder", [True, False])
@pytest.mark.slow
def test_images_are_scaled_by_the_tasks_intensity_everywhere(has_encoder, tmp_path, monkeypatch):
    encoder = install_tiny("dinov2", tmp_path, monkeypatch) if has_encoder else None
    preprocessing = Preprocessing(encoder=encoder, intensity=(900, 1300))
    classifier_home(tmp_path, HEAD if has_encoder else "linear/3x4x4/2", preprocessing)
    read("model", "export")
    read("model", "get", "--format", "onnx" if has_encoder else "torch", "-o", "export")
    model, run_export = bflnode.load_model("model.safetensors"), run_onnx if has_encoder else run_torch
    for size in ((9, 301), (50, 16)) if has_encoder else ((4, 4),):
        scan = np.random.default_rng(0).integers(800, 1400, size, np.uint16)
        Image.fromarray(scan).save("scan.png")
        Image.fromarray(np.clip((scan.astype(int) - 900) * 256 // 400, 0, 255).astype(np.uint8)).save("scaled.png")
        batch, expected = np.tile(scan.astype(np.int16), (1, 3, 1, 1)), close_to(predicted("scaled.png"))
        np.savez("scan.npz", inputs=batch)
        assert predicted("scan.png") == expected
        assert predicted("scan.npz") == expected
        assert softmax(model(model.read("scan.png"))) == expected
        assert softmax(model(torch.from_numpy(batch))) == expected
        assert model.predict_proba(batch) == expected
        for given in "scan.png", Image.fromarray(scan), [scan], batch.transpose(0, 2, 3, 1):
            assert model.predict_proba(given) == expected
            assert softmax(model(model.read(given))) == expected
        assert predicted("scan.png", "--model", "model.safetensors") == expected
        assert run_export((tmp_path / "export").read_bytes(), batch.astype(np.float32))[0] == expected
    with pytest.raises(ValueError, match="float images must range from 0 to 1"):
        model(torch.from_numpy(batch).float())
    assert "no text encoder" in refusal("predict", "hello", "--sentence")


def test_a_recipes_model_is_evaluated_by_the_approved_recipe_and_keeps_its_tensor_names(tmp_path):
    folder = tiny_recipe(tmp_path / "tiny", features=1, classes=2)
    recipe = tiny_spec(folder, features=1, classes=2)
    manifest, weights = (
        TaskManifest(recipe=recipe),
        serialize({"weight": np.float32([[0, 0]]), "bias": np.float32([1, 0])}),
    )
    home = requester_home(tmp_path / "home", published(manifest, recipe.architecture_id, weights), weights)
    assert "manifest of task order is not stored on this node yet" in refusal("eval")
    BlobStore(home.blobs).put(manifest.to_bytes())
    data = LabelledData(np.zeros((4, 1, 1, 1), np.float32), np.array([0, 0, 0, 1]), CLASSES)
    save_shard(home.shard, Shard(data, data))
    assert "bflnode recipe add" in refusal("eval")
    RecipeStore(home).add(folder, ["shard"], [], None, False)
    assert read("model", "eval")["metrics"] == {"loss": close_to(np.log(1 + np.e) - 0.75), "error_rate": 0.25}

    read("model", "get", "--described", "-o", "model.safetensors")
    assert serialize(safetensors.numpy.load_file("model.safetensors")) == weights
    with pytest.raises(ValueError, match="load_state_dict"):
        bflnode.load_model("model.safetensors")
    read("model", "export", "--force")
    assert "needs its recipe's code" in refusal("predict", "new.npz", "--model", "model.safetensors")
    assert serialize(safetensors.numpy.load_file("model.safetensors")) == weights
    for arguments in (("predict", "new.csv"), ("get", "--format", "onnx", "-o", "m"), ("export", "-o", "m.onnx")):
        assert "load_state_dict" in refusal(*arguments)
    assert "leave out --on" in refusal("eval", "--on", "global")


def test_the_positive_class_may_be_the_code_of_the_site(tmp_path):
    columns = {"age": {"centre": 50, "scale": 10}}
    schema = Schema.from_document({"target": "ill", "classes": {"no": ["no"], "yes": ["yes"]}, "columns": columns})
    mapping = 'value.ill.ja = "yes"\nvalue.ill.nein = "no"\n'
    write_model(tmp_path / "m.safetensors", "linear", schema, column_mapping=mapping)
    (tmp_path / "new.csv").write_text("age\n40\n60\n")
    command = ("predict", "new.csv", "--model", "m.safetensors", "--threshold", "0", "--positive")

    for given, name in {"ja": "yes", "nein": "no", "no": "no"}.items():
        assert [one["name"] for one in read("model", *command, given)["predictions"]] == [name, name]
    assert "there is no class 'oui'" in refusal(*command, "oui")
