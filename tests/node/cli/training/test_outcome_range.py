"""`model predict` notes the predictions that a numeric outcome cannot take, and clips none."""

import csv
from dataclasses import replace

import pytest

from bflnode.fl.models.model_file import ModelDescription
from bflnode.fl.tables.schemas.columns import NumberColumn
from bflnode.fl.tensors.weights import serialize
from bflnode.node.models.model_files import content_id, with_description
from tests.fl.sums.linear_data import schema_of, true_model
from tests.node.command_line import run

NEGATIVE = (
    "? 1 of 3 predictions is negative, down to -100. If y cannot be negative, read a negative prediction as 0, which "
    "raises the total. Predictions are not clipped."
)
OUTSIDE = [
    "? 1 of 3 predictions is below the minimum of y, 0. Predictions are not clipped.",
    "? 1 of 3 predictions is above the maximum of y, 150. Predictions are not clipped.",
]
NOTES = ["the prediction is below the minimum of y, 0", "", "the prediction is above the maximum of y, 150"]


@pytest.mark.parametrize(
    ("outcome", "warnings", "notes"),
    [({}, [NEGATIVE], [None] * 3), ({"centre": -5}, [], [None] * 3), ({"low": 0, "high": 150}, OUTSIDE, NOTES)],
)
def test_predictions_outside_the_range_are_noted_and_not_clipped(tmp_path, outcome, warnings, notes):
    schema = replace(schema_of(1, 1), numeric_target=NumberColumn(name="y", **outcome))
    tensors = true_model(1, 1)
    weights = serialize({**tensors, "decision.bias": 0 * tensors["decision.bias"]})
    description = ModelDescription(content_id(weights), "linear/1x1x1/1", ("y",), schema.to_bytes().decode())
    model, table, output = (tmp_path / name for name in ("model.safetensors", "rows.csv", "predicted.csv"))
    model.write_bytes(with_description(weights, description))
    table.write_text("x0\n-1\n0\n2\n")

    result = run("model", "predict", table, "--model", model, "-o", output)
    rows = list(csv.DictReader(output.read_text("utf-8-sig").splitlines()))

    assert [line for line in result.stderr.splitlines() if "predictions" in line] == warnings
    assert [(row["predicted y"], row.get("notes")) for row in rows] == list(
        zip(("-100", "0", "200"), notes, strict=True)
    )
