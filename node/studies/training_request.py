"""Turns the arguments of `Node.train` into a task, with the defaults that the home's dataset implies."""

import hashlib
import json
import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from bflnode.consensus.codec.record_json import record_to_json
from bflnode.fl.data.samples import load_shard, numbered_classes, save_shard
from bflnode.fl.loaders.arrays import labelled_arrays
from bflnode.fl.loaders.options import split_off_tests
from bflnode.fl.models.architectures import ALL_NAMES
from bflnode.node.api.learning_types import Task, TaskLine
from bflnode.node.config.home import Home
from bflnode.node.data.datasets import NEEDS_OWN_MODEL, summary
from bflnode.node.founding.network_file import fitting_model
from bflnode.node.operations.review import has_settings_of
from bflnode.node.operations.task_defaults import DEFAULT_REWARD, default_dictionary
from bflnode.node.operations.waiting import ignore
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.queries.reader import Reader
from bflnode.node.tasks.publish import Draft, complete_architecture
from bflnode.node.tasks.recipe_task import RecipeSite
from bflnode.node.tasks.schema_file import with_inline_schema
from bflnode.node.tasks.task_file import Training, merge_settings
from bflnode.storage.durable import write_durably
from bflnode.storage.errors import disk_errors

from .draft_data import draft_data, readable_paths
from .errors import SettingsError
from .own_code import CODE_KEYS, own_code
from .own_code import RECIPE_FUNCTIONS as RECIPE_FUNCTIONS
from .publication import HASH_DIGITS, Request
from .task import Report

DRAFTS = "drafts"
"""The folder in a home for the code and the samples that a program has given as objects."""

SAMPLE_KEYS = ("probe", "validation")
"""Settings that take a pair of inputs and labels, as well as a path."""

_INPUT_KEYS = frozenset({"schema", "encoder", "recipe"})
"""Settings that define the inputs themselves. The task's files have their content, wherever it was read from."""

SHORTHANDS = tuple(Training.model_fields)
"""The keys of a task file's `[training]`, which are arguments of their own."""


@dataclass(frozen=True, slots=True)
class TrainingRequest(Request):
    """A request to train. Other settings or code make a new task, and so does repeating a cancelled one."""

    _REPEATING = "To train again"

    def _identity(self, order: Draft) -> str:
        """The caller's settings and the task's files, without the defaults that change as members join."""
        specification = record_to_json(order.body.specification)
        files = [specification.get("initial_model"), specification.get("probe_set"), order.manifest, order.schema]
        given = {key: value for key, value in self.settings.items() if key not in _INPUT_KEYS}
        return json.dumps([given, files], sort_keys=True, default=str)

    def _repeated(self, reader: Reader, line: TaskLine, order: Draft) -> Task | None:
        found = reader.task(reference=line["id"])
        is_cancelled = found["status"] == "cancelled" or found["is_cancelled"]
        return None if is_cancelled or (self.is_named and not has_settings_of(found, order.body)) else found


