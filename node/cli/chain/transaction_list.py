"""`bflnode tx list`: an account's history, with the counterpart, amount and reason of each entry."""

import sys
from collections import Counter
from functools import partial
from typing import TYPE_CHECKING, TypedDict

from bflnode.node.api.chain_types import AccountEntry
from bflnode.node.cli.console.members import Labels, labels_of
from bflnode.node.cli.console.options import reading
from bflnode.node.cli.console.output import emit, notify, paragraph, table
from bflnode.node.support.formatting import moment, plain_tokens, short
from bflnode.node.support.wait_notices import long_step

if TYPE_CHECKING:
    from bflnode.node.config.home import Home
    from bflnode.node.queries.reader import Reader

MAX_EMPTY_PAGES = 50
"""Ends a search through all blocks after 15,000 without an entry, so that an idle year does not take minutes."""


class _Entry(AccountEntry):
    """`id` and `kind` are None for a change of the balance that is not a transaction."""

    id: str | None
    kind: str | None


class _Listing(TypedDict):
    """`before` is the value of `--before` that continues the list, or None at its end."""

    account: str
    balance: int
    entries: list[_Entry]
    before: int | None


def list_transactions(
    home: "Home", reference: str, count: int, before: int | None, *, show_all: bool, as_json: bool
) -> None:
    """Print an account's latest entries below a height."""
    with reading(home) as reader, long_step(notify, "searching the chain"):
        account = reader.account(reference=reference)
        entries, before = _entries(reader, account["account"], count, before, show_all=show_all)
        label = labels_of(reader)
    answer = _Listing(account=account["account"], balance=account["balance"], entries=entries, before=before)
    emit(answer, as_json, partial(_render, label=label))


def list_totals(home: "Home", reference: str, *, as_json: bool) -> None:
    """Print an account's whole history as sums by task and reason, which add up to its balance."""
    with reading(home) as reader, long_step(notify, "searching the chain"):
        account = reader.account(reference=reference)
        before: int | None = max((change["height"] for change in account["history"]), default=0) + 1
        sums: Counter[str] = Counter()
        entries: list[_Entry] = []
        while before is not None:
            found, before = _entries(reader, account["account"], sys.maxsize, before, show_all=False)
            entries += found
        label = labels_of(reader)
    for entry in reversed(entries):
        sums[entry.get("category", entry["reason"])] += entry["change"]
    # A pruned chain's opening balance may be later than the account's last change.
    totals = {name: change for name, change in sums.items() if change} or {"earlier balance": account["balance"]}

    def render(_: object) -> None:
        paragraph(f"account {label.with_id(account['account'])}")
        rows = [(name, _signed(change)) for name, change in totals.items()]
        table(["reason", "tokens"], [*rows, ("= balance", plain_tokens(account["balance"]))])
        paragraph("`bflnode reward --task N` shows a task's statement.")

    emit({"account": account["account"], "balance": account["balance"], "totals": totals}, as_json, render)


def _signed(change: int) -> str:
    return ("+" if change > 0 else "-") + plain_tokens(abs(change)) if change else "-"


def _entries(
    reader: "Reader", account: str, count: int, before: int | None, *, show_all: bool
) -> tuple[list[_Entry], int | None]:
    """`count` entries and the rest of the last one's block, and the height below which the list continues."""
    entries: list[_Entry] = []
    empty_pages = 0
    while len(entries) < count and empty_pages < MAX_EMPTY_PAGES:
        page = reader.account_transactions(account, before, payments=not show_all)
        found = [
            *(_entry(one, None, None) for one in page["other_changes"]),
            *(_entry(one, one["id"], one["kind"]) for one in page["transactions"]),
        ]
        entries += sorted(found, key=lambda entry: -entry["height"])
        empty_pages = 0 if found else empty_pages + 1
        if (before := page["before"]) is None:
            break
    if len(entries) > count and entries[-1]["height"] < (lowest := entries[count - 1]["height"]):
        return [entry for entry in entries if entry["height"] >= lowest], lowest
    return entries, before


def _entry(entry: AccountEntry, identifier: str | None, kind: str | None) -> _Entry:
    found: _Entry = {
        "height": entry["height"],
        "time_ms": entry["time_ms"],
        "id": identifier,
        "kind": kind,
        "counterpart": entry["counterpart"],
        "change": entry["change"],
        "reason": entry["reason"],
    }
    if "task" in entry:
        found["task"] = entry["task"]
    if "category" in entry:
        found["category"] = entry["category"]
    return found


def _render(answer: _Listing, label: Labels) -> None:
    paragraph(f"account {label.with_id(answer['account'])}, balance {plain_tokens(answer['balance'])} tokens")
    table(
        ["block", "time (UTC)", "transaction", "counterpart", "tokens", "reason"],
        [
            (
                entry["height"],
                moment(entry["time_ms"]).removesuffix(" UTC"),
                short(entry["id"]),
                label(entry["counterpart"]),
                _signed(entry["change"]),
                entry["reason"],
            )
            for entry in answer["entries"]
        ],
        empty="no transactions found",
    )
    if answer["before"] is not None:
        paragraph(f"For earlier entries, repeat the command with --before {answer['before']}.")
    paragraph("--totals adds up all entries by task.")
