"""Resolves a name that several tasks share, and words the messages on which task was selected and how to change it."""

from dataclasses import dataclass

from bflnode.node.support.formatting import hex_digits, printable

from .errors import QuestionError
from .learning_types import OPEN, TaskLine
from .methods import NodeApi

MAX_LISTED = 4
"""Tasks that a message lists."""


@dataclass(frozen=True, slots=True)
class SharedName:
    """The selected task, and the other tasks with its name in ascending order."""

    selected: TaskLine
    others: tuple[TaskLine, ...]

    def note(self, reason: str = "") -> str:
        """The line that announces the selection."""
        is_newest = self.selected["number"] > self.others[-1]["number"]
        reason = reason or ("the newest" if is_newest else "since newer ones were cancelled without a result")
        return printable(
            f"{len(self.others) + 1} tasks are named {self.selected['name']}. Using number {_label(self.selected)}, "
            f"{reason}. To select another, give its number: {_listed(self.others)}."
        )

    def advice(self, usage: str) -> str:
        """The end of an error about an unfinished task, if its requester has a finished one; otherwise empty.

        Args:
            usage: a command or an argument, with `{}` for the finished task's number.
        """
        finished = [
            task
            for task in self.others
            if _is_finished(task)
            and (task["requester"], task["has_model"]) == (self.selected["requester"], self.selected["has_model"])
        ]
        if _is_finished(self.selected) or not finished:
            return ""
        number = finished[-1]["number"]
        return f". Task {number} has the same name and has finished: use `{usage.format(number)}`"


def shared_name(reader: NodeApi, reference: str) -> SharedName | None:
    """The tasks that a reference names, if it is a shared name that selects one of them.

    None also for an invalid reference, which the caller's own query reports, and for a repeating genesis task.
    """
    if not reference or reference.isdecimal():
        return None
    try:
        tasks = [task for task in reader.tasks() if task["name"] == reference]
        if len(tasks) < 2:
            return None
        found, own = reader.task(reference=reference), reader.account()["account"]
    except QuestionError:
        return None
    selected = next((task for task in tasks if task["id"] == found["id"]), None)
    others = tuple(task for task in tasks if task is not selected)
    if selected is None or (selected["requester"] != own and any(task["status"] != "cancelled" for task in others)):
        return None
    return SharedName(selected, others)


def namesakes_of(reader: NodeApi, task: TaskLine) -> SharedName | None:
    """A task with the others that have its name; None if there are none."""
    others = tuple(one for one in reader.tasks() if one["name"] == task["name"] and one["id"] != task["id"])
    return SharedName(task, others) if others else None


def name_in_use_warning(reader: NodeApi, name: str) -> str:
    """The warning about publishing under a name that tasks already have; otherwise empty."""
    tasks = tuple(task for task in reader.tasks() if task["name"] == name)
    if not tasks:
        return ""
    return printable(
        f"Warning: the name {name} is already in use, by number {_listed(tasks)}. Once this task is published, the "
        "name selects it on this node: give an earlier task by its number."
    )


def _is_finished(task: TaskLine) -> bool:
    return task["status"] in ("valuing", "done") and not task["is_cancelled"]


def _label(task: TaskLine) -> str:
    return f"{task['number']} ({task['status']})"


def _listed(tasks: tuple[TaskLine, ...]) -> str:
    """Finished tasks first, and then the newest."""
    ranked = sorted(tasks, key=lambda task: (_is_finished(task), task["number"]), reverse=True)
    rest = f" and {len(ranked) - MAX_LISTED} more in `bflnode task list`" if len(ranked) > MAX_LISTED else ""
    return ", ".join(map(_label, ranked[:MAX_LISTED])) + rest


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
    """`only_open_task` for a consent such as `task approve`, which can only mean an open task.

    Any member can reuse a name, so one requester must have published all of its tasks that were not cancelled.
    """
    if (shared := only_open_task(reader, reference)) is None:
        return None
    kept = (task for task in shared.others if task["status"] != "cancelled" and not task["is_cancelled"])
    return shared if all(task["requester"] == shared.selected["requester"] for task in kept) else None
