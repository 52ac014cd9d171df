"""Makes a release's `pickles.tar.xz`: the two kinds of stored file that name bflnode's internal modules.

`freeze.py` runs this with the packages of the version to be frozen.

    NAME.pt         the `torch.save` of each model in `MODELS` that the release can load and pickle
    NAME.csv        some rows for a model of a table
    recipe/         the recipe that the release's notebook API writes for `build_model`, from 0.5.0 on
    released.json   each model's outputs, and every "module:name" that a pickle or a recipe of the release can contain
"""

import importlib
import inspect
import json
import os
import pickle
import pickletools
import pkgutil
import re
import sys
import tarfile
import zipfile
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory

import torch
from click.testing import CliRunner
from torch import nn

import bflnode
from bflnode.models import Architecture, architecture, get_tensors
from bflnode.node.studies.capture.recipe_source import write_recipe

PUBLIC_MODULES = ("bflnode", *(f"bflnode.{name}" for name in ("client", "datasets", "methods", "models", "studies")))

MODELS = {
    "table": ("3/tabular", "north:0", "sites/north.csv"),
    "images": ("3/valued", "node0:0", ""),
    "categories": ("4/studies", "north:newton", "sites/north.csv"),
    "encoder": ("4/studies", "north:tickets", ""),
    "splines": ("5/consortium", "north:splines", "sites/north.csv"),
    "trees": ("5/consortium", "north:forest", "sites/north-wards.csv"),
    "rates": ("7/skewed", "results/small-global.safetensors", ""),
    "loss": ("10/models", "loss/global.safetensors", ""),
    "loop": ("10/models", "loop/global.safetensors", ""),
    "transform": ("11/carried", "classifier/global.safetensors", ""),
    "columns": ("11/carried", "table/personalised.safetensors", "inputs/rows.csv"),
    "gam": ("12/torchless", "gam.safetensors", ""),
}
"""A frozen archive, its model file or HOME:TASK, and a table that the model reads."""

MODEL_CLASSES = ("LoadedModel", "TableModel", "SklearnEstimator")
"""The objects that a user can pickle. With their subclasses, they lead to all others."""

UNSAVED = re.compile(
    r"\.(export|standalone|site_model|prior|methods|train|dp|linkage|simulation|runner|own_network|architectures)\b"
)
"""Modules and classes that serve exports or training. No loaded model holds their objects."""


def build_model():
    chosen = architecture("linear/1x2x2/2")
    model = nn.Sequential(nn.Flatten(), nn.Linear(4, chosen.classes))
    assert isinstance(chosen, Architecture)
    assert callable(get_tensors)
    return model


def outputs_of(model, table):
    """The outputs for a table's rows if that file exists, and otherwise for a fixed batch."""
    shape = model.input_shape or (3, 4, 6)  # the own loop of "10/models" states none
    batch = torch.linspace(0, 1, 3 * torch.Size(shape).numel()).reshape(3, *shape)
    with torch.no_grad():
        return model(model.read(table) if table.exists() else batch).flatten().tolist()


def load(source, place):
    """The model of an unpacked archive."""
    from bflnode.node.cli.root import bflnode as command

    home, _, task = place.partition(":")
    file = source / (f"{task}.safetensors" if task else place)
    if task:
        options = ["--described", "--task", task, "--home", str(source / home), "-o", str(file)]
        CliRunner().invoke(command, ["model", "get", *options])
    if (file.parent / "code").exists():
        return bflnode.load_model(file, recipe=file.parent / "code")
    if "carried" in str(source):
        shown = CliRunner().invoke(command, ["model", "code", str(file), "--json"])
        return bflnode.load_model(file, trust=json.loads(shown.stdout)["hash"])
    return bflnode.load_model(file)


