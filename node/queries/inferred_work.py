"""Infers the pending work where no node lists it: in a stopped home, and for callers without the RPC token."""

from bflnode.node.api.errors import FORBIDDEN, RpcError
from bflnode.node.api.learning_types import ENDED, JournalEntry, Task
from bflnode.node.api.methods import NodeApi
from bflnode.node.api.pending.work import BASELINE, FINAL_SCORES, PERSONALISATION, ROUND_SCORES, ROUNDS, work_item
from bflnode.node.api.site_model_types import LOCAL_ONLY, PERSONALISED, SiteModels
from bflnode.node.api.wait_types import FINAL_SCORING, PendingWork, WorkItem
from bflnode.node.reports.site_model_text import POSTPONED_WORK
from bflnode.node.reports.site_scores import awaits_baseline


def query_work(node: NodeApi, task: str, start_baseline: bool) -> PendingWork:
    """A running node's `pending_work`, or the inferred work if the caller is not its owner."""
    try:
        return node.pending_work(task, start_baseline)
    except RpcError as error:
        if error.code != FORBIDDEN:
            raise
    found, status = node.task(task), node.status()
    items = inferred_items(node, found)
    is_training = any(one["rounds"] or (one["kind"] == PERSONALISATION and not one["problem"]) for one in items)
    is_scoring = any(one["phase"] == FINAL_SCORING for one in status["progress"])
    is_working = is_training or is_scoring or bool(status["downloads"])
    return {"items": items, "is_working": is_working, "progress": found.get("progress")}


def inferred_items(node: NodeApi, task: Task) -> list[WorkItem]:
    """The pending work according to the methods `model` and `journal`."""
    items = [] if task["status"] in ENDED else [work_item(ROUNDS)]
    if not task["has_model"]:
        return items
    model = node.model(task=task["id"])
    is_compared = model["schema"] or task["scores_after_round"]
    if not items and is_compared and (entry := last_entry(node, task)) is not None and not entry.get("comparison"):
        items.append(work_item(ROUND_SCORES))
    return [*_site_items(model["site"]), *items] if "site" in model else items


def _site_items(site: SiteModels) -> list[WorkItem]:
    items = [work_item(PERSONALISATION)] if "is_personalising" in site else []
    if site["status"] == "pending" and not awaits_baseline(site):
        items.append(work_item(FINAL_SCORES))
    if rounds := site.get("baseline_rounds_left"):
        items.append(work_item(BASELINE, rounds=rounds))
    if PERSONALISED in site.get("postponed", ()):
        items.append(work_item(PERSONALISATION, POSTPONED_WORK))
    if LOCAL_ONLY in site.get("postponed", ()):
        items.append(work_item(BASELINE, POSTPONED_WORK))
    return items


def last_entry(node: NodeApi, task: Task) -> JournalEntry | None:
    """The site's journal entry for an ended task's last round, if the task has completed that round."""
    rounds = node.rounds(task["id"], 1)
    if not rounds or rounds[-1]["status"] != "settled" or task["is_cancelled"]:
        return None
    return next((one for one in reversed(node.journal(task=task["id"])) if one["number"] == rounds[-1]["number"]), None)


def lacks_baseline(entry: JournalEntry) -> bool:
    """Whether a round has the site's own scores, but none of its local-only baseline."""
    return bool(entry["metrics"].get("post")) and not entry["metrics"].get("control")
