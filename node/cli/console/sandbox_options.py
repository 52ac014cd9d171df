"""The options of the commands that run a recipe without a home."""

import click

from .options import Function, OwnPath

SANDBOX_HELP = (
    "Run the recipe under bubblewrap, without the network or your other files; this is the default. With "
    "--no-sandbox it has your rights."
)

READABLE_HELP = "A further file or folder that the recipe can read in the sandbox, such as a base model. Repeatable."


def sandbox_options(function: Function) -> Function:
    """`--sandbox/--no-sandbox` and `--sandbox-read`, given to the command as `sandbox` and `readable`."""
    sandbox = click.option("--sandbox/--no-sandbox", default=None, help=SANDBOX_HELP)
    readable = click.option("--sandbox-read", "readable", type=OwnPath(exists=True), multiple=True, help=READABLE_HELP)
    return sandbox(readable(function))
