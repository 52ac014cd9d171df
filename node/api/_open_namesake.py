"""Resolves a shared task name for commands such as `task approve`, which can only mean an open task."""

from bflnode.node.formatting import hex_digits

from .learning_types import OPEN
from .methods import NodeApi
from .task_names import SharedName


def only_open_task(reader: NodeApi, reference: str) -> SharedName | None:
    """The only open task among several with this name, whoever published them; otherwise None.

    A name that is also a task's number or the start of its id selects nothing here.
    """
    tasks = reader.tasks()
    named = [task for task in tasks if task["name"] == reference]
    candidates = [task for task in named if task["status"] in OPEN and not task["is_cancelled"]]
    if len(named) < 2 or len(candidates) != 1:
        return None
    if any(reference == str(task["number"]) or task["id"].startswith(hex_digits(reference)) for task in tasks):
        return None
    return SharedName(candidates[0], tuple(task for task in named if task is not candidates[0]))


def open_namesake(reader: NodeApi, reference: str) -> SharedName | None:
    """`only_open_task` for a consent.

    Any member can reuse a name, so one requester must have published all of its tasks that were not cancelled.
    """
    if (shared := only_open_task(reader, reference)) is None:
        return None
    kept = (task for task in shared.others if task["status"] != "cancelled" and not task["is_cancelled"])
    return shared if all(task["requester"] == shared.selected["requester"] for task in kept) else None
