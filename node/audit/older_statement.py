"""Builds a task's statement from the answers of a node before 0.9.0, with one request per round."""

from collections import defaultdict

from bflnode.consensus.chain.task import Exclusion
from bflnode.node.api.learning_types import Task
from bflnode.node.api.methods import Questions
from bflnode.node.reports.statement import SiteStatement, Statement, participant_status

from .statement import INCLUDED, KeyTotals, loss_reason, pay_sums, pool_notes, site_row

OLDER_NODE = (
    "The node runs a version before 0.9.0, so capped counts, replaced keys and removed members are not marked: update "
    "and restart it."
)


def older_statement(node: Questions, reference: int | str) -> Statement:
    """The statement as of the first request. Such a node does not report a founding task's deposit."""
    task = node.task(reference)
    keys: defaultdict[str, KeyTotals] = defaultdict(KeyTotals)
    numbers, reserved = [line["number"] for line in node.rounds(task["id"])], 0
    if task["status"] in ("proposed", "registration", "running") and node.task(task["id"])["escrow"] != task["escrow"]:
        numbers = [number for number in numbers if number < task["round"]]
    for number in numbers:
        paid = node.rewards(number, task["id"])
        reserved += paid.get("reserved", 0)
        if paid["aggregator"]:
            keys[paid["aggregator"]].aggregation_fees += paid["aggregator_income"]
        for client in paid["clients"]:
            is_unchanged = client.get("is_unchanged", False)
            reason = loss_reason(Exclusion[client["exclusion"].upper()], is_unchanged)
            outcome = INCLUDED if client["included"] and not is_unchanged else reason
            keys[client["account"]].add_round(number, outcome, client["net"])
    sites = _sites(node, task, keys, len(numbers))
    for_updates, fees, rounding = pay_sums(sites, reserved if task.get("valuing") == "done" else 0)
    acceptance = task.get("acceptance")
    is_founding = task.get("is_founding", not (acceptance and acceptance["accepted"]))
    deposit = None if is_founding else task["rounds"] * task["reward"]
    return {
        "task": task["id"],
        "number": task["number"],
        "name": task["name"],
        "status": task["status"],
        "pay": task.get("pay") or "bfln",
        "rounds": len(numbers),
        "has_noisy_samples": bool((task.get("terms") or {}).get("epsilon_milli")) and task["publishes_count"],
        "sites": sites,
        "deposit": deposit,
        "paid": for_updates,
        "fees": fees,
        "rounding": rounding,
        "refund": None if deposit is None else deposit - for_updates - fees - rounding - task["escrow"],
        "refund_to": task["requester"],
        "escrow": task["escrow"],
        "reserved": task.get("reserved", 0),
        "notes": [*pool_notes(sites), OLDER_NODE],
    }


def _sites(node: Questions, task: Task, keys: defaultdict[str, KeyTotals], rounds: int) -> list[SiteStatement]:
    entries = {entry["account"]: entry for entry in task["participants"]}
    accounts, sites = {*entries, *keys}, []
    valued = node.reward(task=task["id"])["worth"] if task.get("valuing") == "done" else None
    if valued and (centre := valued.get("centre")):
        accounts.add(centre)
    for account in sorted(accounts):
        status = "no_client"
        if entry := entries.get(account):
            status = participant_status(
                entry["misses"], is_leaving=entry["is_leaving"], is_expelled=entry.get("is_expelled", False)
            )
        own = node.reward(client=account, task=task["id"])["worth"] if valued else None
        pay, fee = (own["amount"] or 0, own["centre_income"]) if own else (0, 0)
        site = site_row(account, status, [keys[account]], rounds, contribution_pay=pay, evaluation_fee=fee)
        site["samples"] = entry["samples"] if entry and task["publishes_count"] else None
        site["contribution"] = own["worth"] if own else None
        sites.append(site)
    return sites
