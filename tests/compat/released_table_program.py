"""A program written against 0.11.0 without torch: `python released_table_program.py FOLDER` prints JSON.

It loads each model file of the folder as a `TableModel`, and notes the type and value of every attribute, and of every
method on every form of `new.csv`. It also runs the commands that take a model file. Never adapt this file to a later
version.
"""

import csv
import io
import json
import pickle
import sys
from contextlib import redirect_stdout
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from tempfile import TemporaryDirectory

import numpy as np

import bflnode
from bflnode.models import SklearnEstimator, TableModel
from bflnode.node.cli.root import bflnode as command

ATTRIBUTES = ("id", "class_names", "classes_", "input_shape", "unfinished", "text_column", "state_dict")

METHODS = ("__call__", "outputs", "predict", "predict_labels", "predict_proba", "read")


def observe(call):
    """A call's value with the name of its type, or the built-in class of its error."""
    try:
        value = call()
    except (AttributeError, ValueError) as error:
        return {"type": "AttributeError" if isinstance(error, AttributeError) else "ValueError"}
    if isinstance(value, np.ndarray):
        return {"type": f"ndarray of {'str' if value.dtype.kind == 'U' else value.dtype}", "value": value.tolist()}
    return {"type": type(value).__name__, "value": value}


def calls_of(model, table):
    records = list(csv.DictReader(table.read_text().splitlines()))
    encoded, estimator = model.read(table), SklearnEstimator(model)
    forms = {"path": table, "text": str(table), "records": records, "encoded": encoded, "wide": np.zeros((2, 99))}
    outcomes = estimator.predict(records)[::-1]
    calls = {name: partial(getattr, model, name) for name in ATTRIBUTES}
    calls |= {
        f"{name}: {form}": partial(getattr(model, name), rows) for name in METHODS for form, rows in forms.items()
    }
    for name in ("predict", "predict_labels"):
        calls[f"{name}: threshold"] = partial(getattr(model, name), table, threshold=0.1, positive="ill")
    for name in ("predict", "predict_proba", "decision_function"):
        calls[f"estimator.{name}"] = lambda name=name: getattr(estimator, name)(records)
    return calls | {
        "estimator.classes_": lambda: estimator.classes_,
        "estimator.score": lambda: float(estimator.score(records, outcomes)),
        "outputs: prepared": lambda: model.outputs(encoded, prepared=True),
        "prepared_outputs": lambda: model.prepared_outputs(encoded),
        "feature_importance": model.feature_importance,
        "schema": lambda: [column.name for column in model.schema.columns],
        "pickled": lambda: pickle.loads(pickle.dumps(model)).outputs(table),
    }


def output(*words):
    with redirect_stdout(io.StringIO()) as printed:
        command.main(["model", *map(str, words), "--json"], standalone_mode=False)
    return json.loads(printed.getvalue())


def main(folder):
    assert find_spec("torch") is None
    files, table = {file.stem: file for file in sorted(folder.glob("*.safetensors"))}, folder / "new.csv"
    models = {name: bflnode.load_model(file) for name, file in files.items()}
    models["rates"] = bflnode.load_model(files["classes"], class_rates=[0.7, 0.2, 0.1])
    assert all(isinstance(model, TableModel) for model in models.values())
    calls = {
        name: {call: observe(one) for call, one in calls_of(model, table).items()} for name, model in models.items()
    }
    commands = {f"predict {name}": output("predict", table, "--model", file) for name, file in files.items()}
    commands |= {f"importance {name}": output("importance", "--model", files[name]) for name in ("gam", "trees")}
    with TemporaryDirectory() as figures:
        curves = output("curves", "--model", files["gam"], "-o", Path(figures) / "curves.svg")
    findings = json.dumps({"calls": calls, "commands": commands | {"curves gam": curves}})
    print(findings.replace(figures, "FOLDER").replace(str(folder), "FOLDER"))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
