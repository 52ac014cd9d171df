"""Shows a recipe's own output, which is untrusted text."""

import re

import click

from bflnode.node.cli.console.output import printable


def show_output(output: str) -> None:
    """Print the output to standard error, without colours and control characters."""
    for line in re.sub(r"\x1b\[[\d;]*[A-Za-z]", "", output).expandtabs().splitlines():
        click.echo(printable(line), err=True)
