"""Reads a trial's folder as the task and the data dictionary of a real network.

Only network.toml and the options in testnet.json are read. The homes, with their data, validation set and trained
models, are never opened.
"""

import shlex
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from bflnode.fl.recipes.folder import recipe_digest
from bflnode.fl.recipes.installation import RecipeError
from bflnode.fl.tables.schemas.columns import CategoryColumn, NumberColumn, SchemaColumn
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tables.views.roles import dictionary_of
from bflnode.node.config.home import HomeError, expanded
from bflnode.node.config.toml_file import parse_table, parse_toml, read_bytes
from bflnode.node.ingest.examples import split_source
from bflnode.node.membership.founding.network_file import NetworkFile, TrialFile
from bflnode.node.membership.founding.sites import NETWORK_FILE
from bflnode.node.tasks.builder import TaskSettingsError
from bflnode.node.tasks.publish import with_absolute_paths
from bflnode.node.tasks.schema_file import with_schema_content
from bflnode.node.tasks.task_file import TaskSettings, flatten, merge_settings, nest

from .folder import TestnetOptions, load_testnet
from .sites import INITIAL_FILE

REGISTRATION_S = 7 * 86_400
"""People approve within hours or days, and training takes minutes: a shorter wait would leave sites out."""

_NETWORK_KEYS = NetworkFile.model_fields.keys() - TaskSettings.model_fields.keys()

_ATTENDANCE_KEYS = ("participants", "min_participants", "max_participants", "times.registration", "times.approval")
"""The settings that describe a trial's own nodes, which all start together."""

FILE_KEYS = {
    "validation": "a validation set, which every node can read after training",
    "probe": "probe samples, which every node can read",
    "evaluate": "the model to evaluate",
    "initial": "an initial model, which may have been trained on your data",
}
"""The settings whose files a task publishes."""


@dataclass(frozen=True, slots=True)
class Trial:
    """A trial's settings.

    Attributes:
        file: its network.toml.
        network: that file's settings, with the trial's defaults.
        table: the task settings that it states, with an inline schema.
        options: those of its command; None for a network file outside a trial's folder.
    """

    file: Path
    network: TrialFile
    table: Mapping[str, Any]
    options: TestnetOptions | None

    @property
    def dictionary(self) -> Schema | None:
        """The data dictionary that reads the sites' raw tables, and gives the task's schema; None without one."""
        if (schema := self.network.columns) is None or not schema.classes:
            return schema and dictionary_of(schema)
        return dictionary_of(schema, _outcome_column(schema))

    @property
    def ignored(self) -> list[str]:
        """The file's settings that a real task replaces."""
        return [key for key in _ATTENDANCE_KEYS if key in flatten(self.table)]

    def with_defaults(self, settings: Mapping[str, Any]) -> dict[str, Any]:
        """The result of `settings` with the wait, and with the rounds that the trial had by default."""
        has_founding_rounds = self.network.is_given("rounds") or "rounds" not in self.network.model_fields_set
        rounds = {"rounds": self.network.rounds} if has_founding_rounds else {}  # other defaults follow from the model
        return merge_settings({**rounds, "times": {"registration": REGISTRATION_S}}, settings)

    def settings(self, assigned: Mapping[str, Any]) -> dict[str, Any]:
        """The trial as a task file. `assigned` has the settings that will override it, by dotted key.

        Raises:
            TaskSettingsError: the task needs a file that `assigned` does not name, or the recipe has changed.
        """
        flat = {key: value for key, value in flatten(self.table).items() if key not in _ATTENDANCE_KEYS}
        if self.network.needs_code_approval:
            flat = self._with_recipe(flat, assigned)
        else:
            flat = with_class_count(flat, assigned)
        if self.options is not None and self.network.columns is not None and self.network.has_model:
            flat.setdefault("architecture", self.network.architecture)  # trials up to 0.12.0 left out "linear"
        if flat.get("evaluate") and flat.get("initial") == flat["evaluate"]:
            del flat["initial"]
        self._check_files(with_absolute_paths(flat, self.file.parent), assigned)
        return nest(flat)

    def _with_recipe(self, flat: dict[str, Any], assigned: Mapping[str, Any]) -> dict[str, Any]:
        """Name the code's folder, which builds the initial model again: the trial built its own with a site's data."""
        stated = {} if self.options is None else self.options.agreed
        if flat.get("initial") == INITIAL_FILE:
            flat = {key: value for key, value in flat.items() if key != "initial"}
            flat |= {"initial": stated["initial"]} if stated.get("initial") else {}
        named, folder, tried_digest = assigned.get("recipe"), str(stated.get("recipe", "")), flat.get("recipe")
        if named is not None:
            return flat
        if not folder:
            raise TaskSettingsError(f"{self.file} has only the hash of its recipe: add --set recipe=FOLDER")
        try:
            is_same = recipe_digest(Path(folder)) == tried_digest
        except RecipeError as error:
            raise TaskSettingsError(f"cannot read the trial's recipe ({error}): add --set recipe=FOLDER") from error
        if not is_same:
            raise TaskSettingsError(
                f"the recipe has changed since the trial: to publish the changed code, add {_option('recipe', folder)}"
            )
        return flat | {"recipe": folder}

    def _check_files(self, flat: Mapping[str, Any], assigned: Mapping[str, Any]) -> None:
        named = with_absolute_paths({key: assigned[key] for key in assigned.keys() & FILE_KEYS}, Path())
        for key, source in named.items():
            if self._holds(key, source):
                raise TaskSettingsError(
                    f"{key} names a file in the trial's folder, whose data and models are never published: name "
                    "another file"
                )
        if assigned.get("pay", flat.get("pay")) == "shapley" and not (flat.get("validation") or "validation" in named):
            raise TaskSettingsError(
                "the trial's validation set is part of your data, and is never published. For Shapley pay, add --set "
                "validation=PATH with samples that every node may read; or add --set pay=bfln"
            )
        for key, description in FILE_KEYS.items():
            if key not in named and _path(key, source := flat.get(key)):
                option = _option(key, "PATH" if self._holds(key, source) else str(source))
                raise TaskSettingsError(
                    f"the trial used {description}. A trial gives a task only its settings, dictionary and code: to "
                    f"publish that file too, add {option}"
                )

    def _holds(self, key: str, source: object) -> bool:
        path = _path(key, source)
        return self.options is not None and path is not None and path.is_relative_to(self.file.parent.resolve())


