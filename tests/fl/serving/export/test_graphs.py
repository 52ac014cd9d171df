"""Models as files for other programs: each is loaded here without bflnode, and must say the same."""

import io
import json

import numpy as np
import onnxruntime
import pytest
import torch

from bflnode.fl.models.architectures import architecture
from bflnode.fl.serving.export.graphs import FromImages, FromRows, program_file
from bflnode.fl.tables.encoding import encoded_inputs
from bflnode.fl.tables.schemas.schema import Schema
from tests.fl.tables.tables import table_of

SCHEMA = Schema.from_document(
    {
        "target": "ill",
        "clip": 3,
        "classes": {"no": [0], "yes": [1]},
        "columns": {
            "age": {"centre": 50, "scale": 10, "low": 0, "high": 120},
            "chol": {"centre": 240, "scale": 50, "missing": [0, 999], "indicator": True, "transform": "asinh"},
            "sex": {"levels": ["f", "m"]},
            "pain": {"levels": ["none", "some", "strong"], "indicator": True},
        },
    }
)
ABOUT = {"classes": ["gesund", "möglich"]}
NAN = np.nan
VALUES = np.array([[60, 0, 1, 2], [130, 300, 0, NAN], [NAN, 999, NAN, 0], [20, 900, 1, 1]], np.float32)
TABLE = table_of(
    age=[60, 130, None, 20],
    chol=[0, 300, 999, 900],
    sex=["m", "f", None, "m"],
    pain=["strong", None, "none", "some"],
)


def module_of(identifier: str) -> torch.nn.Module:
    chosen = architecture(identifier)
    torch.manual_seed(1)
    module = chosen.load(chosen.initial_weights(1))
    for parameter in module.parameters():
        torch.nn.init.normal_(parameter.data, std=0.3)
    return module


def probabilities(module: torch.nn.Module, inputs: np.ndarray) -> np.ndarray:
    return module(torch.from_numpy(inputs)).softmax(dim=1).detach().numpy()


def run_onnx(content: bytes, inputs: np.ndarray) -> tuple[np.ndarray, dict]:
    session = onnxruntime.InferenceSession(content)
    (found,) = session.run(None, {"input": inputs})
    return found, json.loads(session.get_modelmeta().custom_metadata_map["about"])


def run_torch(content: bytes, inputs: np.ndarray) -> tuple[np.ndarray, dict]:
    about = {"about.json": ""}
    program = torch.export.load(io.BytesIO(content), extra_files=about).module()
    return program(torch.from_numpy(inputs)).detach().numpy(), json.loads(about["about.json"])


@pytest.mark.slow
def test_a_program_takes_a_tables_values_as_they_are() -> None:
    """Through ONNX, which is made of torch's program."""
    module = module_of(f"linear/1x1x{SCHEMA.features}/2")
    found, about = run_onnx(program_file(FromRows(module, SCHEMA), "onnx", ABOUT), VALUES)

    assert found == pytest.approx(probabilities(module, encoded_inputs(TABLE, SCHEMA)), abs=1e-5)
    assert about == ABOUT


@pytest.mark.slow
def test_a_program_needs_no_codes_for_missing() -> None:
    """ONNX runtimes find something in a row of no codes."""
    columns = {"age": {"centre": 50, "scale": 10}, "sex": {"levels": ["f", "m"]}}
    schema = Schema.from_document({**SCHEMA.to_document(), "columns": columns})
    module = module_of(f"linear/1x1x{schema.features}/2")
    found, _ = run_onnx(program_file(FromRows(module, schema), "onnx", {}), np.array([[60, 1], [NAN, 0]], np.float32))

    table = table_of(age=[60, None], sex=["m", "f"])
    assert found == pytest.approx(probabilities(module, encoded_inputs(table, schema)), abs=1e-5)


def test_a_program_takes_images_as_bytes() -> None:
    module = module_of("cnn/1x8x8/3")
    images = np.random.default_rng(1).integers(0, 256, (5, 1, 8, 8)).astype(np.uint8)
    found, about = run_torch(program_file(FromImages(module, (1, 8, 8)), "torch", ABOUT), images)

    assert found == pytest.approx(probabilities(module, images.astype(np.float32) / 255), abs=1e-5)
    assert about == ABOUT


@pytest.mark.slow
def test_a_convnet_is_exported_to_onnx():
    module = module_of("convnet/1x28x20/3")
    images = np.random.default_rng(1).integers(0, 256, (5, 1, 28, 20)).astype(np.uint8)
    found, _ = run_onnx(program_file(FromImages(module, (1, 28, 20)), "onnx", {}), images)

    assert found == pytest.approx(probabilities(module, images.astype(np.float32) / 255), abs=1e-5)


@pytest.mark.parametrize("form", ["torch", "onnx"])
def test_a_program_names_no_path_of_the_installation(form):
    content = program_file(FromImages(module_of("cnn/1x8x8/3"), (1, 8, 8)), form, ABOUT)
    assert b"standalone.py" not in content
    assert b"site-packages" not in content


@pytest.mark.slow
@pytest.mark.parametrize(("form", "run"), [("torch", run_torch), ("onnx", run_onnx)])
def test_the_inputs_of_trees_equal_the_nodes_bit_for_bit(form, run) -> None:
    columns = {"age": {"centre": 55.1, "scale": 9.7}, "dose": {"centre": 0.003, "scale": 0.001, "transform": "asinh"}}
    schema = Schema.from_document({**SCHEMA.to_document(), "columns": columns})
    values = np.column_stack([np.arange(1000) / 10, np.arange(-100, 900) / 100_000])
    module = FromRows(torch.nn.Flatten(), schema, is_exact=True)
    module.is_numeric = True  # no softmax, so that the program returns its encoded inputs

    found, _ = run(program_file(module, form, {}), np.vstack([values, [NAN, NAN]]).astype(np.float32))

    table = table_of(age=[*values[:, 0].tolist(), None], dose=[*values[:, 1].tolist(), None])
    np.testing.assert_array_equal(found, encoded_inputs(table, schema).reshape(-1, 2))
