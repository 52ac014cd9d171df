"""Hugging Face programs written against 0.8.0: `python released_program_9.py FOLDER` prints their findings as JSON.

The labels are a `ClassLabel`. One task has no `CLASSES`, and one has as many classes under wholly other names. Both
keep the labels' numbers if a recipe's `load_data` gives the dataset. With a notebook's dataset the first does too, and
0.8.0 refuses the second. No list of names is sorted, so any renumbering costs most of the accuracy. Never adapt this
file to a later version.
"""

import json
import sys
from pathlib import Path

import numpy as np
import torch
from datasets import ClassLabel, Dataset, DatasetDict

from bflnode.studies import start_testnet

MODEL = """import torch


class Network(torch.nn.Module):
    def __init__(self):
        super().__init__()
        self.head = torch.nn.Linear(3, 3)

    def forward(self, colour):
        return self.head(colour)


def build_model():
    return Network()
"""

LOAD_DATA = """

def load_data(path, split):
    from datasets import load_from_disk

    return load_from_disk(str(path))[split].with_format("torch")
"""

CLASSES = {"unnamed": "", "renamed": '\n\nCLASSES = ["rouge", "vert", "bleu"]\n'}


def colours(count, seed):
    generator = np.random.default_rng([9, seed])
    labels = generator.choice(3, count)
    rows = {"colour": generator.normal(2 * np.eye(3)[labels], 0.3).astype(np.float32), "label": labels}
    return Dataset.from_dict(rows).cast_column("label", ClassLabel(names=["red", "green", "blue"])).with_format("torch")


def train(directory, sites, source, names):
    found = {}
    with start_testnet(sites=sites, seed=1, config={"training": {"control": False}}, directory=directory) as net:
        for name in names:
            (recipe := directory.with_name(f"{directory.name}-{name}")).mkdir()
            (recipe / "recipe.py").write_text(source + CLASSES[name])
            found[recipe.name] = net.train(recipe=recipe, name=name, rounds=1, learning_rate=0.1).wait()
    return found


def main(folder):
    sites = {f"node{site}": DatasetDict(train=colours(90, site), test=colours(30, site + 2)) for site in range(2)}
    for site, dataset in sites.items():
        dataset.save_to_disk(folder / site)
    results = train(folder / "net", sites, MODEL, ["unnamed"])
    results |= train(folder / "loaded", {site: f"folder:{folder / site}" for site in sites}, MODEL + LOAD_DATA, CLASSES)
    models = {name: one.model("node0") for name, one in results.items()}
    new = colours(200, 4)[:]

    def accuracy(model):
        with torch.no_grad():
            return float((model.classifier(new["colour"]).argmax(1) == new["label"]).float().mean())

    tables = ("accuracy", "history", "clusters", "pay")
    findings = {
        "tables": {name: getattr(results["net-unnamed"], name)().records for name in tables},
        "accuracy": {name: accuracy(model) for name, model in models.items()},
        "classes": {name: list(model.class_names) for name, model in models.items()},
    }
    print(json.dumps(findings))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
