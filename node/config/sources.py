"""Every setting of a home with its effective value and the source of that value, without secrets."""

import os
from collections.abc import Iterator, Mapping
from typing import Any, TypedDict

from pydantic import BaseModel

from bflnode.node.support.formatting import split_credentials

from .environment import setting_variables
from .home import Home
from .proxy import SETTING as PROXY_SETTING
from .proxy import VARIABLES as PROXY_VARIABLES
from .settings import accepted_settings, environment_settings, setting_defaults

MASK = "***"

DEFAULT, FILE, ENVIRONMENT = "default", "file", "environment"


class Setting(TypedDict):
    """`variable` names the environment variable that has set the value, and is otherwise None."""

    name: str
    value: Any
    source: str
    variable: str | None
    is_masked: bool


def effective_settings(home: Home) -> tuple[list[Setting], list[str]]:
    """The settings with which `start` would run in this environment, without flags, and the reasons for a refusal.

    A setting that names a file has only the path. One that the settings model hides from its `repr` is masked.
    After a refusal, only the settings that are given and valid are listed, because no default would apply.
    """
    configuration, faults = accepted_settings(home)
    given, settings = configuration.model_dump(exclude_unset=True), []
    in_environment, variables = (
        (environment_settings(given), setting_variables(setting_defaults())) if given else ({}, {})
    )
    for path, configured, is_secret in _leaves(configuration):
        value, name = configured, ".".join(path)
        variable = variables.get(path) or variables[path[:1]] if _has(in_environment, path) else None
        if name == PROXY_SETTING and not value and (fallback := next(filter(os.environ.get, PROXY_VARIABLES), None)):
            value, variable = os.environ[fallback], fallback
        source = ENVIRONMENT if variable else FILE if _has(given, path) else DEFAULT
        shown = _masked(name, value) if is_secret and value else value
        if not faults or _has(given, path):
            settings.append(Setting(name=name, value=shown, source=source, variable=variable, is_masked=shown != value))
    return settings, faults


def _leaves(section: BaseModel, *above: str) -> Iterator[tuple[tuple[str, ...], Any, bool]]:
    """Each setting's path, its value as JSON has it, and whether it may hold a secret."""
    values = section.model_dump(mode="json")
    for key, field in type(section).model_fields.items():
        if isinstance(inner := getattr(section, key), BaseModel):
            yield from _leaves(inner, *above, key)
        else:
            yield (*above, key), values[key], not field.repr


def _has(table: Any, path: tuple[str, ...]) -> bool:
    return not path or (isinstance(table, Mapping) and path[0] in table and _has(table[path[0]], path[1:]))


def _masked(name: str, value: str) -> str:
    if name != PROXY_SETTING:
        return MASK
    credentials, address = split_credentials(value.strip())
    scheme, separator, rest = address.rpartition("://")
    return f"{scheme}{separator}{MASK}@{rest}" if credentials else value
