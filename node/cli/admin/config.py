"""`config show`."""

import json
from typing import TYPE_CHECKING, Any

import click

from bflnode.node.cli.console.options import CommandError, examples, local_options
from bflnode.node.cli.console.output import emit, facts, paragraph

if TYPE_CHECKING:
    from bflnode.node.config.home import Home


@click.group(epilog=examples("bflnode config show"))
def config() -> None:
    """Show the node's settings."""


@config.command("show", epilog=examples("bflnode config show", "bflnode config show --changed --json"))
@click.option("--changed", is_flag=True, help="List only the settings that the file or the environment sets.")
@local_options
def config_show(home: "Home", as_json: bool, changed: bool) -> None:
    """Show each setting's value and its source: the default, config.toml or an environment variable.

    These are the values with which `bflnode start` would run in this shell. A running node keeps those of its start,
    including its flags. Webhook URLs and proxy credentials are masked, also in JSON, and a secret's file is only named.
    `bflnode task show --full` shows a task's settings.
    """
    from bflnode.node.config.sources import DEFAULT, effective_settings
    from bflnode.storage.home_lock import running_pid

    effective, faults = effective_settings(home.require())
    settings = [one for one in effective if not changed or one["source"] != DEFAULT]
    if settings or not faults:
        emit({"file": str(home.configuration_file.absolute()), "settings": settings}, as_json, _render)
    if faults:
        raise CommandError("; ".join(faults))
    if running_pid(home.root) is not None:
        click.echo("The running node keeps the settings and flags of its start, which may differ.", err=True)


def _render(answer: dict[str, Any]) -> None:
    paragraph(f"file: {answer['file']}")
    facts(
        (one["name"], f"{json.dumps(one['value'], ensure_ascii=False)}  ({one['variable'] or one['source']})")
        for one in answer["settings"]
    )
    if not answer["settings"]:
        paragraph("all settings have their defaults")