def save_models(folder, scratch):
    """Pickle each model after a prediction, which may fill caches; the outputs by name."""
    os.environ["BFLNODE_ENCODERS"] = str(scratch / "4/studies/encoders")
    outputs = {}
    for name, (archive, place, table) in MODELS.items():
        if not (source := scratch / archive).exists():
            with tarfile.open(Path(__file__).with_name("frozen") / f"{archive}.tar.xz") as files:
                files.extractall(source)
        try:
            model = load(source, place)
            if table:
                (folder / f"{name}.csv").write_text("".join((source / table).read_text().splitlines(True)[:6]))
            if name == "encoder":
                model(["a text"])
            found = outputs_of(model, folder / f"{name}.csv")
            torch.save(model, folder / f"{name}.pt")
            outputs[name] = found
        except (OSError, ValueError, TypeError, pickle.PicklingError) as error:  # the archive is newer than the release
            print(f"without {name}: {error}"[:150])
            for file in folder.glob(f"{name}.*"):
                file.unlink()
    return outputs


def pickled_paths(file):
    """The classes and functions of bflnode that a file of `torch.save` names."""
    with zipfile.ZipFile(file) as archive:
        content = archive.read(next(name for name in archive.namelist() if name.endswith("data.pkl")))
    named = (text for code, text, _ in pickletools.genops(content) if code.name == "GLOBAL")
    return {text.replace(" ", ":") for text in named if text.startswith("bflnode.")}


def library_modules():
    """The modules of `bflnode.fl` that can be imported here."""
    for found in pkgutil.walk_packages(importlib.import_module("bflnode.fl").__path__, "bflnode.fl."):
        if ".runner" not in found.name:
            with suppress(ImportError):
                yield importlib.import_module(found.name)


def picklable_members():
    """The models, all layers, and every class that their attributes' annotations name, directly or through others."""
    modules = list(library_modules())
    classes = {one for module in modules for one in vars(module).values() if _is_class_of(one, module)}
    classes = {one for one in classes if not UNSAVED.search(f"{one.__module__}.{one.__name__}")}
    waiting = [one for one in classes if one.__name__ in MODEL_CLASSES or issubclass(one, nn.Module)]
    found = set()
    while waiting:
        if (kind := waiting.pop()) not in found:
            found.add(kind)
            owners = [one for one in kind.__mro__ if one in classes]
            hints = [vars(one).get("__annotations__", {}) for one in owners]
            hints += [getattr(vars(one).get("__init__"), "__annotations__", {}) for one in owners]
            words = set(re.findall(r"[\w.]+", str(hints)))
            waiting += [one for one in classes if {one.__name__, f"{one.__module__}.{one.__name__}"} & words]
    for module in modules:  # the functions that a pickle may name: a recipe's restorers, and those of a `TableModel`
        if module.__name__.endswith("recipes._pickling"):
            found |= {module._new, module._found, module._imported}
        if module.__name__.endswith("sums.table_outputs"):
            found |= set(module.OUTPUTS.values())
    return found


def _is_class_of(member, module):
    return inspect.isclass(member) and member.__module__ == module.__name__ and not hasattr(member, "__traceback__")


def recipe_path(member):
    """A notebook's path to an internal name, and up to 0.12.0 to any name: the first package that has it."""
    parts = member.__module__.split(".")
    packages = (".".join(parts[: count + 1]) for count in range(len(parts)))
    found = next(one for one in packages if getattr(sys.modules[one], member.__name__, None) is member)
    return f"{found}:{member.__name__}"


def public_members():
    """The classes and functions of the public modules."""
    modules = map(importlib.import_module, PUBLIC_MODULES)
    members = (getattr(module, name) for module in modules for name in getattr(module, "__all__", ()))
    return {one for one in members if callable(one) and one.__module__.startswith("bflnode")}


def main(folder):
    """Make the archive's contents in a new folder."""
    folder.mkdir()
    with TemporaryDirectory(prefix="p") as scratch:
        outputs = save_models(folder, Path(scratch))
    members = picklable_members()
    paths = {f"{one.__module__}:{one.__qualname__}" for one in members}.union(*map(pickled_paths, folder.glob("*.pt")))
    (folder / "recipe").mkdir()
    (folder / "recipe" / "recipe.py").write_text(write_recipe({"build_model": build_model}, {}).text)
    paths |= set(map(recipe_path, members | public_members()))
    (folder / "released.json").write_text(json.dumps({"outputs": outputs, "paths": sorted(paths)}))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
