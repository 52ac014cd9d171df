"""`notifications test`."""

from typing import TYPE_CHECKING, Any

import click

from bflnode.node.cli.console.options import CommandError, examples, local_options
from bflnode.node.cli.console.output import emit

if TYPE_CHECKING:
    from bflnode.node.config.home import Home


@click.group(epilog=examples("bflnode notifications test"))
def notifications() -> None:
    """Test notifications by webhook or mail."""


@notifications.command("test", epilog=examples("bflnode notifications test", "bflnode notifications test --json"))
@local_options
def notifications_test(home: "Home", as_json: bool) -> None:
    """Send a test message to each receiver under [notifications] in config.toml.

    Works on a running or stopped node, with this shell's environment. A running node uses changed settings after its
    next start. The exit code is 1 if a receiver did not take the message.
    """
    import trio

    from bflnode.node.config.proxy import authority
    from bflnode.node.config.settings import load_configuration
    from bflnode.node.notifications.delivery import DeliveryError, Sender
    from bflnode.node.notifications.messages import new_notification
    from bflnode.node.queries.awaiting_owner import INBOX_PATH

    configuration = load_configuration(home.require())
    if not configuration.notifications.receivers:
        raise CommandError(
            "notifications are off: set webhook_url, or mail_to, mail_from and mail_host, under [notifications] in "
            f"{home.configuration_file}"
        )
    sender = Sender(home, configuration, f"http://{authority(configuration.rpc.host, configuration.rpc.port)}")
    notification = new_notification("test", "This is a test notification", INBOX_PATH)
    results: list[dict[str, Any]] = []
    for receiver in configuration.notifications.receivers:
        fault = None
        try:
            trio.run(sender.send, receiver, notification)
        except DeliveryError as error:
            fault = str(error)
        results.append({"receiver": receiver, "to": sender.describe(receiver), "sent": not fault, "error": fault})
    emit({"receivers": results}, as_json, _render)
    if not all(result["sent"] for result in results):
        raise click.exceptions.Exit(1)


def _render(answer: dict[str, Any]) -> None:
    for result in answer["receivers"]:
        click.echo(f"{result['receiver']}: " + (f"sent to {result['to']}" if result["sent"] else result["error"]))
