"""A requester's book as everybody sees it: the standing of accounts, and which tasks made it so.

What belongs here: finding entries and naming them. The rules are in `consensus.economy.reputation`; standings are in
points.
"""

from collections.abc import Sequence

from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.codec.types import AccountId
from bflnode.consensus.economy.reputation import (
    BAD_WEIGHT,
    BAR,
    NEW,
    POINT,
    TaskConduct,
    advanced,
    is_barred,
    present_entry,
    reputation_score,
)
from bflnode.consensus.economy.reputation_history import NotedTask, noted_tasks, steps
from bflnode.consensus.economy.scheduling import requester_of
from bflnode.consensus.state.task_tables import MAX_GOOD, REPUTATIONS, ReputationEntry
from bflnode.node.api import learning_types
from bflnode.node.chain.task_reputation import bar_of, neutral_reason, replayed_tasks, score_of

from .chain_queries import ChainQueries


def reputation(queries: ChainQueries, account: str = "", requester: str = "") -> learning_types.Reputation:
    """What a requester's tasks have shown of all accounts, or of one.

    `new` is the standing of who isn't in the book, `bad_cost` what a bad task takes. Who has less than `bar` without
    the advance can't register for its tasks.

    Args:
        queries: of the chain.
        account: by text or first digits; all by default.
        requester: likewise; by default who ordered the task that runs, or the latest.

    Raises:
        InspectionError: no such account.
    """
    state, owner = queries.sources.history, _requester(queries, requester)
    if account:
        known = [queries.resolve_account(account)]
    else:
        known = [AccountId(key[len(owner) :]) for key, _ in REPUTATIONS.scan(state, owner)]
    entries = {each: present_entry(state, owner, each) for each in known}
    noted = replayed_tasks(state, owner) if any(entry.tasks > entry.good for entry in entries.values()) else ()
    return {
        "requester": account_text(owner),
        "ended_tasks": requester_of(state, owner).ended,
        "new": score_of(NEW),
        "bad_cost": BAD_WEIGHT,
        "max_good": MAX_GOOD,
        "bar": BAR / POINT,
        "accounts": [
            {
                "account": account_text(each),
                "is_own": each == queries.account_id,
                "standing": reputation_score(state, owner, each) / POINT,
                **_entry_json(entry),
                "is_barred": is_barred(state, owner, each),
                "bar": bar_of(each, entry),
                "barred_from": [step["task_number"] for step in _steps_json(noted, each) if step["bar"]],
            }
            for each, entry in entries.items()
        ],
    }


def reputation_history(
    queries: ChainQueries, account: str = "", requester: str = ""
) -> learning_types.ReputationHistory:
    """Which of a requester's tasks made an account's standing what it is, oldest first.

    Args:
        queries: of the chain.
        account: by text or first digits; this node's own by default.
        requester: as for `reputation`.

    Raises:
        InspectionError: no such account.
    """
    state, owner, whose = (
        queries.sources.history,
        _requester(queries, requester),
        queries.resolve_account(account),
    )
    noted = noted_tasks(state, owner)
    tasks = _steps_json(noted, whose)
    for step, one in zip(tasks, noted, strict=True):
        if one.shown.get(whose) is TaskConduct.NOTHING:
            step["reason"] = neutral_reason(state, one.task, whose)
    return {
        "requester": account_text(owner),
        "account": account_text(whose),
        "standing": reputation_score(state, owner, whose) / POINT,
        "is_barred": is_barred(state, owner, whose),
        "bar": bar_of(whose, present_entry(state, owner, whose)),
        "new": score_of(NEW),
        "tasks": tasks,
    }


def _steps_json(noted: Sequence[NotedTask], account: AccountId) -> list[learning_types.Step]:
    found = steps(noted, account)
    return [
        {
            "task": step.task.id.hex(),
            "name": step.task.specification.name,
            "task_number": step.task.number,
            "shown": None if step.shown is None else step.shown.value,
            "reason": "",
            "standing": score_of(step.entry),
            "standing_before": score_of(before),
            "bar": bar_of(account, before) if step.shown is None else None,
            **_entry_json(step.entry),
        }
        for before, step in zip((NEW, *(one.entry for one in found)), found, strict=False)
    ]


def _requester(queries: ChainQueries, reference: str) -> AccountId:
    return queries.resolve_account(reference) if reference else queries.resolve_task().requester


def _entry_json(entry: ReputationEntry) -> learning_types.BookEntry:
    """What a standing is the sum of: good and bad tasks, and the advance, which shrinks with each task."""
    return {"good": entry.good, "bad": entry.bad, "tasks": entry.tasks, "advance": advanced(entry) / POINT}
