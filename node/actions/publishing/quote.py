"""The cost and conditions of a new task, as data and as text."""

from typing import NotRequired, TypedDict

from bflnode.node.api import chain_types, learning_types
from bflnode.node.api.dataset_choice import ChoiceFacts
from bflnode.node.reports.record_text import chain_facts
from bflnode.node.support.formatting import (
    class_list,
    fact_lines,
    plain_tokens,
    printable,
    short,
    size_text,
    tokens_text,
)

PARTS = {
    "value": "participants, by contribution (approximate Shapley value); paid at the end",
    "reputation": "participants, by reputation with this requester; paid each learning round",
    "aggregator": "aggregators, each learning round",
    "centre": "the computing centre, which evaluates contributions",
}
"""The parts of a reward, by their field names in a task's terms."""

BY_CLUSTERS = "participants, by cluster size; each pays a fee to the aggregator"

IN_EQUAL_SHARES = "participants, in equal shares; each pays a fee to the aggregator"

SHOWN_CANDIDATES = 10

_METHOD_KEYS = ("method", "training", "screening", "comparison", "visibility")


class PacedEpsilon(TypedDict):
    """The largest epsilon at which a privacy budget covers so many tasks, the planned one included; 0 if none does."""

    tasks: int
    epsilon: float


class Pacing(TypedDict):
    """How a privacy budget can last for many tasks like the planned one."""

    dataset: str
    """The requester's own. If empty, the budget is the default one, less the most that the chain shows for a site."""
    epsilons: list[PacedEpsilon]
    min_cancelling_epsilon: float | None
    """The approximate epsilon below which automatic cancellation ends; None if the planned task has none."""


class PublicationReview(learning_types.Publishing):
    """The current cost, conditions and consequences of publishing a task, for review before payment."""

    name: str
    architecture: str
    class_names: list[str]
    rounds: int
    reward: int
    pay: str
    parts: dict[str, int]
    """The division of the escrow, by the names in `PARTS`."""
    escrow: int
    cost: int
    balance: int
    participants: list[int]
    """Fewest, expected, most."""
    files_bytes: int
    edition: int
    privacy: str
    own_budget: NotRequired[str]
    """A private task's cost at the requester's own site, and the further tasks that its budget then covers."""
    pacing: NotRequired[Pacing]
    """For a private task that trains on a table."""
    dataset_choice: NotRequired[ChoiceFacts]
    """The requester's own dataset, if others fit too."""
    method: str
    training: str
    """The resolved training settings; empty if sites take no gradient steps."""
    screening: str
    """For a task that trains a model on sums: whether they are bounded. Otherwise empty."""
    comparison: NotRequired[str]
    """For a task that trains a model on sums: whether a site that disagrees is named, and the task then cancelled."""
    visibility: str
    """The visibility of a participant's updates to other members."""
    on_chain: learning_types.Disclosure
    waiting: str
    start: str
    """A sentence on the number of members that the task waits for."""
    candidate_names: dict[str, str]
    """The names of the candidates that have one, by account."""
    download_bytes: int
    """A validator's download volume per learning round, with the expected participants."""
    disk_bytes: int
    """The most that the task's models take on a validator's disk, which then has those of `kept_rounds`."""
    kept_rounds: int
    model_label: str
    defines_inputs: bool
    has_clusters: bool
    notes: list[str]
    """Warnings about the task's kind of model."""
    spent: dict[str, chain_types.PrivacySpent]
    """The candidates' privacy loss by the chain. Their limits and policies are not public."""
    has_schema: bool
    outcome: str
    """The column that the task's schema predicts; empty if it has none."""
    named_sites: NotRequired[list[str]]
    """The accounts that the task names, if it names any."""
    left_out: NotRequired[list[str]]
    """The other members of such a task's network."""
    unprotected_files: list[str]
    """Files that are published as they are, outside the privacy guarantee."""
    obstacle: str
    """Why the chain would refuse it, and what to do; empty if nothing is known against it."""


def division_text(pay: str, *, has_clusters: bool = True) -> str:
    """The recipients of a reward that has no `PARTS`. A pay rule other than BFLN's is only named."""
    if pay != "bfln":
        return f"participants, by the pay rule {printable(pay)}"
    return BY_CLUSTERS if has_clusters else IN_EQUAL_SHARES


