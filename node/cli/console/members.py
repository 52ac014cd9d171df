"""Members and tasks as commands print and read them: by a name, an id, or a prefix of one."""

import re
from contextlib import suppress
from typing import TYPE_CHECKING

import click

from bflnode.node.config.account_labels import account_label, named_account, with_names
from bflnode.node.support.formatting import short, task_title

from .advice import with_home
from .options import CommandError

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from bflnode.consensus.codec.types import AccountId
    from bflnode.node.api.decision_types import Decisions
    from bflnode.node.api.methods import NodeApi
    from bflnode.node.config.home import Home


class Labels:
    """Writes accounts by name. A plain call gives the name, or else the short id."""

    def __init__(self, names: "Mapping[str, str]") -> None:
        self.names = names

    def __call__(self, account: str | None) -> str:
        """An account in a table or a list."""
        return account_label(account, self.names)

    def with_id(self, account: str | None) -> str:
        """The name and the short id."""
        return "-" if account is None else named_account(account, self.names)

    def listed(self, accounts: "Iterable[str]") -> str:
        """Several accounts, separated by commas."""
        return ", ".join(map(self, accounts))

    def in_text(self, text: str) -> str:
        """A node's sentence with names, and with short ids instead of whole ones."""
        return re.sub(r"\b[0-9a-f]{64,72}\b", lambda found: short(found[0]), with_names(text, self.names))


def labels_of(reader: "NodeApi") -> Labels:
    """The names that a node knows and accepts."""
    return Labels(reader.names())


def chosen_task(reader: "NodeApi", reference: str) -> tuple[str, str]:
    """A task's id and label. Further queries use the id, because the default task can change between them.

    During the first round of a testnet's repeating task, its name means the predecessor, which has settled rounds.
    """
    from bflnode.node.api.errors import InspectionError, RpcError

    task = reader.task(reference=reference)
    if task["round"] == 1:
        with suppress(InspectionError, RpcError):  # no round is settled, which the caller's query reports
            task = reader.task(reference=reader.rewards(task=reference)["task"])
    return task["id"], task_title(task["number"], task["name"])


def task_labels(reader: "NodeApi") -> dict[str, str]:
    """The label of each task, by id. It says if the task was cancelled."""
    return {
        task["id"]: task_title(task["number"], task["name"])
        + ", cancelled" * (task["status"] == "cancelled" or task["is_cancelled"])
        for task in reader.tasks()
    }


def member_names(home: "Home", chain: "Decisions") -> dict[str, str]:
    """The current account of each name. The owner's names.toml takes precedence over names from decisions."""
    from bflnode.node.membership.decisions import review

    return review.member_names(home, chain)


def find_member(reference: str, names: "Mapping[str, str]", chain: "Decisions") -> "AccountId":
    """Resolve a name or prefix of a member, or the whole id of any account; raises `CommandError`."""
    from bflnode.consensus.codec.keys import parse_account
    from bflnode.node.config.account_names import matching_accounts

    text = reference.strip()
    found = {one["account"] for one in chain["members"] if one["name"] and one["name"] == text}
    found.update(matching_accounts(text, names, (one["account"] for one in chain["members"])))
    if len(found) > 1:
        raise CommandError(f"{text!r} matches {len(found)} members: give the whole account id")
    try:
        return parse_account(found.pop() if found else text)
    except ValueError as error:
        remedy = "`bflnode decision list` shows the members, and a new account needs its whole id"
        raise CommandError(f"no member matches, and {error}: {remedy}") from error


def show_unsigned(home: "Home", chain: "Decisions") -> None:
    """Print a line for each pending decision that lacks this member's signature."""
    if not home.may_have_pending_decisions():
        return
    from bflnode.node.membership.decisions.pending import awaits_signature, stored_decisions

    for file in stored_decisions(home, chain).files:
        if awaits_signature(home, chain, file):
            click.echo(with_home(f"A decision needs your review: `bflnode decision approve {file.code.split()[0]}`"))
