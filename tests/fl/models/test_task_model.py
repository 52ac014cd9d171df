"""Manifests come from requesters, and define a task's model without any of its code."""

import json

import numpy as np
import pytest

from bflnode.fl.aggregate.strategies import AggregationRule, Contribution, outputs
from bflnode.fl.aggregate.update_similarity import update_correlations
from bflnode.fl.data.manifest import EncoderSpec, ManifestError, Preprocessing, RecipeSpec, TaskManifest
from bflnode.fl.models.architectures import UnknownArchitecture
from bflnode.fl.models.task_model import manifest_bytes, task_model
from bflnode.fl.tensors.weights import DType, TensorSpec, serialize

ENCODER = EncoderSpec(name="minilm", digest="a" * 64, modality="text", dimension=8, size=16, pooling="mean")
ENCODED = TaskManifest(class_names=("süß", "苦"), preprocessing=Preprocessing(encoder=ENCODER, intensity=(0, 9)))
NAMES = ("scale", "decision.weight", "layer.running_var")
RECIPE = RecipeSpec(
    name="own",
    digest="b" * 64,
    tensors=tuple(TensorSpec(name, DType.F32, (2,)) for name in NAMES),
    statistics=("scale",),
)
OWN = TaskManifest(recipe=RECIPE)


def tensors(*rows):
    return dict(zip(NAMES, np.array(rows, np.float32), strict=True))


def test_the_encoding_is_fixed():
    manifest = TaskManifest(class_names=("a", "ü"), preprocessing=Preprocessing(intensity=(-0.0, 400)))
    assert manifest.to_bytes() == b'{"class_names":["a","\\u00fc"],"intensity":[0.0,400.0]}'


@pytest.mark.parametrize(
    ("name", "manifest", "label"),
    [
        ("cnn/1x8x8/3", b"", "cnn/1x8x8/3"),
        ("linear/1x1x8/2", ENCODED.to_bytes(), "minilm + linear/1x1x8/2"),
        (RECIPE.architecture_id, OWN.to_bytes(), "recipe own (bbbbbbbbbbbb)"),
    ],
)
def test_each_kind_of_model_knows_its_file(name, manifest, label):
    model = task_model(name, manifest)
    zeros = {spec.name: np.zeros(spec.shape, spec.dtype.numpy) for spec in model.table.tensors}
    assert (model.id, model.label, manifest_bytes(model)) == (name, label, manifest)
    assert model.size_bytes == len(serialize(zeros))


@pytest.mark.parametrize(
    ("name", "manifest", "fault"),
    [
        (RECIPE.architecture_id, b"", "no manifest"),
        ("recipe/" + "c" * 56, OWN.to_bytes(), "no manifest"),
        ("linear/1x1x8/2", OWN.to_bytes(), "no manifest"),
        ("linear/1x1x8/3", ENCODED.to_bytes(), "names 2 classes"),
        ("linear/1x1x9/2", ENCODED.to_bytes(), "does not take the embeddings"),
        ("linear/1x1x8/2", ENCODED.to_bytes() + b" ", "not canonical"),
        ("linear/1x1x8/2", b'{"code":"x"}', "newer version"),
        pytest.param("linear/1x1x8/2", b"[" * 100_000, "malformed", id="nested"),
    ],
)
def test_a_manifest_must_agree_with_the_architecture(name, manifest, fault):
    with pytest.raises(UnknownArchitecture, match=fault):
        task_model(name, manifest)


def spoiled(document):
    """Copies of a document with one value replaced by something that is valid nowhere."""
    yield from (None, True, float("nan"), "", "\x1b[2J", [[{}]], {"": 1}, 10**400)
    if isinstance(document, dict):
        yield from ({**document, key: bad} for key, value in document.items() for bad in spoiled(value))
    if isinstance(document, list):
        for at, value in enumerate(document):
            yield from ([*document[:at], bad, *document[at + 1 :]] for bad in spoiled(value))


@pytest.mark.parametrize("manifest", [ENCODED, OWN])
def test_every_field_is_checked(manifest):
    assert TaskManifest.from_bytes(manifest.to_bytes()) == manifest
    for document in spoiled(json.loads(manifest.to_bytes())):
        with pytest.raises(ManifestError):
            TaskManifest.from_bytes(json.dumps(document, sort_keys=True, separators=(",", ":")).encode())


def test_a_recipe_is_aggregated_and_compared_by_declared_roles_not_by_names():
    roles = task_model(RECIPE.architecture_id, OWN.to_bytes()).roles
    base, sent = tensors([0, 0], [0, 0], [0, 0]), tensors([1, 50], [1, 2], [3, 4])
    rule = AggregationRule(server_step=2, roles=roles)
    ((_, output),) = outputs(rule, [Contribution(sent=sent, received=base)], [0])
    assert [output[name].tolist() for name in NAMES] == [[1, 50], [2, 4], [6, 8]]
    opposite = tensors([1, 50], [-1, -2], [-3, -4])
    assert update_correlations([sent, opposite], [base, base], roles)[0, 1] == -10_000
