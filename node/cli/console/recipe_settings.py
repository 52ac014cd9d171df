"""The option `--set`: any task setting, or only a recipe's for commands that build no task."""

from typing import TYPE_CHECKING, Any

import click

from .options import Function

if TYPE_CHECKING:
    from bflnode.fl.data.recipe_settings import Value


def recipe_settings_option(function: Function) -> Function:
    """Adds the argument `recipe_settings`, a dict of values by name."""
    return click.option(
        "--set",
        "recipe_settings",
        multiple=True,
        metavar="settings.NAME=VALUE",
        callback=_parse,
        help="A value for a setting that the recipe declares in its bflnode.toml. Repeatable.",
    )(function)


def _parse(_context: click.Context, _option: click.Parameter, assignments: tuple[str, ...]) -> "dict[str, Value]":
    from bflnode.fl.data.recipe_settings import setting_values
    from bflnode.fl.support.text_file import parse_toml_text

    values = {}
    for assignment in assignments:
        key, separator, text = (part.strip() for part in assignment.partition("="))
        if not separator or not key.startswith("settings."):
            raise click.BadParameter(f"{assignment!r}: write settings.NAME=VALUE, such as settings.lr=0.1")
        try:
            value = parse_toml_text(f"value = {text}")["value"]
        except ValueError:
            value = text  # a choice needs no quotes
        values[key.removeprefix("settings.")] = value
    try:
        return dict(setting_values(values))
    except ValueError as error:
        raise click.BadParameter(str(error)) from error


def parse_assignment(text: str) -> tuple[str, Any]:
    """The key and the TOML value in KEY=VALUE; text needs no quotes."""
    from bflnode.fl.support.text_file import parse_toml_text
    from bflnode.fl.tables.schemas.numeric_codes import unquoted_code_fault
    from bflnode.node.tasks.task_file import setting_schemas

    key, separator, value = (part.strip() for part in text.partition("="))
    schemas = setting_schemas()
    if not separator or not (key in schemas or key.startswith("settings.")):
        keys = f"{', '.join(schemas)}; for a recipe's setting, write settings.NAME=VALUE"
        raise click.UsageError(f"--set {text!r}: write KEY=VALUE with one of the keys {keys}.")
    try:
        parsed = parse_toml_text(f"value = {value}")["value"]
    except ValueError:
        return key, value
    is_plain = isinstance(parsed, int) and value == str(parsed).lower()
    is_code = key == "event" and not (is_plain or isinstance(parsed, list))
    if (is_code or schemas.get(key, {}).get("type") == "string") and not isinstance(parsed, str):
        return key, value
    if fault := unquoted_code_fault(f"{key} = {value}"):
        raise click.BadParameter(fault, param_hint="--set")
    return key, parsed