def training_settings(
    home: Home, model: str | Callable[[], Any] | None, data: str, given: Mapping[str, Any], report: Report = ignore
) -> tuple[dict[str, Any], RecipeSite]:
    """A task file's table, and the dataset with which a recipe would describe its model."""
    table = with_inline_schema({"reward": DEFAULT_REWARD, **given}, Path())
    if training := {key: table.pop(key) for key in SHORTHANDS if key in table}:
        table = merge_settings(table, {"training": training})
    pairs = {key: table[key] for key in SAMPLE_KEYS if isinstance(table.get(key), tuple | list)}
    table |= {key: str(_write_samples(home, key, pair)) for key, pair in pairs.items()}
    given_paths = table.pop("sandbox_read", [])
    functions = {key: table.pop(key) for key in CODE_KEYS if key in table}
    live = None
    if model is not None and table.keys() & {"architecture", "recipe"}:
        raise SettingsError("the first argument already names the model: leave out `architecture` and `recipe`")
    if isinstance(model, str) and model.partition("/")[0] not in ALL_NAMES:
        raise SettingsError(f"{model!r} is not a built-in model: give {', '.join(ALL_NAMES)}, a class or recipe=FOLDER")
    if model is not None and not isinstance(model, str):
        classes = table.pop("classes", None) if "load_data" in functions else None  # they number its labels
        own = own_code(model, functions, classes)
        written = own.written()
        for note in written.notes:
            report(note)
        table["recipe"], live = str(_write_recipe(home, own.name, written.text)), own.live(written)
    elif functions:
        raise SettingsError(f"`{min(functions)}` belongs to your own model: give its class as the first argument")
    elif model is not None:
        table["architecture"] = model
    name = _dataset_name(home, data)
    if "outcome" in table and not table.keys() & _INPUT_KEYS:
        table["schema"] = default_dictionary(home, data, 'give schema="FILE.toml", or a table in `data`')
    if not table.keys() & _INPUT_KEYS and "/" not in str(table.get("architecture")):
        table = _with_inputs(table, DatasetStore.of(home).path(name) if name else None)
    label = table.get("recipe", str(table.get("architecture", "")).partition("/")[0])
    site, code = RecipeSite(), str(table.get("recipe", ""))
    readable = readable_paths(given_paths, has_code=bool(code))
    if name and code:
        is_chosen = bool(data) or callable(model)
        site = RecipeSite(data=draft_data(home, name, code, home.root / DRAFTS, is_chosen=is_chosen))
    if readable:
        site = replace(site, readable=readable)
    if live is not None:
        from .recipe_check import compare_with_live  # imports torch

        with live as objects:
            compare_with_live(home, objects, Path(code), site.data, report, readable)
    return {"name": _task_name(Path(str(label)).name), **table}, site


def _dataset_name(home: Home, name: str) -> str:
    names = DatasetStore.of(home).names()
    if name and name not in names:
        raise SettingsError(f"`data` must name a dataset of {home.root}, which has: {', '.join(names) or 'none'}")
    return names[0] if len(names) == 1 else name


def _with_inputs(table: dict[str, Any], dataset: Path | None) -> dict[str, Any]:
    """The settings with the input shape and the classes of a dataset."""
    if dataset is None:
        raise SettingsError('the input shape is unknown: name a dataset in `data`, or a model such as "cnn/3x64x64/7"')
    known = summary(dataset)
    if known.folder is not None:
        raise SettingsError("the dataset is a folder that only your own code can read: give a class and `load_data`")
    if known.needs_own_model:
        raise SettingsError(f"the dataset {NEEDS_OWN_MODEL}")
    if any(known.schema):
        raise SettingsError('the dataset is a table: give outcome="COLUMN", or its schema="FILE.toml"')
    classes = table.get("classes", known.class_names)
    network = fitting_model([load_shard(dataset, exact=False)])[0].rpartition("/")[0]
    architecture = complete_architecture(table.get("architecture", ""), f"{network}/{len(classes)}")
    named = {} if classes == numbered_classes(len(classes)) else {"classes": list(classes)}
    return {**named, **table, "architecture": architecture}


def _write_recipe(home: Home, name: str, text: str) -> Path:
    """Each version has its own folder, since the sites may still need an earlier task's."""
    content = text.encode()
    version = hashlib.sha256(content).hexdigest()[:HASH_DIGITS]
    folder = home.root / DRAFTS / version / _task_name(name)
    with disk_errors(folder, "writing the recipe"):
        folder.mkdir(parents=True, exist_ok=True)
        write_durably(folder / "recipe.py", content)
    return folder


def _write_samples(home: Home, key: str, pair: Sequence[Any]) -> Path:
    if len(pair) != 2:
        raise SettingsError(f"`{key}` is not a dataset: give a path, or a pair (inputs, labels)")
    samples = labelled_arrays(*pair)
    version = hashlib.sha256(samples.inputs.tobytes() + samples.labels.tobytes()).hexdigest()[:HASH_DIGITS]
    file = home.root / DRAFTS / version / f"{key}.npz"
    with disk_errors(file, "writing the samples"):
        file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        save_shard(file, split_off_tests(samples))
    return file


def _task_name(name: str) -> str:
    return re.sub(r"[^\w-]+", "-", name, flags=re.ASCII).strip("-")[:40] or "model"
