"""The clients whose updates were left out of an experiment's rounds: who, how often and why."""

from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from typing import TypedDict

from bflnode.fl.data.samples import printable
from bflnode.node.api.learning_types import NO_CLIENT

from .file import RunPlan
from .own_pay import REJECTED
from .report_markup import markdown_text
from .results import read_run_table
from .store import ExperimentFolder

REASONS = {
    "labels": "failed the label check",
    "disagrees": "screening: disagrees with the others",
    "oversized": "screening: oversized",
    "copy": "copied model",
    REJECTED: "the method's own screening",
}
"""The exclusions of `payouts.csv` in words."""

MAX_LISTED_CLIENTS = 20
"""A longer list would bury the rest of the report, so it is summed over clients and seeds."""


class ExcludedClient(TypedDict):
    """A client that was left out of at least one round of a run."""

    run: str
    client: int
    site: str | None
    """Its name, if the data belongs to sites."""
    is_hostile: bool
    rounds: int
    """The number of rounds that it took part in."""
    exclusions: dict[str, int]
    """The number of rounds that it was left out of, by the exclusion's name in `payouts.csv`."""


def excluded_clients(folder: ExperimentFolder) -> list[ExcludedClient]:
    """The excluded clients of all runs; raises `ExperimentError` if a table is damaged."""
    sites = dict(enumerate(folder.metadata().get("sites", ())))
    return [one for plan in folder.plans for one in _excluded_in_run(folder, plan, sites)]


def _excluded_in_run(folder: ExperimentFolder, plan: RunPlan, sites: dict[int, str]) -> Iterator[ExcludedClient]:
    run = folder.run(plan)
    outcomes: dict[int, Counter[str]] = defaultdict(Counter)
    for client, exclusion in read_run_table(run, "payouts.csv", lambda row: (int(row["client"]), row["exclusion"])):
        if exclusion != NO_CLIENT:
            outcomes[client][exclusion] += 1
    excluded = sorted(client for client, counts in outcomes.items() if counts.keys() != {"none"})
    if not excluded:
        return
    is_hostile = dict(read_run_table(run, "clients.csv", lambda row: (int(row["client"]), row["hostile"] == "1")))
    for client in excluded:
        yield {
            "run": plan.name,
            "client": client,
            "site": sites.get(client),
            "is_hostile": is_hostile.get(client, False),
            "rounds": outcomes[client].total(),
            "exclusions": {name: count for name, count in outcomes[client].most_common() if name != "none"},
        }


def exclusion_section(excluded: Sequence[ExcludedClient]) -> list[str]:
    """The lines of the report's section; none if no update was left out."""
    if not excluded:
        return []
    lines = [
        *("", "## Excluded updates", ""),
        "These updates were not aggregated, and a ledger does not pay for them. The means still cover every honest "
        "client; `clients.csv` and `measures.csv` have each client's values.",
        "",
    ]
    if len(excluded) <= MAX_LISTED_CLIENTS:
        return [
            *lines,
            "| run | client | rounds left out | reason (rounds) |",
            "|---|---|---|---|",
            *map(_row, excluded),
        ]
    totals: dict[str, dict[bool, Counter[str]]] = defaultdict(lambda: {False: Counter(), True: Counter()})
    for one in excluded:
        totals[one["run"].rpartition("-seed")[0]][one["is_hostile"]].update(one["exclusions"])
    return [
        *lines,
        "| runs, summed over seeds | honest clients: reason (updates) | attackers: reason (updates) |",
        "|---|---|---|",
        *(f"| {runs} | {_reasons(counts[False])} | {_reasons(counts[True])} |" for runs, counts in totals.items()),
        *("", "`excluded_clients` in `report.json` lists each client."),
    ]


def _reasons(counts: Mapping[str, int]) -> str:
    return "; ".join(f"{REASONS.get(key, key.replace('_', ' '))} ({count})" for key, count in counts.items()) or "-"


def _row(excluded: ExcludedClient) -> str:
    name, counts = str(excluded["client"]), excluded["exclusions"]
    if excluded["site"] is not None:
        name += f" ({markdown_text(printable(excluded['site']))})"
    if excluded["is_hostile"]:
        name += ", attacker"
    return f"| {excluded['run']} | {name} | {sum(counts.values())} of {excluded['rounds']} | {_reasons(counts)} |"
