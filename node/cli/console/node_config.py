"""The option `--node-config`, for every command that runs a recipe."""

from contextlib import suppress

import click

from bflnode.fl.support.text_file import parse_toml_text

from .options import Function

HELP = "A setting of this site for the recipe, such as Flower's partition-id or a script's args. Repeatable."


def parse_node_config(
    _context: click.Context, _parameter: click.Parameter, pairs: tuple[str, ...]
) -> dict[str, bool | int | float | str]:
    """The option's callback: TOML numbers and booleans are converted, and all else stays text."""
    settings: dict[str, bool | int | float | str] = {}
    for pair in pairs:
        key, equals, text = pair.partition("=")
        if not key or not equals:
            raise click.BadParameter(f"{pair!r} is not KEY=VALUE")
        if key == "data-path":
            raise click.BadParameter("data-path is always the dataset's path: choose the dataset with --data")
        settings[key] = text
        with suppress(ValueError):
            value = parse_toml_text(f"value = {text}")["value"]
            if isinstance(value, (int, str)) or (isinstance(value, float) and abs(value) < float("inf")):
                settings[key] = value
        if key in ("partition-id", "num-partitions") and not text.isdecimal():
            raise click.BadParameter(f"{key} needs a whole number: give one KEY=VALUE per option")
    return settings


def node_config_option(function: Function) -> Function:
    """`--node-config`, given to the command as a dict."""
    return click.option("--node-config", multiple=True, metavar="KEY=VALUE", callback=parse_node_config, help=HELP)(
        function
    )
