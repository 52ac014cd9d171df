"""A task's pay statement: the record, and the table and sentences that all front ends show. `audit` computes it."""

from collections.abc import Callable, Iterator
from typing import NotRequired, TypeAlias, TypedDict

from bflnode.node.support.formatting import natural_order, plain_tokens
from bflnode.node.support.result_table import ResultTable

from .bars import Bar

Label: TypeAlias = Callable[[str], str]
"""Gives an account's name."""

NOISY_COUNTS = "Sample counts include privacy noise, and count a person with several samples once."

_MICRO = 10**6

_LOSSES = {
    "late": "before joining this task",
    "no_commit": "missed",
    "no_reveal": "not revealed",
    "copy": "copied",
    "disagrees": "disagreeing",
    "labels": "failed label check",
}
"""The keys of `lost_rounds` that need other words."""

_PAY_PARTS = ("round pay", "Shapley pay", "fees")


class SiteStatement(TypedDict):
    """A member's part in a task, under all its keys. Amounts are in micro-tokens."""

    account: str
    former_accounts: list[str]
    status: str
    """One of the results of `participant_status`, removed (from the network), or no_client (it only earned fees)."""
    samples: int | None
    """As in its last settled round, or else as registered; None if the chain has no count."""
    capped_from: int | None
    """The registered count, if that round capped it."""
    included_rounds: int
    lost_rounds: dict[str, int]
    """All other settled rounds, by reason: a round's `exclusion`, or void, unchanged, late, absent or expelled."""
    contribution: int | None
    """The approximate Shapley value in micro-nats, if it was evaluated."""
    round_pay: int
    contribution_pay: int
    aggregation_fees: int
    evaluation_fee: int
    total: int
    reputation: NotRequired[float | None]
    """Its reputation score with the requester during the task, in points; None if unknown, or if the task used none."""


class RoundLoss(TypedDict):
    """The validation loss before and after one evaluated round, in micro-nats, as the computing centre found it."""

    round: int
    before: int
    after: int
    counts: bool
    """Whether the round gained enough to count for the Shapley values."""


class Statement(TypedDict):
    """The use of a task's deposit, in micro-tokens: deposit = paid + fees + rounding + refund + escrow."""

    task: str
    number: int
    name: str
    status: str
    pay: str
    rounds: int
    """The number of settled rounds."""
    has_noisy_samples: bool
    sites: list[SiteStatement]
    deposit: int
    paid: int
    """For updates: round pay and contribution pay."""
    fees: int
    rounding: int
    """The remainder of a contribution pool without a computing centre, which goes to the admission pool."""
    refund: int
    refund_to: str | None
    """The requester; None for the admission pool."""
    escrow: int
    reserved: int
    """The part of the escrow that is paid once contributions are evaluated."""
    notes: list[str]
    losses: NotRequired[list[RoundLoss]]
    """Empty until contributions are evaluated."""
    centre: NotRequired[str | None]
    """The computing centre that was paid for that evaluation."""
    barred: NotRequired[list[Bar]]


def participant_status(misses: int, *, is_leaving: bool, is_expelled: bool) -> str:
    """One of active, expelled, dropped (for missed rounds), and left."""
    from bflnode.consensus.chain.task import is_dropped

    if not is_leaving:
        return "active"
    return "expelled" if is_expelled else "dropped" if is_dropped(misses, is_leaving=is_leaving) else "left"


def sorted_sites(statement: Statement, label: Label) -> list[SiteStatement]:
    """The sites in the order of the table's rows."""
    return sorted(statement["sites"], key=lambda site: natural_order(label(site["account"])))


def statement_table(statement: Statement, label: Label, *, is_brief: bool = False) -> ResultTable:
    """One row per site, in tokens. The brief table has the lost rounds in place of the parts of each total."""
    sites = sorted_sites(statement, label)
    remarks = [f"{label(site['account'])}: {text}." for site in sites if (text := _remark(site))]
    omitted = {*(_PAY_PARTS if is_brief else ()), *(() if is_brief and remarks else ("lost rounds",))}
    if statement["pay"] != "shapley":
        omitted |= {"Shapley value", "Shapley pay"}
    cells = [_cells(statement, site, label) for site in sites]
    headings = [heading for heading in (cells[0] if cells else ["site"]) if heading not in omitted]
    lost = [f"Lost rounds of {' Of '.join(remarks)}"] if remarks and not is_brief else []
    return ResultTable(
        title=f"Pay in tokens for task {statement['number']} ({statement['name']})",
        headings=headings,
        rows=[[row[heading] for heading in headings] for row in cells],
        name="pay",
        records=[_record(statement, site, label) for site in sites],
        notes=[deposit_text(statement, label), *lost, *_notes(statement, label)],
    )