def plan_text(plan: PublicationReview) -> str:
    """The text of a dry run, for terminals and notebooks."""
    fewest, expected, most = plan["participants"]
    unnamed = "as in the schema" if plan["has_schema"] else "unnamed: participants cannot tell whether their data fits"
    classes = class_list(plan["class_names"]) or unnamed
    division = division_text(plan["pay"], has_clusters=plan["has_clusters"])
    lines = fact_lines(
        [
            ("task", f"{plan['name']}: {plan['model_label']}, {plan['rounds']} learning rounds"),
            *([("outcome", f"column {printable(plan['outcome'])}")] if plan["outcome"] else []),
            *([("classes", classes)] if plan["defines_inputs"] else []),
            ("cost", tokens_text(plan["cost"])),
            ("  escrow", f"{plain_tokens(plan['escrow'])}, {plain_tokens(plan['reward'])} per learning round"),
            *((f"    {_part(plan, amount)}", PARTS[name]) for name, amount in plan["parts"].items() if amount),
            *([] if any(plan["parts"].values()) else [("    all of it", division)]),
            ("  publishing", f"{plain_tokens(plan['price'])}, not refundable"),
            ("balance", tokens_text(plan["balance"])),
            ("participants", f"{expected} expected, minimum {fewest}, maximum {most}"),
            ("", plan["waiting"]),
            ("files", f"{size_text(plan['files_bytes'])}, for {plan['validators']} validators to fetch"),
            *_footprint_facts(plan),
            ("candidates", _candidates(plan)),
            *(
                (f"  {_name(plan, account)}", f"has committed epsilon {spent['agreed_epsilon']:.3g} to other tasks")
                for account, spent in list(plan["spent"].items())[:SHOWN_CANDIDATES]
            ),
            *((name, plan.get(name)) for name in _METHOD_KEYS if plan.get(name)),
            ("privacy", plan["privacy"] or "none: datasets that require differential privacy will not take part"),
            *([("own budget", plan["own_budget"])] if "own_budget" in plan else []),
            *([("pacing", _pacing_text(plan["pacing"]))] if "pacing" in plan else []),
            *chain_facts(plan["on_chain"]),
        ]
    )
    lines.append(plan["start"])
    lines.append("Each site decides by its own policy and privacy budget (epsilon 4 by default), which are not public.")
    if plan["unprotected_files"]:
        lines.append(unprotected_text(plan))
    lines += map(printable, plan["notes"])
    lines.append("Unspent escrow is refunded when the task ends, or when you cancel it.")
    if plan["obstacle"]:
        lines.append(f"The task cannot be published now: {plan['obstacle']}.")
    return "\n".join(lines)


def unprotected_text(plan: PublicationReview) -> str:
    """The warning that a task's files are outside the privacy guarantee."""
    files = " and ".join(plan["unprotected_files"])
    return f"Members get the task's {files} without noise, outside any privacy guarantee."


def _pacing_text(pacing: Pacing) -> str:
    subject = f"dataset {pacing['dataset']}" if pacing["dataset"] else "every site with the default limit"
    fitting = [one for one in pacing["epsilons"] if one["epsilon"]]
    if not fitting:
        return f"no epsilon gives {subject} budget for {pacing['epsilons'][0]['tasks']} such tasks"
    text = f"{subject} has budget for {fitting[0]['tasks']} such tasks at epsilon {fitting[0]['epsilon']:g}"
    text += "".join(f", or {one['tasks']} at {one['epsilon']:g}" for one in fitting[1:])
    if (least := pacing["min_cancelling_epsilon"]) and fitting[-1]["epsilon"] < least:
        text += f"; below about {least:g}, a bad export no longer cancels a task"
    return text


def _footprint_facts(plan: PublicationReview) -> list[tuple[str, object]]:
    kept = f"the models of {plan['kept_rounds']} rounds (storage.keep_rounds)"
    return [
        ("traffic", f"a validator downloads up to {size_text(plan['download_bytes'])} per learning round"),
        ("disk", f"up to {size_text(plan['disk_bytes'])} at a validator, for {kept}"),
    ]


def _part(plan: PublicationReview, amount: int) -> str:
    return f"{100 * amount / max(1, plan['escrow']):.0f} %"


def _name(plan: PublicationReview, account: str) -> str:
    return printable(plan["candidate_names"].get(account) or short(account))


def _candidates(plan: PublicationReview) -> str:
    if not (candidates := plan["candidates"]):
        return "none known yet: only earlier tasks show which members have matching data"
    shown = (f"{_name(plan, entry['account'])} ({entry['samples']} samples)" for entry in candidates[:SHOWN_CANDIDATES])
    return f"{len(candidates)} accounts joined earlier tasks with matching data: {', '.join(shown)}"
