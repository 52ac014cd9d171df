"""Tells the user which task a command has selected, if several have the name TASK, or the newest is skipped."""

from typing import TYPE_CHECKING

import click

if TYPE_CHECKING:
    from bflnode.node.queries.reader import Reader

_ANNOUNCED = "bflnode.announced-tasks"
"""The key in click's context of the references that were announced, since a command may open several readers."""

_ROUND_COMMANDS = ("reward statement", "round", "rounds", "reward show", "reward explain", "task show")
"""The commands from which a user expects the latest rounds, also those of a cancelled task."""

_DECIDING_COMMANDS = (" task approve", " task reject", " task register")
"""The commands for which a shared name means the open task."""

_ENDING_COMMANDS = (" task leave", " task cancel")
"""The same, also among the tasks of several members: these commands give no consent."""


def announce_task(reader: "Reader") -> str:
    """Announce the selection. Returns the advice for the errors of a command that needs a result, if there is any."""
    from bflnode.node.api.task_names import only_open_task, open_namesake, shared_name

    context = click.get_current_context(silent=True)
    if context is None:  # a program has called the command's function directly
        return ""
    parameter = next((one for one in context.command.params if one.metavar in ("TASK", "[TASK]")), None)
    reference = context.params.get(parameter.name or "") if parameter else None
    if not reference and context.command_path.endswith(tuple(f" {name}" for name in _ROUND_COMMANDS)):
        _announce_cancelled_task(reader, "--task " if isinstance(parameter, click.Option) else "")
    if parameter is None or not isinstance(reference, str):
        return ""
    only_open = open_namesake(reader, reference) if context.command_path.endswith(_DECIDING_COMMANDS) else None
    if context.command_path.endswith(_ENDING_COMMANDS):
        only_open = only_open_task(reader, reference)
    if (shared := only_open or shared_name(reader, reference)) is None:
        return ""
    if reference not in (announced := context.meta.setdefault(_ANNOUNCED, set())):
        announced.add(reference)
        click.echo(f"? {shared.note('the only open one') if only_open else shared.note()}", err=True)
    command = context.command_path.split()[-2:]
    option = parameter.opts[:1] if isinstance(parameter, click.Option) else []
    usage = " ".join([*(option or ["bflnode", *command]), "{}"])
    return shared.advice(usage) if command[0] == "model" or command == ["task", "result"] else ""


def _announce_cancelled_task(reader: "Reader", option: str) -> None:
    """Without a reference, every other task is preferred to a cancelled one."""
    tasks = sorted(reader.tasks(), key=lambda task: task["number"])
    is_passed_over = any(task["status"] != "cancelled" for task in tasks) and tasks[-1]["status"] == "cancelled"
    if is_passed_over and tasks[-1]["round"] > 1:
        number = tasks[-1]["number"]
        note = f"showing an earlier task, because the newest (task {number}) was cancelled: add `{option}{number}`"
        click.echo(f"? {note}", err=True)
