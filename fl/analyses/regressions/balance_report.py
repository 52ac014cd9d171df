"""Adds the covariate balance of a regression with propensity weights to its findings. Not part of consensus."""

from collections.abc import Iterator

from bflnode.fl.analyses.limits import MIN_CELL
from bflnode.fl.analyses.notes import Note, note
from bflnode.fl.analyses.results import BalanceTable, Findings, TermBalance, add_notes
from bflnode.fl.analyses.state import State

from .balance import Balance

MAX_DIFFERENCE = 0.1
"""The customary limit for the standardised mean difference of a balanced covariate."""


def add_balance(found: Findings, balance: Balance, state: State) -> None:
    """Add `balance` unless it is withheld, and the notes on it."""
    if "balance" in state.arrays:
        shown = {int(at): (before, after) for at, before, after in state["balance"].reshape(-1, 3).tolist()}
        terms = []
        for at in map(int, state["balance_terms"]):
            before, after = shown.get(at, (None, None))
            terms.append(TermBalance(term=balance.terms[at].name, smd_unweighted=before, smd_weighted=after))
        rows, effective = state["balance_sizes"].reshape(2, 2).tolist()
        schema = balance.model.selection.schema
        treatment = f"{schema.target} = {schema.class_names[1]}"
        found["balance"] = BalanceTable(
            treatment=treatment, rows=[*map(int, rows)], effective_rows=effective, terms=terms
        )
    add_notes(found, _notes(found, balance, state))


def _notes(found: Findings, balance: Balance, state: State) -> Iterator[Note]:
    model = balance.model.family
    if sites := int(state.number("one_arm_sites")):
        if not balance.treats_sites_alike:
            effect = "The weights do not balance their rows: give both models the same site_effects"
        elif model.has_own_baseline:
            effect = "The treatments are compared only at the other sites"
        else:
            effect = f"Differences between sites that {model.task.name} does not model count as a treatment effect"
        yield note("one-arm-sites", f"At {sites} of {state.sites} sites all rows have one treatment. {effect}.")
    if "balance" not in found:
        reason = (
            f"each treatment needs rows at {model.task.min_sites} sites, enough rows that vary in a covariate, and no "
            "dominant weight"
        )
        if model.has_own_baseline and state.number("large_one_arm_sites"):
            reason = "a large site with one treatment would distort it, and leaving that site out would expose its sums"
        yield note("unknown-balance", f"Covariate balance is withheld: {reason}.")
        return
    terms, rows = found["balance"]["terms"], sum(found["balance"]["rows"])
    if names := ", ".join(one["term"] for one in terms if one["smd_weighted"] is None):
        yield note(
            "unknown-balance",
            f"The balance of {names} is withheld. In each treatment, every level needs {MIN_CELL} rows, or more if "
            "sites have raised min_cell: merge levels.",
        )
    if rows != found["rows_used"]:
        yield note(
            "unknown-balance",
            f"Covariate balance is that of all {rows:,} rows of {model.task.name}, of which this analysis uses "
            f"{found['rows_used']:,}. To check these alone, select them in both models with the same `subset` or `by`.",
        )
    if names := ", ".join(one["term"] for one in terms if abs(one["smd_weighted"] or 0) > MAX_DIFFERENCE):
        yield note(
            "imbalance",
            f"Warning: after weighting, the standardised mean difference of {names} exceeds {MAX_DIFFERENCE:g}, so the "
            f"estimate may be confounded: add splines or interactions to {model.task.name}, or adjust for them here.",
        )
