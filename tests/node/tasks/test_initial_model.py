"""`initial` is checked against the task and fitted to its classes, at every entry point."""

import tomllib
from dataclasses import replace
from pathlib import Path

import click
import numpy as np
import pytest
import tomli_w

from bflnode.fl.data.manifest import EncoderSpec, Preprocessing, TaskManifest
from bflnode.fl.models.architectures import architecture
from bflnode.fl.models.model_file import ModelDescription, read_model
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tensors.weights import parse, serialize
from bflnode.node.cli.training.task_publish import draft_for_chain
from bflnode.node.config.home import HomeError, make_home
from bflnode.node.experiments.round import model_id
from bflnode.node.membership.founding.network_file import kept_copy, read_agreement
from bflnode.node.models.model_files import content_id, with_description
from bflnode.node.tasks.publish import build_draft
from tests.consensus import harness
from tests.consensus.economy.contract_harness import TERMS, ordered
from tests.node.command_line import complaint, read, run
from tests.node.manifest_homes import requester_home
from tests.node.membership.founding.founders import NETWORK, SCHEMA, agreement
from tests.node.tasks.task_files import read_order
from tests.node.tasks.test_entry_points import CLASSES, ENTRY_POINTS, MODEL, folder  # noqa: F401 - a fixture

PETS = ("cat", "dog", "newt")
TABLE = tomllib.loads(SCHEMA)["schema"]


def model_file(path: Path, identifier: str, names: tuple[str, ...] | None, **metadata) -> bytes:
    """Write random weights, with metadata unless `names` is None."""
    generator = np.random.default_rng(0)
    specs = architecture(identifier).table.tensors
    weights = serialize({spec.name: generator.normal(size=spec.shape).astype(np.float32) for spec in specs})
    description = ModelDescription(content_id(weights), identifier, names or (), **metadata)
    path.write_bytes(weights if names is None else with_description(weights, description))
    return weights


def order_file(place: Path, **settings) -> Path:
    (place / "order.toml").write_text(tomli_w.dumps({"name": "more", "reward": 1, "initial": "start", **settings}))
    return place / "order.toml"


def drafted(place: Path, **settings):
    return build_draft(read_order(order_file(place, **settings)), place)


def logits(identifier: str, weights: bytes) -> np.ndarray:
    import torch

    model = architecture(identifier)
    inputs = torch.rand(50, *model.input_shape, generator=torch.Generator().manual_seed(0))
    return model.load(weights)(inputs).detach().numpy()


@pytest.mark.parametrize("name", ["linear", "mlp", "cnn"])
@pytest.mark.parametrize(
    ("classes", "warning"),
    [
        (("newt", "cat", "dog"), "has its classes in another order"),
        (("Cat", "emu", "newt", "dog"), "keep their weights; untrained: emu."),
        (("dog", "cat"), "keep their weights; dropped: newt."),
    ],
)
def test_known_classes_keep_their_logits_and_a_new_one_displaces_none(tmp_path, name, classes, warning):
    earlier, wanted = f"{name}/1x4x4/3", f"{name}/1x4x4/{len(classes)}"
    before = logits(earlier, model_file(tmp_path / "start", earlier, PETS))
    made = drafted(tmp_path, architecture=wanted, classes=classes)
    columns = [before[:, PETS.index(one.lower())] if one != "emu" else before.mean(axis=1) for one in classes]
    np.testing.assert_allclose(logits(wanted, made.files[0]), np.stack(columns, axis=1), rtol=1e-4, atol=1e-3)
    assert [warning in text for text in made.warnings] == [True]
    assert drafted(tmp_path, architecture=wanted, classes=classes, seed=2).files == made.files, "founders must agree"


@pytest.mark.parametrize(
    ("names", "classes", "warning"),
    [
        (PETS, PETS, None),
        (("0", "1", "2"), (), None),
        (None, PETS, "has no metadata, so its classes, schema and encoder cannot be checked"),
        (PETS, (), "this task has no class names: make sure of the order cat, dog, newt"),
        (("0", "1", "2"), ("1", "2", "3"), "it has no class names: make sure of the order 1, 2, 3"),
    ],
)
def test_weights_stay_unchanged_with_a_warning_where_classes_cannot_be_compared(tmp_path, names, classes, warning):
    weights = model_file(tmp_path / "start", "mlp/1x4x4/3", names)
    made = drafted(tmp_path, architecture="mlp/1x4x4/3", classes=classes)
    assert made.files == (weights,)
    assert [warning in text for text in made.warnings] == ([] if warning is None else [True])


@pytest.mark.parametrize("names", [PETS, None])
def test_without_a_known_class_only_the_feature_extractor_is_kept(tmp_path, names):
    before = parse(model_file(tmp_path / "start", "mlp/1x4x4/3", names), architecture("mlp/1x4x4/3").table)
    made = drafted(tmp_path, architecture="mlp/1x4x4/2", classes=CLASSES)
    after = parse(made.files[0], architecture("mlp/1x4x4/2").table)
    assert {name for name in after if np.array_equal(after[name], before[name])} == {
        "representation.hidden.weight",
        "representation.hidden.bias",
    }
    assert "only its feature extractor is kept" in made.warnings[-1]
    model_file(tmp_path / "start", "linear/1x4x4/3", names)
    with pytest.raises(HomeError, match=r"use the same names|has 3 classes instead of 2"):
        drafted(tmp_path, architecture="linear/1x4x4/2", classes=CLASSES)


