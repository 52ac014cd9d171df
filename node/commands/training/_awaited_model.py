"""The wait of `model export --wait`."""

from typing import TYPE_CHECKING

from bflnode.node.commands.console.options import NOT_READY, CommandError, reading
from bflnode.node.commands.console.output import notify
from bflnode.node.wait_notices import FIRST_LINE_S

from .task_result import _wait_for_end, _wait_through_restarts

if TYPE_CHECKING:
    from bflnode.node.config.home import Home
    from bflnode.node.queries.reader import Reader


def wait_for_model(home: "Home", reference: str, which: str) -> str:
    """Wait until a task has ended and the site has its models; returns the task's id.

    Without a reference, this is the newest training task that the owner has published or approved.
    """
    from bflnode.node.api.pending.work import BASELINE, FINAL_SCORES, PERSONALISATION
    from bflnode.node.api.site_model_types import GLOBAL
    from bflnode.node.operations.local_models import wait_at_home

    with reading(home) as reader:
        task = reader.task(reference=reference)["id"] if reference else _newest_own_task(reader, home)
        if not reader.is_running:
            _wait_for_end(reader, task)
        else:
            _wait_through_restarts(home, task)
            for kind in (PERSONALISATION,) if which == GLOBAL else (PERSONALISATION, BASELINE, FINAL_SCORES):
                wait_at_home(home, task, kind, notify, FIRST_LINE_S)
    with reading(home) as reader:
        found = reader.task(reference=task)
    if found["status"] == "cancelled":
        raise CommandError(
            f"task {found['number']} was cancelled: `bflnode task pending` lists any task that replaces it. For the "
            "last model that there is, leave out --wait"
        )
    return task


def _newest_own_task(reader: "Reader", home: "Home") -> str:
    from bflnode.node.state.privacy_ledger import approved_tasks

    own, approved = reader.account()["account"], approved_tasks(home)
    tasks = [line for line in reader.tasks() if line["has_model"]]
    if trusted := [line["id"] for line in tasks if line["requester"] == own or line["id"] in approved]:
        return trusted[-1]
    raise CommandError(
        "you have published or approved no training task: see `bflnode task pending`, or name one with --task",
        NOT_READY,
    )
