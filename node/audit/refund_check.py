"""Compares a statement's refund, which is the remainder of the deposit, with the requester's real credit.

That needs the refund's block, and no other cause in it whose amount is unknown. So there is no comparison on a node
that has pruned the block, after an evaluation round, or for a refund to the admission pool.
"""

from bflnode.consensus.chain.task import Task, TaskStatus
from bflnode.consensus.codec.types import Amount
from bflnode.consensus.economy.scheduling import ENDED
from bflnode.consensus.state.membership import current_key, lineage
from bflnode.consensus.state.tree import StateReader
from bflnode.node.api.statement import Statement
from bflnode.node.support.formatting import plain_tokens
from bflnode.storage.chain_store import ChainStore

from .account_history import MAX_UNDATED_PAYOUTS
from .attribution import Attribution, balance_rises
from .balance_changes import height_at
from .pay_records import TaskRecords, stopped_tasks
from .task_credits import REFUND

MAX_CANCELLATION_BLOCKS = 20
"""The changes of the requester's account, from a task's last activity on, that are searched for its cancellation."""


def with_refund_check(store: ChainStore, state: StateReader, task: Task, statement: Statement) -> Statement:
    """The statement, with a note if the requester was evidently credited with another amount than its refund."""
    stated = statement["refund"]
    if statement["refund_to"] is None:
        return statement
    found = credited_refund(store, state, task, stated)
    if found is None or found[1] == stated:
        return statement
    height, credited = found
    note = (
        f"Warning: this statement leaves a refund of {plain_tokens(stated)} tokens, but the requester's balance shows "
        f"{'-' * (credited < 0)}{plain_tokens(abs(credited))} in block {height}. Check this node's records with "
        "`bflnode reward audit`."
    )
    return {**statement, "notes": [*statement["notes"], note]}


def credited_refund(store: ChainStore, state: StateReader, task: Task, stated: Amount) -> tuple[int, int] | None:
    """The height and amount of a task's refund according to the requester's balance; None if they are not known."""
    if task.status not in (*ENDED, TaskStatus.VALUING):
        return None
    attribution = Attribution(store, state, MAX_UNDATED_PAYOUTS)
    records = attribution.records.of_task(task)
    records.refund = stated
    if (height := _refund_height(store, records)) is None:
        return None
    block = store.block(height)
    keys = lineage(state, current_key(state, task.requester))
    account = next((key for key in keys if attribution.credits(key, block).receives(records.first_requester)), None)
    if account is None:
        return None
    found = attribution.explain(account, block, likely=[task])
    if found.possible_payouts or found.possible_others:
        return None
    return height, found.rest + sum(one.amounts.get(REFUND, 0) for one in found.paid if one.task.id == task.id)


def _refund_height(store: ChainStore, records: TaskRecords) -> int | None:
    if records.ended_ms is not None:
        height = height_at(store, records.ended_ms)
        return height if height > store.base and store.header(height).time_ms == records.ended_ms else None
    if not records.is_cancelled_in_training:
        return None
    changes = balance_rises(store, records.task.requester, height_at(store, records.trained_ms - 1))
    heights = (height for height, _ in changes[:MAX_CANCELLATION_BLOCKS])
    return next((height for height in heights if records.task.id in stopped_tasks(store.block(height))), None)
