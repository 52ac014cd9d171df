"""A requester's book as everybody sees it: the standing of accounts, and which tasks made it so.

What belongs here: finding entries and naming them. The rules are in `consensus.economy.reputation`; standings are in
points.
"""

from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.codec.types import AccountId
from bflnode.consensus.economy.history import noted_tasks, steps
from bflnode.consensus.economy.reputation import (
    BAD_WEIGHT,
    BAR,
    NEW,
    POINT,
    advanced,
    earned,
    is_barred,
    present_entry,
    standing,
)
from bflnode.consensus.economy.scheduling import requester_of
from bflnode.consensus.store.task_tables import BOOK, BookEntry
from bflnode.node.api import learning_types

from .inspector import Inspector


def reputation(inspector: Inspector, account: str = "", requester: str = "") -> learning_types.Reputation:
    """What a requester's tasks have shown of all accounts, or of one.

    `new` is the standing of who isn't in the book, `bad_cost` what a bad task takes. Who has less than `bar` without
    the advance can't register for its tasks.

    Args:
        inspector: of the chain.
        account: by text or first digits; all by default.
        requester: likewise; by default who ordered the task that runs, or the latest.

    Raises:
        InspectionError: no such account.
    """
    state, owner = inspector.sources.history, _requester(inspector, requester)
    if account:
        known = [inspector.resolve_account(account)]
    else:
        known = [AccountId(key[len(owner) :]) for key, _ in BOOK.scan(state, owner)]
    return {
        "requester": account_text(owner),
        "ended_tasks": requester_of(state, owner).ended,
        "new": _standing(NEW),
        "bad_cost": BAD_WEIGHT,
        "bar": BAR / POINT,
        "accounts": [
            {
                "account": account_text(each),
                "is_own": each == inspector.account_id,
                "standing": standing(state, owner, each) / POINT,
                **_entry_json(present_entry(state, owner, each)),
                "is_barred": is_barred(state, owner, each),
            }
            for each in known
        ],
    }


def reputation_history(
    inspector: Inspector, account: str = "", requester: str = ""
) -> learning_types.ReputationHistory:
    """Which of a requester's tasks made an account's standing what it is, oldest first.

    Args:
        inspector: of the chain.
        account: by text or first digits; this node's own by default.
        requester: as for `reputation`.

    Raises:
        InspectionError: no such account.
    """
    state, owner, whose = (
        inspector.sources.history,
        _requester(inspector, requester),
        inspector.resolve_account(account),
    )
    return {
        "requester": account_text(owner),
        "account": account_text(whose),
        "standing": standing(state, owner, whose) / POINT,
        "is_barred": is_barred(state, owner, whose),
        "new": _standing(NEW),
        "tasks": [
            {
                "task": step.task.id.hex(),
                "name": step.task.specification.name,
                "task_number": step.task.number,
                "shown": None if step.shown is None else step.shown.value,
                "standing": _standing(step.entry),
                **_entry_json(step.entry),
            }
            for step in steps(noted_tasks(state, owner), whose)
        ],
    }


def _requester(inspector: Inspector, reference: str) -> AccountId:
    return inspector.resolve_account(reference) if reference else inspector.resolve_task().requester


def _standing(entry: BookEntry) -> float:
    return (earned(entry) + advanced(entry)) / POINT


def _entry_json(entry: BookEntry) -> learning_types.BookEntry:
    """What a standing is the sum of: good and bad tasks, and the advance, which shrinks with each task."""
    return {"good": entry.good, "bad": entry.bad, "tasks": entry.tasks, "advance": advanced(entry) / POINT}
