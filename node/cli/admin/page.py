"""The verb `page`: a node's pages in a browser."""

import sys
from typing import TYPE_CHECKING

import click

from bflnode.node.cli.console.options import UNREACHABLE, CommandError, examples, home_option, json_option, rpc_url
from bflnode.node.cli.console.output import emit
from bflnode.node.cli.console.spellings import RenamedOption
from bflnode.node.support.formatting import without_password

if TYPE_CHECKING:
    from bflnode.node.config.home import Home

ANY_ADDRESS = {"http://0.0.0.0:": "http://127.0.0.1:", "http://[::]:": "http://[::1]:"}
"""How an address is called by a browser on the same machine that stands for all of the machine's."""


@click.command("page", epilog=examples("bflnode page", "bflnode page --no-open"))
@click.option(
    "--browser/--no-browser",
    "--open/--no-open",
    "is_opened",
    cls=RenamedOption,
    default=True,
    show_default=True,
    help="Open the dashboard in the browser, as well as printing its URL and a login link.",
)
@home_option
@json_option
def page(home: "Home", is_opened: bool, as_json: bool) -> None:
    """Open the node's dashboard in a browser, and log in.

    The login link works once, within five minutes, and goes to standard error. After the login you can approve tasks,
    withdraw people, sign decisions, and download results and the audit report.
    """
    from bflnode.node.config.settings import load_configuration
    from bflnode.node.dashboard.login_links import LINK_LIFETIME_S, create_code, write_redirect
    from bflnode.node.queries.reader import find_running
    from bflnode.storage.errors import StorageError

    is_opened = is_opened and sys.stdout.isatty()
    address, login, opened = rpc_url(), None, None
    if address is None:
        running = find_running(home.require())
        if running is None:
            raise CommandError(f"no node runs on {home.root}: {home.how_to_start}", UNREACHABLE)
        address = running.rpc
    for general, own in ANY_ADDRESS.items():
        address = address.replace(general, own)
    if rpc_url() is None and home.logins.is_dir():
        try:
            login = f"{load_configuration(home).dashboard.public_url or address}/login?code={create_code(home)}"
            opened = write_redirect(home, login) if is_opened else None
        except StorageError as error:
            click.echo(f"warning: no login link: {error}", err=True)
    emit(
        {"address": f"{without_password(address)}/", "login": login},
        as_json,
        lambda shown: click.echo(shown["address"]),
    )
    if login and not as_json:
        click.echo(f"Log in with this link, once, within {LINK_LIFETIME_S // 60} minutes:\n{login}", err=True)
    if is_opened:
        click.launch(f"{address}/" if opened is None else opened.as_uri())
