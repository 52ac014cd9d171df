"""The wait of `model export --wait`."""

from typing import TYPE_CHECKING

from bflnode.node.commands.console.options import CommandError, reading
from bflnode.node.commands.console.output import notify
from bflnode.node.wait_notices import FIRST_LINE_S

from .task_result import _wait_for_end, _wait_through_restarts

if TYPE_CHECKING:
    from bflnode.node.config.home import Home
    from bflnode.node.queries.reader import Reader


def wait_for_model(home: "Home", reference: str, which: str) -> str:
    """Wait until a task has ended and the site has its models; returns the reference with which to export them.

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
        if (found := reader.task(reference=task))["status"] == "cancelled":
            raise CommandError(
                f"task {found['number']} was cancelled: `bflnode task pending` lists any task that replaces it. For "
                "the last model that there is, leave out --wait"
            )
        # Only a request without a task is told of a newer model.
        return "" if not reference and reader.model()["task"] == task else task


def _newest_own_task(reader: "Reader", home: "Home") -> str:
    """Without such a task, the served one, such as a founding task."""
    from bflnode.node.state.privacy_ledger import approved_tasks

    own, approved = reader.account()["account"], approved_tasks(home)
    tasks = [line for line in reader.tasks() if line["has_model"]]
    trusted = [line["id"] for line in tasks if line["requester"] == own or line["id"] in approved]
    return trusted[-1] if trusted else reader.model()["task"]
