"""By every way out, a site's raw test inputs get the labels that the node scored, or a remedy that leads to them.

SAVED_MODEL_KINDS=step,lambda selects kinds. With SAVED_MODEL_FOLDER=PATH, a kind's files stay there, and a later run
repeats only the predictions from those files.

One program trains a model, saves it and deletes the network, and a second one predicts from the files. Expected
probabilities come from plain PyTorch or NumPy with the true preprocessing.
"""

import json
import os
import re
import subprocess
from pathlib import Path

import numpy as np
import pytest

from tests.ready_python import RECIPE_IMPORTS, ready_python
from tests.waiting import DEADLINE_S

pytestmark = pytest.mark.slow

TABLE = """
kind                    raw      array    tensor   predict  --model  eval     graph   in CI
folder-built-in         right    -        right    right    right    right    right   save predict eval export
folder-encoder          right    -        -        right    right    right    right
folder-classifier       right    -        right    right    right    right    states
folder-own-loss         right    -        right    right    right    refuses  states
folder-own-loop         right    -        right    right    right    refuses  states
table-linear            right    refuses  right    right    right    right    right   save predict eval result onnx
table-trees             right    refuses  right    right    right    right    right
table-gam               right    refuses  right    right    right    right    right
table-classifier        right    refuses  right    right    right    right    right
text-encoder            right    -        -        right    right    right    right
floats-built-in         right    right    refuses  right    right    right    states  save eval pt2
floats-collate          warns    warns    warns    warns    warns    warns    states
timm-built-in           right    -        right    right    right    right    right
transform-classifier    right    -        right    right    right    right    right   save eval raw-images
transform-own-loss      right    -        right    right    right    refuses  right
transform-own-loop      right    -        right    right    right    refuses  right
site-differs            right    -        right    right    right    right    right
lambda-built-in         refuses  -        right    refuses  refuses  refuses  states
lambda-classifier       refuses  -        right    refuses  refuses  refuses  states
own-dataset-built-in    warns    -        right    warns    warns    warns    right
own-dataset-classifier  warns    -        right    warns    warns    warns    states
hugging-face            refuses  -        right    refuses  refuses  refuses  states
step                    refuses  -        warns    refuses  refuses  refuses  states
load-data               right    -        right    right    right    right    right
load-data-own-loop      right    -        right    right    right    refuses  right
personal-layers         right    -        right    right    right    refuses  right
"""
"""The outcome of each cell, and the ways that CI takes besides `model`. The release tests take all ways of all rows.

The first three columns are inputs in Python. `raw` is a folder, paths, PIL images and pixels in either channel order,
or a file, a DataFrame and its row. `array` has unscaled values, and `tensor` is ready for `forward`. The next three are
commands on raw inputs: `model predict` in the home and with `--model`, and `model eval --data`. `graph` is an ONNX or
.pt2 file: it takes raw inputs, or it `states` in its metadata that they need preparing.
"""

EXCEPTIONS = {
    ("table-classifier", "global"): {"raw": "refuses", "--model": "refuses", "graph": "states"},
    ("text-encoder", "global result"): {"raw": "refuses", "row": "warns", "--model": "refuses"},
    ("site-differs", "global"): dict.fromkeys(("raw", "--model"), "refuses") | {"graph": "states"},
    ("personal-layers", "global"): dict.fromkeys(("raw", "tensor", "--model", "graph"), "warns"),
}
"""The cells of a model, or of one of its ways, that lack a site's scaling, text column, transform or layers."""

SITE_MODEL = re.compile("a site's own model|personal layers")
"""A message whose remedy is to take the site's own model instead of the global one."""

WAYS = ("model", "save", "export", "result", "predict", "eval", "onnx", "pt2")
"""See `take` in notebook.py. `task result` has only the global model."""

OWN_GRAPHS = ("export-graph", "raw-images")
"""Further ways of `transform-classifier`. The command's graph of an own model has the transform only on request."""

HEADER, *ROWS = (line.split() for line in TABLE.strip().splitlines())
OUTCOMES = {row[0]: dict(zip(HEADER[1:8], row[1:8], strict=True)) for row in ROWS}
IN_CI = {row[0]: row[8:] for row in ROWS if row[8:]}
CHOSEN = os.environ.get("SAVED_MODEL_KINDS", ",".join(OUTCOMES)).split(",")

PRELOADED = (
    *(*RECIPE_IMPORTS, "bflnode.fl.serving.loaded_own_model", "bflnode.fl.serving.loaded_loop_model", "pandas"),
    *("torchvision", "onnxruntime", "onnxscript", "transformers.models.bert.modeling_bert"),
    "transformers.models.dinov2.modeling_dinov2",
)
"""Both programs, the nodes and their recipes are forked from a process with these slow imports."""

TOLERANCE, GRAPH_TOLERANCE = 1e-3, 0.03
"""The allowed errors of a probability. A graph resizes within one grey level of Pillow."""


