"""A policy as the privacy ledger records it, from which a lost entry of `config/datasets.toml` is recognised."""

import re

from bflnode.node.privacy.ledger import Event, LedgerEntry, PrivacyLedger
from bflnode.node.privacy.policy import Policy

_NOTE = re.compile(
    r"privacy (?P<privacy>\w+); requesters: (?:any|(?P<requesters>[^;]+))"
    r"(?:; exact analyses allowed(?:(?P<asks_exact> with consent per task)|(?P<exact>)))?"
    r"(?:; min_cell (?P<min_cell>\d+); max_leverage (?P<max_leverage>[^;]+))?"
    r"(?:; peers: (?:none|(?P<peers>[^;]+)); min_colluders (?P<min_colluders>\d+))?"
    r"(?:; budget [^;]+)?(?:; privacy unit (?P<unit>.+))?",
    re.DOTALL,
)


def policy_note(policy: Policy) -> str:
    """The text of a policy in the ledger. `recorded_policy` parses it."""
    note = f"privacy {policy.privacy}; requesters: {', '.join(policy.requesters) or 'any'}"
    if policy.exact or policy.asks_exact:
        note += "; exact analyses allowed" + ("" if policy.exact else " with consent per task")
    if (policy.min_cell, policy.max_leverage) != (Policy().min_cell, Policy().max_leverage):
        note += f"; min_cell {policy.min_cell}; max_leverage {policy.max_leverage:g}"
    if policy.peers or policy.min_colluders != Policy().min_colluders:
        note += f"; peers: {', '.join(policy.peers) or 'none'}; min_colluders {policy.min_colluders}"
    note += f"; budget {policy.budget}" if policy.budget else ""
    return note + (f"; privacy unit {policy.unit}" if policy.unit else "")


def recorded_policy(ledger: PrivacyLedger, name: str) -> Policy:
    """The last policy that a command has set for a dataset, or else the default. Raises as `PrivacyLedger` does."""
    changes = [one for one in ledger.entries("") if (one.event, one.dataset) == (Event.POLICY, name)]
    return _parsed(changes[-1]) if changes else Policy()


def _parsed(entry: LedgerEntry) -> Policy:
    found = _NOTE.match(entry.note)
    given = {field: text for field, text in (found.groupdict() if found else {}).items() if text is not None}
    flags = {field: True for field in ("exact", "asks_exact") if field in given}
    accounts = {field: given[field].split(", ") for field in ("requesters", "peers") if field in given}
    numbers = {field: float(given[field]) for field in ("max_leverage",) if field in given}
    counts = {field: int(given[field]) for field in ("min_cell", "min_colluders") if field in given}
    return Policy.model_validate({**given, **flags, **accounts, **numbers, **counts, "budget": entry.budget})
