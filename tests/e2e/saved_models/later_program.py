"""The second program: predicts with each saved file, after the network and its recipes have been deleted.

python -m tests.e2e.saved_models.later_program KIND
"""

import json
import re
import sys
from pathlib import Path

import numpy as np
import onnxruntime
import torch

import bflnode
from tests.e2e.saved_models import samples
from tests.e2e.saved_models.attempts import PREPARE, command, command_cell, forms, prepared, python_cells, source
from tests.e2e.saved_models.kinds import KINDS


def load(kind, file):
    """A file with code is refused until the caller trusts the hash in that refusal."""
    try:
        model = bflnode.load_model(file)
    except ValueError as error:
        if not kind.has_code:
            raise
        return bflnode.load_model(file, trust=re.search(r"trust=['\"]([0-9a-f]+)", str(error))[1])
    assert not kind.has_code, "the file's code ran without trust"
    return model


def saved_cells(kind, file):
    line = f"model predict {{}} --model {file}"
    if kind.has_code:
        line += " " + re.search("--trust [0-9a-f]+", command(line.format(source(kind)))["message"])[0]
    return {**python_cells(kind, load(kind, file)), "command": command_cell(line, source(kind), "prepared.npz")}


def open_graph(file):
    """An export as a function of arrays, and its metadata. Neither needs bflnode."""
    if file.suffix == ".onnx":
        session = onnxruntime.InferenceSession(file)
        names, metadata = [one.name for one in session.get_inputs()], session.get_modelmeta().custom_metadata_map
        return lambda *arrays: session.run(None, dict(zip(names, arrays, strict=True)))[0], metadata
    files = {"about.json": "", "tokenizer.json": ""}
    module = torch.export.load(file, extra_files=files).module()
    metadata = {name.removesuffix(".json"): text for name, text in files.items()}
    return lambda *arrays: module(*map(torch.tensor, arrays)).detach().numpy(), metadata


def graph_cells(kind, file):
    """A graph cannot warn, so its metadata must say if it needs prepared inputs."""
    apply, metadata = open_graph(file)
    about, given = json.loads(metadata["about"]), forms(kind)
    if needs_preparing := bool(PREPARE.search(about["input"])):
        inputs = [prepared().numpy()]
    elif kind.save_data is samples.save_texts:
        from tokenizers import Tokenizer

        rows = Tokenizer.from_str(metadata["tokenizer"]).encode_batch(list(given["frame"]["message"]))
        inputs = [np.array([row.ids for row in rows]), np.array([row.attention_mask for row in rows])]
    elif kind.save_data is samples.save_tables:
        inputs = [given["frame"][about["column_names"]].to_numpy(np.float32)]
    else:
        inputs = [given["chw"] if "chw" in given else given["array"]]
    outputs = apply(*inputs)
    if kind.has_code and not np.allclose(outputs.sum(1), 1):  # an own loop's graph gives its raw outputs
        outputs = torch.tensor(outputs).softmax(1).numpy()
    labels = [about["classes"][one] for one in outputs.argmax(1)]
    attempt = {"complaint": "", "message": "", "labels": labels, "probabilities": outputs.tolist()}
    return {"graph": [*[{"complaint": "states", "message": about["input"]}] * needs_preparing, attempt]}


def main(name):
    assert not Path("net").exists()
    kind, cells = KINDS[name], {}
    for file in sorted(Path("files").iterdir()):
        if file.suffix != ".proof":
            found = graph_cells(kind, file) if file.suffix in (".onnx", ".pt2") else saved_cells(kind, file)
            which, way, *_ = file.name.split(".")
            cells |= {f"{which} {way} {form}": cell for form, cell in found.items()}
    Path("later.json").write_text(json.dumps(cells))


if __name__ == "__main__":
    main(*sys.argv[1:])
