"""Follows a task to its end, for `task result --wait` and `model export --wait`."""

import time
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING

import click

from bflnode.node.api.errors import RpcError, UnreachableError
from bflnode.node.api.learning_types import ENDED
from bflnode.node.api.selection_types import NO_REPORTS
from bflnode.node.api.site_model_types import GLOBAL, PERSONALISED
from bflnode.node.cli.console.advice import with_home
from bflnode.node.cli.console.members import Labels, labels_of
from bflnode.node.cli.console.options import CommandError, reading
from bflnode.node.cli.console.output import notify, printable
from bflnode.node.cli.console.waiting_text import awaited_text
from bflnode.node.support.wait_notices import FIRST_LINE_S

if TYPE_CHECKING:
    from bflnode.node.config.home import Home
    from bflnode.node.queries.reader import Reader

POLL_S = 0.5

GLOBAL_SCORES_WAIT_S = 15.0
"""The global model's export needs the site's scores only for warnings. Scoring has a low priority: it takes seconds on
an idle machine, but minutes on a busy one."""

_UNSCORED = (
    "? The global model is final, but this site has not scored it yet: before you rely on it, see its scores and "
    "warnings in `bflnode model list`."
)


def wait_through_restarts(home: "Home", reference: str) -> None:
    """Wait for a task to end, reconnecting if the node restarts; raises `UnreachableError` if it stays down."""
    from bflnode.node.actions.waiting import Reconnection
    from bflnode.node.queries.reader import open_reader
    from bflnode.node.support.wait_notices import RECONNECT_S

    reconnection = Reconnection(home, notify)

    def attempt() -> None:
        with open_reader(home) as reader:
            if not reader.is_running:
                raise UnreachableError(f"no node runs on {home.root}: {home.how_to_start}")
            wait_for_end(reader, reference, reconnection.note_answer, labels_of(reader))

    try:
        reconnection.run(attempt, limit_s=RECONNECT_S)
    except UnreachableError as error:
        raise UnreachableError(f"{error}. The task goes on: once the node runs, repeat this command") from error


def wait_for_end(
    reader: "Reader", reference: str, on_answer: Callable[[], None] = lambda: None, label: Labels | None = None
) -> None:
    """Follow a task through its learning rounds."""
    from bflnode.node.actions.waiting import PhaseLines

    said, has_warned, phases = "", False, PhaseLines(notify)
    while (found := reader.task(reference=reference))["status"] not in ENDED:
        if not reader.is_running:
            raise CommandError(f"task {found['name']} is not over, and this node is stopped: start it")
        on_answer()
        selection = found.get("selection")
        if selection and selection["best"] is None and not selection.get("is_pending") and not has_warned:
            has_warned = True
            remedy = f"`bflnode task cancel {found['number']}` refunds the remaining rounds"
            click.echo(with_home(f"? So far the task has {NO_REPORTS}. {remedy}."), err=True)
        text = found["status_reason"] or f"learning round {found['round']} of {found['rounds']}"
        if found["status"] == "registration" and not found["status_reason"]:
            missing = f" ({names})" if (names := awaited_text(found, label or Labels({}))) else ""
            text = f"waiting for sites to register{missing}: see `bflnode task show {found['number']}`"
        if text != said:
            said = text
            notify(with_home(text))
        phases.follow(found.get("progress"), text, reader=reader)
        time.sleep(POLL_S)


def wait_for_model(home: "Home", reference: str, which: str = "") -> str:
    """Wait until a task has ended and the site has scored its models; returns the reference for the export.

    Without a reference, this is the newest training task that the owner has published or approved. A federated
    model in `which` does not depend on the local-only baseline, and is scored without it. The global model depends
    on no work of the site, so its scores get only `GLOBAL_SCORES_WAIT_S`.
    """
    from bflnode.node.actions.prediction.local_models import THIS_NODE, HomeWork, wait_at_home
    from bflnode.node.api.pending.wait import wait_for_work
    from bflnode.node.api.pending.work import BASELINE, FINAL_SCORES, PERSONALISATION
    from bflnode.node.api.private_findings import private_finding_texts
    from bflnode.node.api.wait_types import Kind

    with reading(home) as reader:
        task = reader.task(reference=reference)["id"] if reference else _newest_own_task(reader, home)
        if not reader.is_running:
            wait_for_end(reader, task)
        else:
            wait_through_restarts(home, task)
            kinds: list[Kind] = [PERSONALISATION, BASELINE, FINAL_SCORES]  # the export warns of a useless model
            if which in (GLOBAL, PERSONALISED):
                kinds.remove(BASELINE)
                _request_scores(home, task)
            if which == GLOBAL:
                sources, deadline = {THIS_NODE: HomeWork(home)}, time.monotonic() + GLOBAL_SCORES_WAIT_S
                if wait_for_work(sources, task, [FINAL_SCORES], notify, deadline=deadline, quiet_s=FIRST_LINE_S):
                    notify(with_home(_UNSCORED))
            else:
                for kind in kinds:
                    wait_at_home(home, task, kind, notify, FIRST_LINE_S)
    with reading(home) as reader:
        if (found := reader.task(reference=task))["status"] == "cancelled":
            label = labels_of(reader)
            for text in private_finding_texts(found):
                notify(with_home(printable(label.in_text(text))))
            if found["status_reason"]:
                notify(with_home(printable(found["status_reason"])))
            raise CommandError(
                f"task {found['number']} was cancelled: `bflnode task pending` lists any task that replaces it. For "
                "the last model that there is, leave out --wait"
            )
        # Only a request without a task is told of a newer model.
        return "" if not reference and reader.model()["task"] == task else task


def _request_scores(home: "Home", task: str) -> None:
    """A node that misses this request scores the federated models within a minute anyway."""
    from bflnode.node.queries.reader import open_reader

    with suppress(RpcError, UnreachableError), open_reader(home) as reader:
        if reader.is_running:
            reader.pending_work(task, score_now=True)


def _newest_own_task(reader: "Reader", home: "Home") -> str:
    """Without such a task, the served one, such as a founding task."""
    from bflnode.node.privacy.ledger import approved_tasks

    own, approved = reader.account()["account"], approved_tasks(home)
    tasks = [line for line in reader.tasks() if line["has_model"]]
    trusted = [line["id"] for line in tasks if line["requester"] == own or line["id"] in approved]
    chosen = trusted[-1] if trusted else reader.model()["task"]
    if tasks and (newest := tasks[-1])["id"] != chosen:
        pending = reader.status()["pending_tasks"]
        if any(one["task"] == newest["id"] for one in pending):
            text = f"? Not waiting for the newer task {newest['number']}, which this site has not approved"
            notify(with_home(f"{text}: see `bflnode task pending`."))
    return chosen