def test_other_columns_are_refused_and_another_scaling_is_named(tmp_path):
    weights = model_file(
        tmp_path / "start", "linear/1x1x5/2", CLASSES, schema=Schema.from_document(TABLE).to_bytes().decode()
    )
    age, pain = TABLE["columns"].values()

    def with_columns(**columns):
        order = read_order(order_file(tmp_path, schema=TABLE))
        return build_draft(
            order.model_copy(update={"columns": Schema.from_document(TABLE | {"columns": columns})}), tmp_path
        )

    assert (with_columns(age=age, cp=pain).files[0], with_columns(age=age, cp=pain).warnings) == (weights, ())
    assert "another unit, scaling or levels for age:" in with_columns(age=age | {"centre": 60}, cp=pain).warnings[0]
    with pytest.raises(HomeError, match=r"other input columns \(only it has age; only this task has weight\)"):
        with_columns(weight=age, cp=pain)
    with pytest.raises(HomeError, match=r"other input columns \(their order differs\)"):
        with_columns(cp=pain, age=age)
    with pytest.raises(HomeError, match=r"other input columns \(only this task has weight\)"):
        with_columns(age=age, cp=pain, weight=age)


def test_a_head_is_refused_without_its_encoder(tmp_path):
    encoder = EncoderSpec(name="own", digest="0" * 64, modality="text", dimension=8, size=8, pooling="mean")
    manifest = TaskManifest(class_names=PETS, preprocessing=Preprocessing(encoder=encoder)).to_bytes().decode()
    model_file(tmp_path / "start", "linear/1x1x8/3", PETS, manifest=manifest)
    with pytest.raises(HomeError, match="was trained on embeddings of own: use that encoder"):
        drafted(tmp_path, architecture="linear/1x1x8/3", classes=PETS)


def test_another_intensity_range_or_input_version_is_named(tmp_path):
    manifest = TaskManifest(class_names=PETS, preprocessing=Preprocessing(intensity=(0, 80))).to_bytes().decode()

    def warnings(high, version):
        model_file(tmp_path / "start", "mlp/1x4x4/3", PETS, manifest=manifest, input_version=version)
        file = order_file(tmp_path, architecture="mlp/1x4x4/3", classes=PETS, intensity=[0, high])
        return " ".join(build_draft(read_order(file), tmp_path).warnings)

    assert warnings(80, 2) == ""
    assert "intensity range [0.0, 80.0], and this task has [0.0, 90.0]" in warnings(90, 2)
    assert "trained with input version 1, and this task" in warnings(80, 1)


@pytest.mark.parametrize("entry", ENTRY_POINTS)
def test_every_entry_point_reorders_the_head(folder, entry):  # noqa: F811 - the fixture
    tensors = parse(model_file(folder / "reversed", MODEL.id, CLASSES[::-1]), MODEL.table)
    expected = {name: tensor[::-1] if name.startswith("decision") else tensor for name, tensor in tensors.items()}
    named = {} if entry.__name__ in ("partitioned", "experiment") else {"classes": list(CLASSES)}
    task = entry(folder, {"architecture": MODEL.id, "initial": "reversed", **named})
    assert task.specification.initial_model == model_id(serialize(expected))


def test_a_founder_is_warned_once_and_keeps_the_fitted_model(tmp_path, caplog):
    model_file(tmp_path / "start", "mlp/1x2x2/3", ("ill", "dead", "healthy"))
    agreed, home = agreement(tmp_path, f'{NETWORK}initial = "start"'), make_home(tmp_path / "home")
    home.network_file.write_bytes(kept_copy(tmp_path / "network.toml", agreed, home))
    assert read_agreement(home.network_file).hash == agreed.hash
    assert ["dropped: dead" in text for text in caplog.messages] == [True]


def test_publishing_takes_a_task_and_recognises_its_plain_file(tmp_path, monkeypatch):
    weights, planted = model_file(tmp_path / "plain", MODEL.id, None), harness.blob
    monkeypatch.setattr(
        harness, "blob", lambda kind, *rest: model_id(weights) if kind == "common" else planted(kind, *rest)
    )
    chain = ordered(replace(TERMS, class_names=CLASSES), architecture=MODEL.id, classes=2, rounds=1)
    chain.play_round((0, 1, 2))
    home = requester_home(tmp_path / "home", chain, weights)
    read("task", "result", "--described", "-o", tmp_path / "result", "--home", home.root)
    description = ModelDescription(content_id(weights), MODEL.id, CLASSES, input_version=2)
    description = replace(description, differential_privacy="no (the task trained without it)")
    assert read_model((tmp_path / "result").read_bytes()) == (weights, description)
    check = ("proof", "check", tmp_path / "result.proof", "--genesis", home.genesis_file, "--trusting-period", "any")
    assert read(*check, "--model", tmp_path / "result")["model_file"] == "common model"

    for initial in ("order", "plain", "result"):
        file = order_file(tmp_path, architecture=MODEL.id, classes=CLASSES[::-1], initial=initial)
        with click.Context(click.Command("publish")):
            made = draft_for_chain(read_order(file), tmp_path, home, {})
        np.testing.assert_allclose(logits(MODEL.id, made.files[0]), logits(MODEL.id, weights)[:, ::-1])
    assert "in another order" in read("task", "publish", file, "--dry-run", "--home", home.root)["notes"][0]
    file = order_file(tmp_path, architecture=MODEL.id, initial="none")
    refused = run("task", "publish", file, "--dry-run", "--home", home.root)
    assert "initial names neither a model file nor a task" in complaint(refused, 1)
