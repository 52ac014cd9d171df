"""Prints what the model files in a folder predict. `test_small_installation` runs this with and without torch."""

import io
import json
import pickle
import sys
from contextlib import redirect_stdout
from pathlib import Path

import numpy as np

import bflnode
from bflnode.models import SklearnEstimator
from bflnode.node.cli.root import bflnode as command


def rows_for(model):
    """Records around the schema's centres, or an array for a model without a schema."""
    draws = np.random.default_rng(0).uniform(-1, 1, (12, model.input_shape[2]))
    if model.schema is None:
        return draws

    def cell(column, draw, row):
        if hasattr(column, "levels"):
            return column.levels[row % len(column.levels)]
        return float(np.clip(column.centre + column.scale * draw, *column.limits))

    columns = model.schema.columns
    return [
        {column.name: cell(column, draw, row) for column, draw in zip(columns, values, strict=False)}
        for row, values in enumerate(draws)
    ]


def attempt(call):
    try:
        found = call()
    except (AttributeError, ValueError) as error:
        return "no attribute" if isinstance(error, AttributeError) else str(error)
    return found.tolist() if hasattr(found, "tolist") else found


def python_results(model):
    rows, estimator = rows_for(model), SklearnEstimator(model)
    calls = {
        "predict": lambda: model.predict(rows),
        "threshold": lambda: model.predict(rows, threshold=0.3, positive=model.class_names[0]),
        "labels": lambda: model.predict_labels(rows),
        "probabilities": lambda: model.predict_proba(rows),
        "read": lambda: model.read(rows),
        "call": lambda: model(model.read(rows)),
        "pickled": lambda: pickle.loads(pickle.dumps(model)).outputs(rows),
        "classes": lambda: model.classes_,
        "importance": model.feature_importance,
        "wrong array": lambda: model.predict(np.zeros((2, 99))),
        "estimator": lambda: estimator.predict(rows),
        "estimator's probabilities": lambda: estimator.predict_proba(rows),
    }
    return {name: attempt(call) for name, call in calls.items()} | {"id": model.id, "origin": model.origin}


def command_result(*words):
    with redirect_stdout(io.StringIO()) as output:
        command.main(["model", *map(str, words), "--json"], standalone_mode=False)
    return json.loads(output.getvalue())


def results(folder):
    found = {file.name: python_results(bflnode.load_model(file)) for file in sorted(folder.glob("*.safetensors"))}
    found["rates"] = python_results(
        bflnode.load_model(folder / "random-linear-3.safetensors", class_rates=[0.7, 0.2, 0.1])
    )
    found["home"] = python_results(bflnode.load_model(folder / "11/gam/south", task=0, which="personalised"))
    for file in sorted(folder.glob("random-*")):
        found[f"command predict {file.name}"] = command_result("predict", folder / "untidy.csv", "--model", file)
    gam = folder / "random-gam-2.safetensors"
    found["command importance"] = command_result("importance", "--model", gam)
    found["command curves"] = command_result("curves", "--model", gam, "-o", folder / "curves.svg", "--force")
    return found


if __name__ == "__main__":
    print(json.dumps(results(Path(sys.argv[1]))))
