"""Retired names of `bflnode.node.commands.training.tasks`."""

from bflnode.node.api.chain_types import Sent
from bflnode.node.commands.console.options import command_errors
from bflnode.node.commands.console.output import notify
from bflnode.node.commands.console.sending import wait_seconds
from bflnode.node.config.home import Home
from bflnode.node.operations import publishing
from bflnode.node.queries.reader import Reader
from bflnode.node.tasks.publish import Draft

WHOLE = 10_000
"""Basis points of a reward, as in a task's terms."""


require_publishable = command_errors()(publishing.require_publishable)


@command_errors()
def publish_draft(reader: Reader, home: Home, order: Draft, *, wait: bool) -> Sent:
    """Serve a task's files and pay for the task."""
    return publishing.publish_draft(reader, home, order, wait_s=wait_seconds(wait), notify=notify)


@command_errors()
def cancel_task(reader: Reader, home: Home, reference: str, *, wait: bool) -> Sent:
    """Cancel an open task of the home's account."""
    return publishing.cancel_task(reader, home, reference, wait_s=wait_seconds(wait))
