"""The command `members`: who is online, what awaits each member, and whose outage would halt the chain."""

from typing import TYPE_CHECKING

import click

from bflnode.node.cli.console.members import Labels
from bflnode.node.cli.console.options import examples, reading, reading_options
from bflnode.node.cli.console.output import emit, paragraph, table

if TYPE_CHECKING:
    from bflnode.node.api.member_types import Members
    from bflnode.node.config.home import Home


@click.command(epilog=examples("bflnode members", "bflnode members --json"))
@reading_options
def members(home: "Home", as_json: bool) -> None:
    """Show which members are online, and whose outage would halt the chain.

    Lists each member's role, connection, version, and the tasks and decisions that await it. A relayed member is
    connected to other members, but not to this node. A stopped node shows when it last saw each member.
    """
    with reading(home) as reader:
        answer = reader.members()
    emit(answer, as_json, _render)


def _render(answer: "Members") -> None:
    from bflnode.node.api.member_types import connection_text, last_seen_text, role_text

    label = Labels({member["name"]: member["account"] for member in answer["members"] if member["name"]})
    rows = [
        (
            label(member["account"]),
            role_text(member),
            connection_text(member, label),
            last_seen_text(member, answer["time_ms"]),
            member["version"] or "-",
            "; ".join(step["text"] for step in member["pending"]) or "-",
        )
        for member in answer["members"]
    ]
    table(["member", "role", "connection", "last seen", "version", "pending"], rows)
    paragraph(answer["outage"]["text"])
