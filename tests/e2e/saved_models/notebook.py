"""The first program: trains one kind of model, takes it by each way out, and deletes the network.

python -m tests.e2e.saved_models.notebook KIND WAY...
"""

import json
import shutil
import subprocess
import sys
from pathlib import Path

import numpy as np
import torch
from safetensors.torch import load_file

from bflnode.datasets import load_shard
from bflnode.studies import connect, start_testnet
from tests.e2e.saved_models import plain, samples
from tests.e2e.saved_models.attempts import command_cell, python_cells, raw_inputs, source
from tests.e2e.saved_models.kinds import KINDS
from tests.e2e.saved_models.samples import NEW_ARRAY, NEW_TABLE, SITE, SITES, read_table
from tests.fl.encoders.tiny import tiny_checkpoint
from tests.node.command_line import read, run

HOME = Path("net", SITE)

REPORTED = []
"""The lines that bflnode has reported during the present way out."""

report = REPORTED.append


def train(kind):
    sites, config = {name: kind.site_data(name) for name in kind.sites}, {"training": {"control": False}}
    schema = "schema.toml" if kind.save_data is samples.save_tables else None
    with start_testnet(sites=sites, dictionary=schema, seed=1, directory="net", config=config, report=report) as net:
        for name in sites if schema else ():
            read("data", "policy", "shard", "--privacy", "optional", "--home", f"net/{name}")
        return net.train(**kind.settings, name="task").wait()


def train_encoder_head(kind):
    """`start_testnet` supports no encoders."""
    read("encoder", "fetch", "tiny/encoder", "--from", tiny_checkpoint(kind.encoder, Path(plain.ENCODER).absolute()))
    options = "--text message --outcome code"
    if kind.save_data is samples.save_images:
        options = ""
        for name in SITES:
            shutil.copytree(name, Path("sites", name))
    options += " --sites sites --encoder tiny/encoder --rounds 1 --epochs 40 --learning-rate 0.05 --no-control"
    subprocess.run([sys.executable, "-m", "bflnode.node.cli", *f"testnet run --keep net {options}".split()], check=True)
    return connect(HOME, report=report).training(0).wait()


def save_test_rows(kind):
    """A table's split is secret, and only encoded rows are stored: find the rows that have these encodings."""
    table = read_table(f"sites/{SITE}.csv" if kind.encoder else f"{SITE}.csv")
    stored = torch.tensor(load_shard(HOME / "data/shard.npz").test.inputs).flatten(1).double()
    distances, rows = torch.cdist(stored, kind.prepare(table).flatten(1).double()).min(1)
    assert distances.max() < 1e-3
    table.iloc[rows].to_csv(NEW_TABLE, index=False)


def true_labels(kind):
    if kind.save_data is samples.save_images:
        return [path.parent.name for path in samples.new_image_paths()]
    return (np.load(NEW_ARRAY)["y"] if kind.save_data is samples.save_vectors else read_table()["code"]).tolist()


class Choice:
    """The global model or the site's own, as arguments of each way out. A global model gets its file's rates."""

    def __init__(self, name, which, scores):
        self.score = [one for one in scores if one["kind"] == which and one["class_rates"] != "site"]
        self.score = (self.score or [one for one in scores if one["kind"] == which])[0]
        rates = self.score["class_rates"]
        has_rates = which == "global" and rates in ("equal", "pooled")
        self.flags = f"--home {HOME} --task 0 --which {which}" + f" --class-rates {rates}" * has_rates
        self.arguments = {"class_rates": rates} if has_rates else {}
        if which != "global":
            self.arguments["site"] = SITE
        elif name == "site-differs":  # otherwise the call concerns no site
            self.arguments |= {"site": SITE, "which": which}


def expected(kind, choice, weights, classes):
    """Only the weights and the class order come from bflnode. The test checks both against the node's score."""
    with torch.no_grad():
        true, skipped = (
            kind.logits(weights, steps(raw_inputs(kind))).double().softmax(1).tolist()
            for steps in (kind.prepare, kind.skip)
        )
    reported = choice.score["metrics"]
    return {"classes": classes, "true": true, "skipped": skipped, "labels": true_labels(kind), "reported": reported}


def save_new_inputs(kind):
    with torch.no_grad():
        if kind.save_data in (samples.save_tables, samples.save_texts):
            save_test_rows(kind)
        inputs = kind.prepare(raw_inputs(kind)).numpy()
    np.savez("prepared.npz", inputs=inputs)
    np.savez("labelled.npz", x=inputs, y=true_labels(kind))
    if kind.save_data is samples.save_vectors:
        np.savez("raw.npz", inputs=raw_inputs(kind))


def write(line):
    done = run(*line.split())
    assert done.exit_code == 0, done.output
    report(done.stderr)


def take(kind, results, way, file, choice):
    """Use a way that needs the network and return its cells, or write the way's file."""
    match way:
        case "model":
            choice.model = results.model(**choice.arguments)
            return python_cells(kind, choice.model)
        case "predict":
            return {"command": command_cell(f"model predict {{}} {choice.flags}", source(kind), "prepared.npz")}
        case "eval":
            columns = " --text message --outcome code" * (kind.save_data is samples.save_texts)
            line = f"model eval --data {{}} {choice.flags}{columns}"
            return {"command": command_cell(line, source(kind, NEW_ARRAY), "labelled.npz")}
        case "save" | "onnx" | "pt2":
            results.save(file, **choice.arguments)
        case "export":
            write(f"model export -o {file} {choice.flags}")
        case "export-graph" | "raw-images":
            write(f"model export -o {file}.pt2 {choice.flags}" + " --raw-images" * (way == "raw-images"))
        case "result":
            write(f"task result 0 --described -o {file} --home {HOME}")
    return {}


def saved(which, choice):
    """The tensors of a saved file. Those of a file with class counts get their rates when they are loaded."""
    tensors = load_file(f"files/{which}.save")
    return choice.model.classifier.state_dict() if "~class_counts" in tensors else tensors


def main(name, *ways):
    """Each way is WHICH.WAY. They must include `model` and `save` of both models."""
    kind = KINDS[name]
    kind.save_data()
    results = train_encoder_head(kind) if kind.encoder else train(kind)
    scores = read("model", "list", "--scores", "--home", HOME, "--task", "0")["scores"]
    choices = {which: Choice(name, which, scores) for which in ("global", "personalised")}
    save_new_inputs(kind)
    Path("files").mkdir()
    cells, notices = {}, {}
    for which, way in (one.split(".") for one in ways):
        REPORTED.clear()
        taken = take(kind, results, way, f"files/{which}.{way}", choices[which])
        cells |= {f"{which} {way} {form}": cell for form, cell in taken.items()}
        notices[f"{which} {way}"] = "\n".join(REPORTED)

    site_model = choices["personalised"].model  # a site scores the global model with its personal layers
    references = {
        which: expected(kind, one, site_model.classifier.state_dict() | saved(which, one), one.model.class_names)
        for which, one in choices.items()
    }
    Path("notebook.json").write_text(json.dumps({"cells": cells, "notices": notices, "references": references}))
    shutil.rmtree("net")


if __name__ == "__main__":
    main(*sys.argv[1:])
