"""The verb `page`: a node's pages in a browser."""

import sys
from typing import TYPE_CHECKING

import click

from bflnode.node.commands.console.options import UNREACHABLE, CommandError, examples, home_option, json_option, rpc_url
from bflnode.node.commands.console.output import emit
from bflnode.node.formatting import without_password

if TYPE_CHECKING:
    from bflnode.node.config.home import Home

ANY_ADDRESS = {"http://0.0.0.0:": "http://127.0.0.1:", "http://[::]:": "http://[::1]:"}
"""How an address is called by a browser on the same machine that stands for all of the machine's."""


@click.command("page", epilog=examples("bflnode page", "bflnode page --no-open"))
@click.option(
    "--open/--no-open",
    "is_opened",
    default=True,
    show_default=True,
    help="Open the dashboard in the browser, as well as printing its URL.",
)
@home_option
@json_option
def page(home: "Home", is_opened: bool, as_json: bool) -> None:
    """Open the node's dashboard in a browser.

    The dashboard shows the node's health, the benefit of taking part, and the rewards with their reasons.
    """
    from bflnode.node.queries.reader import find_running

    address = rpc_url()
    if address is None:
        running = find_running(home.require())
        if running is None:
            raise CommandError(f"no node runs on {home.root}: {home.how_to_start}", UNREACHABLE)
        address = running.rpc
    for general, own in ANY_ADDRESS.items():
        address = address.replace(general, own)
    emit({"address": f"{without_password(address)}/"}, as_json, lambda shown: click.echo(shown["address"]))
    if is_opened and sys.stdout.isatty():
        click.launch(f"{address}/")
