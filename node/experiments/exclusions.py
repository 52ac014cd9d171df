"""The clients whose updates the ledger left out of an experiment's rounds: who, how often and why."""

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from typing import TypedDict

from bflnode.fl.data.samples import printable
from bflnode.node.api.learning_types import NO_CLIENT

from .file import RunPlan
from .results import read_run_table
from .store import ExperimentFolder

REASONS = {
    "labels": "failed the label check",
    "disagrees": "screening: disagrees with the others",
    "oversized": "screening: oversized",
    "copy": "copied model",
}
"""The exclusions of `payouts.csv` in words."""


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
    return [
        *("", "## Excluded updates", ""),
        "These updates were neither aggregated nor paid. The means below still cover every client that is no "
        "attacker; `clients.csv` and `measures.csv` have each client's values.",
        "",
        "| run | client | rounds left out | reason (rounds) |",
        "|---|---|---|---|",
        *map(_row, excluded),
    ]


def _row(excluded: ExcludedClient) -> str:
    name, counts = str(excluded["client"]), excluded["exclusions"]
    if excluded["site"] is not None:
        name += " ({})".format(printable(excluded["site"]).replace("|", r"\|"))
    if excluded["is_hostile"]:
        name += ", attacker"
    reasons = "; ".join(f"{REASONS.get(key, key.replace('_', ' '))} ({count})" for key, count in counts.items())
    return f"| {excluded['run']} | {name} | {sum(counts.values())} of {excluded['rounds']} | {reasons} |"
