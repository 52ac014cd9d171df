"""Gives each form of new input to a model, and follows the remedies in refusals and warnings.

An attempt is a dict with `complaint` (empty, "warns" or "refuses"), its `message`, and the results. A cell is the list
of a first attempt and of those that followed a remedy.
"""

import copy
import json
import logging
import re
import warnings
from contextlib import contextmanager
from logging.handlers import BufferingHandler

import numpy as np
import torch

from tests.e2e.saved_models import samples
from tests.e2e.saved_models.samples import NEW_ARRAY, NEW_IMAGES, NEW_TABLE, new_image_paths, new_images, read_table
from tests.node.command_line import run

UNRELATED = re.compile("equally frequent|not sorted|lacks class|prepared differently|not exchanged|renumbers its")
"""Warnings that do not ask for another input."""

PREPARE = re.compile("prepare the inputs|prepared|as `forward` got it|model takes it|divide uint8 values")
"""A message that tells the user to apply the preprocessing."""


def prepared():
    return torch.tensor(np.load("prepared.npz")["inputs"])


def forms(kind):
    """The same test samples in each form that people have them in. A row gives only the first label."""
    if kind.save_data is samples.save_images:
        pixels = np.stack(new_images())
        found = {"folder": str(NEW_IMAGES), "paths": new_image_paths(), "pil": new_images(), "hwc": pixels}
        return {**found, "chw": pixels.transpose(0, 3, 1, 2), **({} if kind.encoder else {"tensor": prepared()})}
    if kind.save_data is samples.save_vectors:
        return {"file": "raw.npz", "array": raw_inputs(kind), "tensor": prepared()}
    table = read_table().drop(columns="code")
    found = {"file": NEW_TABLE, "frame": table, "row": table.iloc[0]}
    if kind.encoder:
        return found
    return {**found, "array": table[list(samples.CENTRES)].to_numpy(np.float32), "tensor": prepared()}


def raw_inputs(kind):
    if kind.save_data is samples.save_images:
        return new_images()
    return np.load(NEW_ARRAY)["x"] if kind.save_data is samples.save_vectors else read_table()


def source(kind, vectors="raw.npz"):
    """The test samples as an argument of a command."""
    return {samples.save_images: NEW_IMAGES, samples.save_vectors: vectors}.get(kind.save_data, NEW_TABLE)


@contextmanager
def complaints():
    """The attempt of a block, with its warnings or its refusal."""
    attempt, log = {}, BufferingHandler(1000)
    log.setLevel(logging.WARNING)
    logging.getLogger().addHandler(log)
    try:
        with warnings.catch_warnings(record=True) as caught:
            yield attempt
    except ValueError as error:
        attempt |= {"complaint": "refuses", "message": str(error)}
    else:
        attempt |= warned([*(one.getMessage() for one in log.buffer), *(str(one.message) for one in caught)])
    finally:
        logging.getLogger().removeHandler(log)


def warned(lines):
    message = "\n".join(line for line in lines if not UNRELATED.search(line))
    return {"complaint": "warns" if message else "", "message": message}


def in_python(model, inputs, **options):
    model = copy.deepcopy(model)  # a model gives each warning only once
    with complaints() as attempt:
        attempt["labels"] = model.predict_labels(inputs, **options).tolist()
        columns = [model.classes_.astype(str).tolist().index(name) for name in model.class_names]
        attempt["probabilities"] = model.predict_proba(inputs, **options)[:, columns].tolist()
    return attempt


def python_cells(kind, model):
    cells = {form: [in_python(model, inputs)] for form, inputs in forms(kind).items()}
    for form, cell in cells.items():
        if "text=COLUMN" in (message := cell[0]["message"]):
            cell.append(in_python(model, model.read(forms(kind)[form], text="message")))
        elif "row[COLUMN]" in message:
            cell.append(in_python(model, forms(kind)[form]["message"]))
        elif "a NumPy array" in message:
            cell.append(in_python(model, forms(kind)["array"]))
        elif "give a DataFrame" in message:
            cell.append(in_python(model, forms(kind)["frame"]))
        elif PREPARE.search(message):
            cell.append(in_python(model, prepared(), **({"prepared": True} if "prepared=True" in message else {})))
    return cells


def command(line):
    done = run(*line.split(), "--json")
    if not isinstance(done.exception, SystemExit | None):
        raise done.exception
    if done.exit_code:
        return {"complaint": "refuses", "message": done.stderr.rpartition("bflnode: ")[2]}
    answer = json.loads(done.stdout)
    attempt = warned(line for line in done.stderr.splitlines() if line.startswith(("Warning", "? ", "! ")))
    if "predictions" not in answer:
        return {**attempt, "metrics": {name: answer.get(name) for name in ("accuracy", "loss")}}
    rows = answer["predictions"]
    return {**attempt, "labels": [one["name"] for one in rows], "probabilities": [one["probabilities"] for one in rows]}


def command_cell(line, raw, ready):
    """`line` has a place for the input. `ready` is the file of a user who has applied the preprocessing."""
    cell = [command(line.format(raw))]
    if "--text" in (message := cell[0]["message"]):
        cell.append(command(f"{line.format(raw)} --text message"))
    elif "leave out --on and --data" in message:
        cell.append(command(line.replace("--data {}", "")))
    elif PREPARE.search(message):
        cell.append(command(line.format(ready) + " --prepared" * ("--prepared" in message)))
    return cell
