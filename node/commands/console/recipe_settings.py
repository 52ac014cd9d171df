"""The option `--set settings.NAME=VALUE` of commands that take no other task settings."""

from typing import TYPE_CHECKING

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
        except (ValueError, RecursionError):
            value = text  # a choice needs no quotes
        values[key.removeprefix("settings.")] = value
    try:
        return dict(setting_values(values))
    except ValueError as error:
        raise click.BadParameter(str(error)) from error