def with_class_count(flat: dict[str, Any], assigned: Mapping[str, Any]) -> dict[str, Any]:
    """Copied settings whose built-in architecture has an output for each of the classes in `assigned`, if any."""
    network, separator, _ = str(flat.get("architecture", "")).rpartition("/")
    if not (separator and isinstance(classes := assigned.get("classes"), list)):
        return flat
    return flat | {"architecture": f"{network}/{len(classes)}"}


def read_trial(place: Path) -> Trial | None:
    """The trial in a folder, or in a network file; None for any other file.

    Raises:
        HomeError: a folder is not that of a trial on own data, or its files are damaged.
    """
    file = place / NETWORK_FILE if place.is_dir() else place
    if place.is_dir() and not file.is_file():
        raise HomeError(
            f"{place} is not the folder of a trial on your own data, since it has no {NETWORK_FILE}: make one with "
            "`bflnode testnet run --data PATH`"
        )
    if not file.is_file() or file.suffix != ".toml":
        return None
    content = read_bytes(file, "task")
    if not place.is_dir() and "founders" not in parse_table(content, file):
        return None
    content = with_schema_content(content, file)
    network, stated = parse_toml(TrialFile, content, file), parse_table(content, file)
    table = {key: value for key, value in stated.items() if key not in _NETWORK_KEYS}
    if isinstance(table.get("times"), list):
        table["report_times"] = table.pop("times")
    is_in_trial = file.name == NETWORK_FILE and file.with_name("testnet.json").is_file()
    return Trial(file, network, table, load_testnet(file.parent).options if is_in_trial else None)


def _outcome_column(schema: Schema) -> SchemaColumn:
    """The outcome as the tables have it. `dictionary_of` has a level per class, which suits only stored datasets."""
    if not all(one.values for one in schema.classes):
        return NumberColumn(name=schema.target)
    return CategoryColumn(name=schema.target, levels=tuple(value for one in schema.classes for value in one.values))


def _path(key: str, source: object) -> Path | None:
    """The file or folder in a setting from `with_absolute_paths`; None for a public dataset such as `digits`."""
    if not isinstance(source, str):
        return None
    place = split_source(source, Path())[1] if key in ("probe", "validation") else source
    return expanded(place).resolve() if place else None


def _option(key: str, value: str) -> str:
    return shlex.join(["--set", f"{key}={value}"])