def deposit_text(statement: Statement, label: Label) -> str:
    """The deposit as an exact sum."""
    parts = [f"{_exact(statement['paid'])} for updates", f"{_exact(statement['fees'])} in fees"]
    if statement["rounding"]:
        parts.append(f"{_exact(statement['rounding'])} rounded off to the admission pool")
    if statement["escrow"]:
        parts.append(f"{_exact(statement['escrow'])} in escrow")
    deposit, refund, recipient = statement["deposit"], statement["refund"], statement["refund_to"]
    if refund:
        parts.append(f"{_exact(refund)} refunded to {label(recipient) if recipient else 'the admission pool'}")
    elif not statement["escrow"]:
        parts.append("0 refunded")
    return f"Deposit {_exact(deposit)} = {' + '.join(parts)}."


def legend_text(statement: Statement) -> str:
    """An explanation of the columns."""
    if statement["pay"] != "shapley":
        basis = " This task's pay does not depend on samples or contribution." if statement["pay"] == "bfln" else ""
        return f"Fees are earned by aggregating.{basis}"
    return (
        "Round pay follows reputation. The Shapley value approximates a site's contribution to lowering the validation "
        "loss, in nats. Only rounds with a clear gain count, often the early ones. Fees are earned by aggregating and "
        "by evaluating contributions."
    )


def _cells(statement: Statement, site: SiteStatement, label: Label) -> dict[str, str]:
    is_client, value = site["status"] != "no_client", site["contribution"]
    pending = "pending" if statement["reserved"] and site["included_rounds"] else ""
    marks = " noisy" * statement["has_noisy_samples"] + " capped" * bool(site["capped_from"])
    return {
        "site": label(site["account"]),
        "samples": "-" if site["samples"] is None else f"{site['samples']}{marks}",
        "rounds": f"{site['included_rounds']}/{statement['rounds']}" if is_client else "-",
        "Shapley value": pending or ("-" if value is None else f"{value / _MICRO:z.4f}"),
        "round pay": plain_tokens(site["round_pay"]),
        "Shapley pay": pending or plain_tokens(site["contribution_pay"]),
        "fees": plain_tokens(site["aggregation_fees"] + site["evaluation_fee"]),
        "total pay": plain_tokens(site["total"]),
        "lost rounds": _remark(site) or "-",
    }


def _record(statement: Statement, site: SiteStatement, label: Label) -> dict[str, object]:
    amounts = {"training": site["round_pay"], "aggregation": site["aggregation_fees"]}
    if statement["pay"] == "shapley":
        amounts |= {"contribution": site["contribution_pay"], "evaluation": site["evaluation_fee"]}
    return {
        "site": label(site["account"]),
        **{part: amount / _MICRO for part, amount in amounts.items()},
        "total": site["total"] / _MICRO,
        "samples": site["samples"],
        "is_capped": site["capped_from"] is not None,
        "is_noisy": statement["has_noisy_samples"],
        "included_rounds": site["included_rounds"],
        "lost_rounds": _remark(site),
        "shapley_value": None if site["contribution"] is None else site["contribution"] / _MICRO,
    }


def _remark(site: SiteStatement) -> str:
    return ", ".join(f"{count} {_LOSSES.get(reason, reason)}" for reason, count in site["lost_rounds"].items())


def _notes(statement: Statement, label: Label) -> Iterator[str]:
    if statement["has_noisy_samples"] and statement["sites"]:
        yield NOISY_COUNTS
    if statement["reserved"]:
        yield f"{_exact(statement['reserved'])} of the escrow will be paid once contributions are evaluated."
    for site in statement["sites"]:
        name = label(site["account"])
        if site["former_accounts"]:
            yield f"The row of {name} includes its former key {', '.join(map(label, site['former_accounts']))}."
        if site["status"] == "removed":
            yield f"{name} was removed from the network: its balance and any later pay went to the admission pool."
        elif site["status"] == "left" and statement["status"] in ("registration", "running"):
            yield f"{name} has left the task."
        elif site["status"] == "dropped" and statement["status"] in ("registration", "running"):
            yield f"{name} was dropped for missed rounds, and rejoins when its node is back."
    yield from statement["notes"]


def _exact(amount: int) -> str:
    return plain_tokens(amount).rstrip("0").rstrip(".")
