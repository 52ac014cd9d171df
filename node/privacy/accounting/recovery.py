"""After a restore: writes the registrations and rounds that only the chain knows into the privacy ledger.

`budget` counts them in any case. They are made durable before anything else is recorded, because a new model for the
same round, or a registration with another dataset, would otherwise hide them.
"""

from dataclasses import replace

from bflnode.node.privacy.context import GateContext, TaskView
from bflnode.node.privacy.datasets.sent_data import Sent, sent_without_noise
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.datasets.withdrawal_checks import finish_withdrawal
from bflnode.node.privacy.ledger import Approval, Event, LedgerEntry

from .budget import (
    EVERY_BUDGET,
    is_registration_recorded,
    last_registration,
    missing_rounds,
    models_cost,
    recovered_cost,
    unaccounted_tasks,
    unrecorded_cost,
    unrecorded_count_cost,
)


def recover(store: DatasetStore, context: GateContext, *, is_final: bool = True) -> None:
    """Complete the ledger from the chain, the record of used persons, and an interrupted withdrawal.

    A task whose dataset is not known is charged to every budget for good. Without `is_final` that waits for the next
    release, because the owner may be about to import the dataset again. Raises as `DatasetStore` does.
    """
    with store.ledger.locked():
        finish_withdrawal(store)
        for task in unaccounted_tasks(store, context):
            entries = _missing_entries(store, task)
            if entries and (is_final or entries[0].budget != EVERY_BUDGET):
                store.ledger.append(*entries)
        store.used_persons.complete()


def charge_former_keys(store: DatasetStore, context: GateContext) -> None:
    """Write the whole cost of a returned member's earlier tasks into the ledger, before its chain is continued.

    The new genesis has no tasks of removed keys. Raises as `DatasetStore` does.
    """
    with store.ledger.locked():
        for task in context.tasks:
            known = store.ledger.entries(task.key)
            is_former = task.participant is not None and task.participant.account in context.former_keys
            if not is_former or last_registration(known) is not None:
                continue
            cost = 0.0 if sent_without_noise(task, known) is Sent.NOTHING else None
            if task.is_private:
                charged = sum(entry.cost or 0.0 for entry in known if entry.event is Event.RECOVERED)
                cost = max(0.0, unrecorded_cost(task, store.ledger.entries(), store) - charged)
            store.ledger.append(
                LedgerEntry(event=Event.RECOVERED, time_ms=0, task=task.key, budget=EVERY_BUDGET, cost=cost)
            )


def _missing_entries(store: DatasetStore, task: TaskView) -> list[LedgerEntry]:
    if task.participant is None:
        return []
    known, commitment = store.ledger.entries(task.key), task.participant.data_commitment
    whole = task.cost(task.participant.samples).models if task.is_private else 0.0
    before = now = last_registration(known)
    found = []
    if not is_registration_recorded(task, known) and (recognised := store.recognise(task.id, commitment)):
        now = LedgerEntry(
            event=Event.REGISTRATION,
            time_ms=0,
            task=task.key,
            dataset=recognised[0],
            budget=recognised[1],
            approval=Approval.UNKNOWN,
            count=task.participant.samples,
            commitment=commitment.hex(),
            cost=unrecorded_count_cost(task, store.ledger.entries(), store) if task.is_private else None,
            reserved=whole,
        )
        found.append(now)
    charge = LedgerEntry(event=Event.RECOVERED, time_ms=0, task=task.key, budget=EVERY_BUDGET)
    if now is not None and (before is None or before.budget == now.budget):
        charge = replace(charge, dataset=now.dataset, budget=now.budget)
    rounds, cost = missing_rounds(task, known), recovered_cost(task, known)
    share = task.share(rounds)
    found += [replace(charge, round=number, cost=cost * task.share([number]) / share) for number in rounds]
    if before is None and now is not None and whole and not task.is_open:
        found.append(replace(charge, cost=max(0.0, whole - models_cost(task, known))))
    return found
