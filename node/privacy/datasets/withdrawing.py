"""Carries out a withdrawal, for `data withdraw` and other front ends.

    plan     `plan_withdrawal` reads; the owner sees the consequences
    stage    the smaller datasets are written beside the old ones; an interruption up to here changes nothing
    commit   the withdrawal list is replaced, atomically; the gate now refuses the old datasets
    finish   `finish_withdrawal` renames and deletes; after a crash the node or the next command does

Functions raise as `DatasetStore` does.
"""

from collections.abc import Iterator, Sequence
from dataclasses import asdict, replace

from bflnode.fl.data.samples import load_shard
from bflnode.fl.linkage.row_matching import NOBODY, without_rows
from bflnode.node.api.learning_types import Json
from bflnode.node.config.testnet_notes import delete_notes
from bflnode.node.privacy.actors import current_actor
from bflnode.node.privacy.held import site_model_patterns
from bflnode.node.privacy.policy import PolicyError
from bflnode.node.support.clock import now_ms

from .rebuilt_home import record_restore
from .store import DatasetStore
from .used_data import tasks_with_files
from .withdrawal_checks import discard_unfinished_files, finish_withdrawal, withdrawals
from .withdrawal_list import Change, Pending, WithdrawalList, save_withdrawals
from .withdrawal_plan import OUT_OF_REACH, WithdrawalPlan, dataset_versions, identifier_keys


def withdraw(store: DatasetStore, plan: WithdrawalPlan, *, is_node_running: bool, confirms: bool = False) -> None:
    """Put a plan's people on the withdrawal list, and remove them from the datasets and the files derived from those.

    Args:
        store: the home's datasets.
        plan: from `plan_withdrawal`. Its unknown identifiers are listed too.
        is_node_running: a running node keeps the files of its current rounds, which the gate refuses, until they end.
        confirms: the owner confirms that the list is complete, after a restore.

    Raises:
        PolicyError: the datasets or the list have changed since the plan; nothing was withdrawn.
    """
    with store.ledger.locked():
        finish_withdrawal(store)
        if (withdrawals(store), dataset_versions(store)) != (plan.before, plan.versions):
            raise PolicyError("the datasets have changed meanwhile, so nobody was withdrawn: start again")
        discard_unfinished_files(store)
        try:
            for removal in plan.removals:
                smaller = without_rows(load_shard(store.path(removal.name)), [one != NOBODY for one in removal.owners])
                store.stage(removal.name, smaller)
            if plan.cleared_files:
                delete_notes(plan.cleared_files[0].parent)
            record_restore(store.home)
            save_withdrawals(store.home, _committed(store, plan, is_node_running, confirms), confirms=confirms)
        finally:
            finish_withdrawal(store)
            discard_unfinished_files(store)


def reinstate(store: DatasetStore, identifiers: Sequence[str], unit: str = "", *, is_dry_run: bool = False) -> int:
    """Take people off the list and return their number. Their rows come back only with the next import.

    Raises:
        PolicyError: one of them is not on the list; nothing was changed.
    """
    keys = identifier_keys(store, identifiers)
    with store.ledger.locked():
        listed = withdrawals(store)
        places = listed.owners(keys, unit)
        if NOBODY in places:
            raise PolicyError(
                f"{identifiers[places.index(NOBODY)]!r} is not on the withdrawal list: check it, and repeat any "
                "--unit with which it was withdrawn"
            )
        taken = set(places)
        if not is_dry_run:
            people = tuple(person for index, person in enumerate(listed.people) if index not in taken)
            history = (*listed.history, Change("reinstated", now_ms(), len(taken), actor=current_actor()))
            save_withdrawals(store.home, replace(listed, people=people, history=history))
    return len(taken)


def plan_json(plan: WithdrawalPlan) -> Json:
    """A plan with counts and names of datasets, and without identifiers or keys."""
    return {
        "people": plan.people,
        "already_withdrawn": len(plan.known),
        "unknown": len(plan.unknown),
        "listed": len(plan.after.people),
        "datasets": [
            {"name": one.name, "rows": one.rows, "unit": one.unit, "found_by": one.found_by} for one in plan.removals
        ],
        "unreached": [asdict(one) for one in plan.unreached],
        "out_of_reach": [*OUT_OF_REACH, *plan.testnet_remains],
        "mappings": [asdict(one) for one in plan.mappings],
        "cleared_files": [str(path) for path in plan.cleared_files],
        "tasks": [asdict(one) for one in plan.tasks],
        "samples": [asdict(one) for one in plan.samples],
        "deleted_models": [{"task": key, "name": name} for key, name in plan.deleted_models],
        "clears_embedding_cache": plan.clears_cache,
        "warnings": list(plan.warnings),
    }


def _committed(store: DatasetStore, plan: WithdrawalPlan, is_node_running: bool, confirms: bool) -> WithdrawalList:
    rows, history = {one.name: one.rows for one in plan.removals}, list(plan.after.history)
    if plan.people or rows:
        unreached = tuple(one.dataset for one in plan.unreached)
        history.append(Change("withdrawn", now_ms(), plan.people, rows, unreached, current_actor()))
    if confirms:
        history.append(Change("confirmed", now_ms(), len(plan.after.people), actor=current_actor()))
    names = {*rows, *(one.dataset for one in plan.unreached if one.is_blocked)}
    pending = Pending(
        {name: plan.versions[name] for name in sorted(names)},
        tuple(_derived_files(store, names, is_node_running)),
        plan.clears_cache,
    )
    return replace(plan.after, history=tuple(history), pending=pending)


def _derived_files(store: DatasetStore, names: set[str], is_node_running: bool) -> Iterator[str]:
    """Patterns of the unpublished files that tasks have computed from these datasets, or from an unrecorded one."""
    home = store.home
    for task in tasks_with_files(store, names):
        patterns = [
            *site_model_patterns(home, task),
            # Releases up to 0.12.0 stored the rounding error of a compressed update, which derives from these people.
            home.held / (f"{task}-*[0-9]-residual" if is_node_running else f"{task}-*"),
            *(() if is_node_running else (home.scratch / f"*-{task[:32]}-*",)),
        ]
        yield from (str(pattern.relative_to(home.root)) for pattern in patterns)