def run_program(folder, module, *arguments):
    stores = {name: str(folder / name) for name in ("BFLNODE_ENCODERS", "BFLNODE_EMBEDDINGS", "HF_HOME")}
    environment = {**os.environ, **stores, "HF_HUB_OFFLINE": "1", "PYTHONPATH": str(Path(__file__).parents[3])}
    command = [ready_python(*PRELOADED), "-P", "-m", f"tests.e2e.saved_models.{module}", *arguments]
    done = subprocess.run(
        command, cwd=folder, env=environment, capture_output=True, text=True, timeout=2 * DEADLINE_S, check=False
    )
    assert done.returncode == 0, done.stderr


def outcome(kind, which, way, form):
    outcomes = OUTCOMES[kind] | EXCEPTIONS.get((kind, which), {}) | EXCEPTIONS.get((kind, f"{which} {way}"), {})
    if way == "export-graph":
        return "states"
    if form == "command":
        return outcomes[way if way in ("predict", "eval") else "--model"]
    return outcomes.get(form, outcomes["raw"])


def labels_of(reference, steps="true"):
    return np.array(reference["classes"])[np.argmax(reference[steps], axis=1)]


def metrics_of(reference):
    columns = [reference["classes"].index(label) for label in reference["labels"]]
    loss = -np.log(np.array(reference["true"])[range(len(columns)), columns]).mean()
    return {"accuracy": np.mean(labels_of(reference) == reference["labels"]), "loss": loss}


def fault(attempt, reference, form):
    """How an attempt differs from plain PyTorch; empty if it does not."""
    if attempt["complaint"]:
        return f"no remedy works: {attempt['message']}"
    if "metrics" in attempt:
        is_right = attempt["metrics"] == pytest.approx(metrics_of(reference), abs=TOLERANCE)
        return "" if is_right else f"{attempt['metrics']} instead of {metrics_of(reference)}"
    rows, tolerance = slice(1 if form == "row" else None), GRAPH_TOLERANCE if form == "graph" else TOLERANCE
    true, labels = np.array(reference["true"])[rows], labels_of(reference)[rows].tolist()
    if np.array(attempt["probabilities"]) != pytest.approx(true, abs=tolerance):
        return f"other probabilities, and the labels {attempt['labels']} for {labels}"
    second, first = np.sort(true)[:, -2:].T
    are_right = (np.array(attempt["labels"], dtype=object) == labels) | (first - second < 2 * tolerance)
    return "" if are_right.all() else f"the labels {attempt['labels']} instead of {labels}"


def faults(kind, folder):
    """Each cell that has another outcome than the table, or does not end in the right labels."""
    notebook, later = (json.loads((folder / name).read_text()) for name in ("notebook.json", "later.json"))
    references, cells = notebook["references"], notebook["cells"] | later
    for which, reference in references.items():
        found = metrics_of(reference)
        assert found == pytest.approx({name: reference["reported"][name] for name in found}, abs=TOLERANCE), which
        assert len(set(labels_of(reference))) > 1, "a constant model shows nothing"
        assert (labels_of(reference, "skipped") != labels_of(reference)).any(), "a skipped step must change labels"
    for key, attempts in cells.items():
        which, way, form = key.split()
        first, last = attempts[0], attempts[-1]
        notice = notebook["notices"][f"{which} {way}"]
        if "personal layers" in notice and (which, form) == ("global", "graph"):
            first = last = {"complaint": "warns", "message": notice}  # at the hand-over, since a graph cannot warn
        if (found := first["complaint"] or "right") != (wanted := outcome(kind, which, way, form)):
            yield f"{key}: {found} instead of {wanted}: {first['message']}"
        if which == "global" and SITE_MODEL.search(last["message"]):
            which, last = "personalised", cells[f"personalised save {'tensor' if form == 'graph' else form}"][-1]
        if problem := fault(last, references[which], form):
            yield f"{key}: {problem}"


def check(kind, ways, folder):
    """`ways` has pairs of a model and a way."""
    if kept := os.environ.get("SAVED_MODEL_FOLDER"):
        (folder := Path(kept, f"{kind}-{len(ways)}").absolute()).mkdir(parents=True, exist_ok=True)
    if not (folder / "notebook.json").exists():
        run_program(folder, "notebook", kind, *map(".".join, ways))
    run_program(folder, "later_program", kind)
    assert not (found := list(faults(kind, folder))), "\n".join(found)


def pairs(ways):
    return [
        (which, way) for way in ways for which in ("global", "personalised") if way != "result" or which == "global"
    ]


def test_ci_takes_every_way_out():
    assert {"model"}.union(*IN_CI.values()) == {*WAYS, "raw-images"}


@pytest.mark.parametrize("kind", [kind for kind in CHOSEN if kind in IN_CI])
def test_a_saved_model_predicts_what_the_node_scored(kind, short_path):
    """The ways after `save` take the global and the site's model in turns."""
    further = [pairs([way])[-(turn % 2)] for turn, way in enumerate(IN_CI[kind][1:], list(IN_CI).index(kind))]
    check(kind, [*pairs(["model", "save"]), *further], short_path)


@pytest.mark.release
@pytest.mark.parametrize("kind", CHOSEN)
def test_every_way_out_of_both_models_predicts_what_the_node_scored(kind, short_path):
    check(kind, pairs(WAYS + OWN_GRAPHS * (kind == "transform-classifier")), short_path)
