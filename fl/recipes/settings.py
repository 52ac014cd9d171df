"""A recipe's bflnode.toml: its further files, and the settings that it lets tasks choose.

Its hash covers their bounds, so one approval covers a sweep.
"""

import json
import os
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from bflnode.fl.data.recipe_settings import MAX_SETTINGS, NAME, Value, Values, is_value
from bflnode.fl.support.text_file import decode, parse_toml_text

from .installation import RecipeError

SETTINGS_FILE = "bflnode.toml"

MAX_FILE_BYTES = 2**16
"""Room for all settings with long comments; the file is read before every call."""

_FORMS = "give it min and max, or choices, or a default of true or false"


@dataclass(frozen=True, slots=True)
class Setting:
    """One declared setting.

    Attributes:
        choices: the allowed values; empty for a range.
        bounds: the inclusive range; of integers if both bounds are integers.
        default: None if the recipe's code has its own.
    """

    choices: tuple[Value, ...] = ()
    bounds: tuple[float, float] = (0, 0)
    default: Value | None = None

    def accepted(self, value: Value) -> Value | None:
        """The value with the declared type; None if it is not allowed."""
        if self.choices:
            same = (one for one in self.choices if one == value and isinstance(one, bool) == isinstance(value, bool))
            return next(same, None)
        if isinstance(value, bool | str) or not self.bounds[0] <= value <= self.bounds[1]:
            return None
        if not self._is_integer:
            return float(value)
        return int(value) if value == int(value) else None

    @property
    def allowed(self) -> str:
        """The allowed values in words."""
        if self.choices:
            return f"one of {', '.join(map(json.dumps, self.choices))}"
        return f"{'an integer' if self._is_integer else 'a number'} from {self.bounds[0]} to {self.bounds[1]}"

    @property
    def _is_integer(self) -> bool:
        return all(isinstance(bound, int) for bound in self.bounds)


def declared_settings(folder: Path) -> dict[str, Setting]:
    """A recipe's settings by name, without running its code; raises `RecipeError`."""
    return _read(folder / SETTINGS_FILE)[0]


def named_files(folder: Path) -> tuple[str, ...]:
    """The shell patterns of the files and folders that a recipe has besides its source; raises `RecipeError`."""
    return _read(folder / SETTINGS_FILE)[1]


def _read(path: Path) -> tuple[dict[str, Setting], tuple[str, ...]]:
    if not os.path.isfile(path):  # noqa: PTH113 - never raises
        return {}, ()
    try:
        if path.stat().st_size > MAX_FILE_BYTES:
            raise ValueError(f"has more than {MAX_FILE_BYTES >> 10} KiB: shorten it")
        document = parse_toml_text(decode(path.read_bytes()))
        tables = document.pop("settings", {})
        files = document.pop("files", [])
        if not isinstance(files, list) or not all(isinstance(name, str) and Path(name).parts for name in files):
            raise ValueError('files must list paths inside the folder, such as files = ["vocabulary.txt", "base"]')
        if document or not isinstance(tables, dict) or len(tables) > MAX_SETTINGS:
            raise ValueError(f"may only have `files`, and up to {MAX_SETTINGS} tables such as [settings.lr]")
        return {name: _setting(name, table) for name, table in tables.items()}, tuple(files)
    except OSError as error:
        raise RecipeError(f"cannot read {path}: {error.strerror}: check its permissions") from error
    except ValueError as error:
        raise RecipeError(f"{path}: {error}") from error


def resolve_settings(folder: Path, values: Values) -> dict[str, Value]:
    """The values that a recipe's code receives: a task's, and the declared defaults for the others.

    Raises:
        RecipeError: the recipe does not declare one of them, or does not allow its value.
    """
    declared = declared_settings(folder)
    resolved = {name: setting.default for name, setting in declared.items() if setting.default is not None}
    for name, value in values:
        if name not in declared:
            known = f"only {', '.join(declared)}" if declared else "no settings"
            raise RecipeError(
                f"the task sets settings.{name}, but the recipe declares {known}: leave it out, or declare it in the "
                f"recipe's {SETTINGS_FILE}"
            )
        if (accepted := declared[name].accepted(value)) is None:
            raise RecipeError(
                f"the task sets settings.{name} to {json.dumps(value)}, which the recipe does not allow: it must be "
                f"{declared[name].allowed}"
            )
        resolved[name] = accepted
    return resolved


def settings_summary(declared: Mapping[str, Setting]) -> list[str]:
    """A line for each setting, for the owner who approves it."""
    return [
        f"{name}: {one.allowed}" + ("" if one.default is None else f", by default {json.dumps(one.default)}")
        for name, one in declared.items()
    ]


def _setting(name: str, table: object) -> Setting:
    if not NAME.fullmatch(name):
        raise ValueError(f"{name[:64]!a} is not a setting's name: use letters, digits, dots and hyphens")
    if not isinstance(table, dict):
        raise ValueError(f"settings.{name} is not a table: {_FORMS}")
    default, keys = table.get("default"), table.keys() - {"default"}
    if keys == {"min", "max"}:
        bounds = table["min"], table["max"]
        if not all(type(bound) in (int, float) and is_value(bound) for bound in bounds) or bounds[0] > bounds[1]:
            raise ValueError(f"settings.{name} needs finite numbers as min and max, the lower one as min")
        setting = Setting(bounds=bounds)
    elif keys == {"choices"}:
        choices = table["choices"]
        if not isinstance(choices, list) or not choices or not all(map(is_value, choices)):
            raise ValueError(f"settings.{name} needs a list of choices: numbers, booleans, or words without spaces")
        setting = Setting(tuple(choices))
    elif not keys and isinstance(default, bool):
        setting = Setting((True, False))
    else:
        raise ValueError(f"settings.{name} is not understood: {_FORMS}; put a name with dots in quotes")
    if default is None:
        return setting
    if not is_value(default) or (accepted := setting.accepted(default)) is None:
        raise ValueError(f"the default of settings.{name} must be {setting.allowed}")
    return Setting(setting.choices, setting.bounds, accepted)
