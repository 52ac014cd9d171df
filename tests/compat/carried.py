"""Makes the "carried" archive: model files that have input records and their own code, with inputs but no homes.

`freeze.py` runs this with the packages and tests of the version to be frozen.

    task        model                                       its files have
    builtin     the built-in `mlp` on an `ImageFolder`      a record of Resize, CenterCrop, ToTensor and Normalize
    classifier  an own module on the same data              that record, and the code
    unrecorded  the same module, with a `Lambda` as a step  the code, and a record that refuses raw images
    table       an own loop on a table, with a local head   the code, and the site's schema and layers or `scaling`

Each task's folder has a file per kind of model. `classifier/pickled.pt` is the `torch.save` of a loaded model.
`inputs/` has new images of another size, and a table. `released.json` has each task's code, as `bflnode model code`
shows it, and the result of every call on each file; that is None if the release refused the call.
"""

import json
import sys
from pathlib import Path

import numpy as np
import torch
from PIL import Image
from torch import nn
from torch.utils.data import DataLoader

import bflnode
from bflnode.node.data.recipes import RecipeStore
from bflnode.studies import connect, start_testnet
from tests.compat.saved_models import CLASSES, Network, draw_images, observe
from tests.compat.studies import do, patients, save_table
from tests.fork_server import forking
from tests.node.command_line import read
from tests.ready_python import RECIPE_IMPORTS, starting_at_once

TASKS = ("builtin", "classifier", "unrecorded", "table")

KINDS = ("global", "personalised")

METHODS = ("predict_labels", "predict_proba", "read")

MEAN, DEVIATION = (0.4, 0.45, 0.5), (0.2, 0.25, 0.3)


def table_network():
    return nn.Sequential(nn.Flatten(), nn.Linear(2, 8), nn.BatchNorm1d(8), nn.Linear(8, 2))


def first_layer(model):
    return dict(model[1].named_parameters(prefix="1"))


def one_round(model, data, config):
    optimiser = torch.optim.Adam(model.parameters(), 0.03)
    for _ in range(6):
        for inputs, labels in DataLoader(data, 16, shuffle=True, drop_last=True):
            optimiser.zero_grad()
            nn.functional.cross_entropy(model(inputs), labels).backward()
            optimiser.step()


def scores(model, data, config):
    [(inputs, labels)] = DataLoader(data, len(data))
    return {"loss": nn.functional.cross_entropy(model(inputs), labels).item()}


def save_pictures(folder, seed, count, rates, zoom):
    """Write enlarged images of `draw_images`; with class rates, into a folder per class."""
    for index, (image, label) in enumerate(zip(*draw_images(seed, count, rates), strict=True)):
        (place := folder / label if rates else folder).mkdir(parents=True, exist_ok=True)
        Image.fromarray(image.transpose(1, 2, 0).repeat(zoom, 0).repeat(zoom, 1)).save(place / f"{index}.png")


def save_rows(path, seed, count):
    """Write a table with two numeric inputs and no missing values."""
    columns = patients(seed, count)
    save_table(path, age=columns["age"], pulse=[value or 80 for value in columns["pulse"]], state=columns["state"])


def input_forms(folder, task):
    """A task's new inputs in each form that a program may give them."""
    if task == "table":
        rows = np.loadtxt(folder / "rows.csv", np.float32, delimiter=",", skiprows=1, usecols=(0, 1))
        records = [{"age": age, "pulse": pulse} for age, pulse in rows.tolist()]
        return {"path": folder / "rows.csv", "records": records, "array": rows}
    paths = sorted(folder.glob("images/*"))
    pictures = [Image.open(path).convert("RGB") for path in paths]
    return {
        "folder": folder / "images",
        "path": str(paths[0]),
        "pictures": pictures,
        "uint8 array": np.stack(pictures),
        "prepared tensor": torch.tensor(draw_images(2, len(paths), None)[0]) / 64 - 1.5,
    }


def results_of(model, forms):
    """The result of every method on every form of input; None if the model refuses it."""
    found = {}
    for call in ("id", "classes_", *(f"{method}: {form}" for method in METHODS for form in forms)):
        try:
            found[call] = observe(model, call, forms)
        except ValueError:
            found[call] = None
    return found


def save_models(results, folder, *site):
    folder.mkdir()
    for kind in KINDS:
        results.save(folder / f"{kind}.safetensors", *site, which=kind)


def train_on_images(folder, sources):
    """Run the three tasks on images. A task records the transform of its dataset, so there are two testnets."""
    from torchvision import transforms
    from torchvision.datasets import ImageFolder

    for seed, (site, rates) in enumerate({"north": (0.6, 0.3, 0.1), "south": (0.1, 0.3, 0.6)}.items()):
        save_pictures(sources / site, seed, 200, rates, zoom=2)
    steps = [transforms.Resize(5), transforms.CenterCrop((4, 6)), transforms.ToTensor()]
    steps.append(transforms.Normalize(MEAN, DEVIATION))
    testnets = (
        (steps, {"builtin": "mlp", "classifier": Network}),
        ([*steps, transforms.Lambda(torch.neg)], {"unrecorded": Network}),
    )
    for used, models in testnets:
        sites = {site: ImageFolder(sources / site, transforms.Compose(used)) for site in ("north", "south")}
        assert sites["north"].classes == CLASSES
        with start_testnet(sites=sites, seed=1, config={"training": {"control": False}}) as net:
            for name, model in models.items():
                save_models(net.train(model, name=name, rounds=2, learning_rate=0.01).wait(), folder / name, "north")


def train_on_table(folder, sources):
    """Run the own loop at a testnet's only node."""
    save_rows(table := sources / "patients.csv", 0, 240)
    options = ("--outcome", "state", "--epsilon", 0, "-v", 1, "--rounds", 1, "--no-control", "-o", sources / "net")
    do("testnet", "init", "--data", table, *options)
    loop = {"train": one_round, "evaluate": scores, "get_weights": first_layer, "classes": ["healthy", "ill"]}
    try:
        do("testnet", "up", sources / "net")
        node = connect(sources / "net" / "node0")
        task = node.train(table_network, data="shard", rounds=1, name="table", **loop)
        RecipeStore(node.home).add(task.code, ["shard"])
        save_models(task.wait(), folder / "table")
    finally:
        do("testnet", "down", sources / "net")


def main(folder):
    """Make the archive's contents in a new folder."""
    save_pictures(folder / "inputs" / "images", 2, 6, None, zoom=3)
    save_rows(folder / "inputs" / "rows.csv", 1, 8)
    with forking(), starting_at_once(*RECIPE_IMPORTS):
        train_on_images(folder, sources := folder.with_name("carried-sources"))
        train_on_table(folder, sources)
    recorded = {}
    for task in TASKS:
        files = {kind: folder / task / f"{kind}.safetensors" for kind in KINDS}
        code = {} if task == "builtin" else read("model", "code", files["global"])
        models = {kind: bflnode.load_model(file, trust=code.get("hash", "")) for kind, file in files.items()}
        forms = input_forms(folder / "inputs", task)
        recorded[task] = {"code": code} | {kind: results_of(model, forms) for kind, model in models.items()}
        if task == "classifier":
            torch.save(models["personalised"], folder / task / "pickled.pt")
    (folder / "released.json").write_text(json.dumps(recorded).replace(str(folder), "FOLDER"))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
