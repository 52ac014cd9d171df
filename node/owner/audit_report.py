"""The audit report: every use of each dataset, signed with the account key.

The signature (kind "report") covers the SHA-256 of the report as JSON with sorted keys and no whitespace. It shows who
issued the report. Task ids, published counts and model ids can be compared with the chain.
"""

import json
from collections.abc import Sequence
from dataclasses import asdict
from hashlib import sha256
from typing import Any

from bflnode.consensus.codec.encoding import encode
from bflnode.consensus.codec.keys import AccountKey, account_text, is_signed, parse_account, signed_message
from bflnode.consensus.codec.types import ChainId, Signature
from bflnode.fl.data.samples import DatasetError
from bflnode.fl.dp.accounting import DELTA, epsilon_at
from bflnode.node.api.learning_types import Json
from bflnode.node.ingest.datasets import summary
from bflnode.node.privacy.accounting.budget import last_registration, missing_rounds, recovered_cost, unrecorded_cost
from bflnode.node.privacy.budget_text import MECHANISM
from bflnode.node.privacy.checks import policy_obstacle
from bflnode.node.privacy.context import NO_TASK, GateContext, TaskView
from bflnode.node.privacy.dataset_choices import recorded_choice
from bflnode.node.privacy.datasets.rebuilt_home import rebuilt_notes
from bflnode.node.privacy.datasets.sent_data import sent_without_noise
from bflnode.node.privacy.datasets.withdrawal_checks import lost_list_text
from bflnode.node.privacy.datasets.withdrawal_list import load_withdrawals
from bflnode.node.privacy.disclosure.analysed_rows import rows_used
from bflnode.node.privacy.disclosure.cohorts import release_event, released_cohort
from bflnode.node.privacy.gate import Gate
from bflnode.node.privacy.guarantee import epsilon_asked, task_delta
from bflnode.node.privacy.ledger import ACTIONS, RELEASES, WITHDRAWAL_NOTE, Event, LedgerEntry
from bflnode.node.support.clock import now_ms

from .overview import budget_json, shared_noise_json
from .privacy_faults import findings

KIND = "report"

_LOST_RECORDS = (
    "this home's records may be incomplete. The number of models is a minimum: it includes those that this chain "
    "accepted from the member's present and earlier keys"
)
_UPPER_BOUND = (
    ". The privacy loss is an upper bound, up to the task's whole epsilon, as more may have left than the chain "
    "shows. `task show` counts only releases on the chain, per key, and repeats the row count's cost for each key"
)


def signed_report(gate: Gate, context: GateContext, key: AccountKey, chain_id: ChainId) -> Json:
    """The report on all datasets, removed ones included, with its signature."""
    entries = gate.ledger.entries()
    uses = _uses(gate, context, entries)
    names = dict.fromkeys((*gate.store.names(), *(entry.dataset for entry in entries if entry.dataset)))
    report = {
        "account": account_text(key.account),
        "chain_id": chain_id.hex(),
        "time_ms": now_ms(),
        "mechanism": MECHANISM,
        "datasets": [
            {**policy_json(gate, context, name), "privacy": budget_json(gate, context, gate.store.policy(name).budget)}
            for name in names
        ],
        "uses": uses,
        "withdrawals": [
            asdict(change) | {"unreached": list(change.unreached)}
            for change in load_withdrawals(gate.store.home).history
        ],
        "actions": recorded_actions(gate, context),
        "findings": [asdict(finding) for finding in findings(gate, context)],
        # The unsalted digest of one column can be inverted by trying all values, as for a rare outcome.
        "ledger": [asdict(entry) | {"footprint": ()} for entry in entries],
    }
    return {"report": report, "signature": key.sign(KIND, chain_id, _payload(report)).hex()}


def recorded_actions(gate: Gate, context: GateContext) -> list[Json]:
    """The actions of people, oldest first. `actor` is None for those that an earlier version recorded."""
    actions: list[Json] = []
    for entry in gate.ledger.entries():
        is_withdrawal = (entry.event, entry.note) == (Event.ADDED, WITHDRAWAL_NOTE)  # the list has its own record
        if (entry.event in ACTIONS or entry.actor) and not is_withdrawal:
            task = context.task(entry.task)
            consents = [*["exact"] * entry.is_exact, *entry.consents, *["differencing"] * entry.allows_differencing]
            actions.append(
                {
                    **_action(entry.time_ms, entry.actor, entry.event.value),
                    "task": entry.task,
                    "task_name": task.specification.name if task else "",
                    "dataset": entry.dataset,
                    "consents": consents,
                    "note": entry.note,
                }
            )
    changes = load_withdrawals(gate.store.home).history
    actions += [{**_action(one.time_ms, one.actor, one.action), "people": one.people} for one in changes]
    return sorted(actions, key=lambda action: action["time_ms"])


def _action(time_ms: int, actor: str, action: str) -> Json:
    return {"time_ms": time_ms, "actor": actor or None, "action": action}


def is_genuine(document: Any) -> bool:
    """Whether parsed JSON is a report that the account named in it has signed."""
    try:
        report, signature = document["report"], Signature(bytes.fromhex(document["signature"]))
        message = signed_message(KIND, ChainId(bytes.fromhex(report["chain_id"])), _payload(report))
        return is_signed(parse_account(report["account"]), message, signature)
    except KeyError, TypeError, ValueError, RecursionError:
        return False


def policy_json(gate: Gate, context: GateContext, name: str) -> Json:
    """A dataset's policy with the default resolved; `requires_privacy` is None if the dataset is gone or damaged."""
    policy = gate.store.policy(name)
    try:
        unit, is_required = summary(gate.store.path(name)).unit, gate.requires_privacy(context, name)
    except DatasetError:
        unit, is_required = "", None
    return {
        "name": name,
        "requires_privacy": is_required,
        "is_default": policy.privacy == "default",
        "requesters": list(policy.requesters),
        "budget": policy.budget,
        "unit": unit,
        "exact": policy.exact,
        "asks_exact": policy.asks_exact,
        "peers": list(policy.peers),
        "min_colluders": policy.min_colluders,
        "min_cell": policy.min_cell,
        "max_leverage": policy.max_leverage,
        **({"hold": hold} if (hold := policy_obstacle(gate.store, name) or lost_list_text(gate.store)) else {}),
        **({"rebuilt": notes} if (notes := rebuilt_notes(gate.store.home)) else {}),
    }


def _payload(report: Json) -> bytes:
    return encode((sha256(json.dumps(report, sort_keys=True, separators=(",", ":")).encode()).digest(),))


def _uses(gate: Gate, context: GateContext, entries: Sequence[LedgerEntry]) -> list[Json]:
    """One summary per task and dataset, also for registrations that only the chain knows."""
    groups: dict[tuple[str, str, bool], list[LedgerEntry]] = {}
    for entry in (one for one in entries if one.event is not Event.ROW_SETS):
        # A task that is still unattributed is listed below, with its whole cost.
        if entry.task and (entry.event is not Event.RECOVERED or last_registration(gate.ledger.entries(entry.task))):
            groups.setdefault((entry.task, entry.dataset, entry.event is Event.PUBLISHED), []).append(entry)
    uses = [
        (_published_files if is_published else _use)(gate, context.task(key), own)
        for (key, _, is_published), own in groups.items()
    ]
    for task in context.tasks:
        if task.participant is not None and last_registration(gate.ledger.entries(task.key)) is None:
            name, _ = gate.store.recognise(task.id, task.participant.data_commitment) or ("", "")
            cost = unrecorded_cost(task, entries, gate.store) if task.is_private else None
            count = task.participant.samples
            entry = LedgerEntry(
                event=Event.REGISTRATION, time_ms=0, task=task.key, dataset=name, cost=cost, count=count
            )
            uses.append(_use(gate, task, [entry]))
    return uses


def _published_files(gate: Gate, task: TaskView | None, entries: Sequence[LedgerEntry]) -> Json:
    """A requester's files are a use of their own, so that they do not hide the epsilon of its part in the task."""
    use = _use(gate, None, entries) | {"published_files": [entry.note for entry in entries]}
    if task is None:
        return use | {"name": "founding task", "is_founding": True} if entries[0].task == NO_TASK.hex() else use
    return use | {"name": task.specification.name, "requester": account_text(task.requester)}


def _use(gate: Gate, task: TaskView | None, entries: Sequence[LedgerEntry]) -> Json:
    first, times = entries[0], [entry.time_ms for entry in entries if entry.time_ms]
    cost = sum(entry.cost or 0.0 for entry in entries)
    sent = Event.MODEL if task is None else release_event(task)
    models = sum(entry.event is sent for entry in entries)
    known = gate.ledger.entries(first.task)
    if task is not None and task.participant is not None:
        if last_registration(known) in entries:
            cost += recovered_cost(task, known)
        if last_registration(known) in (None, *entries):  # the ledger lacks pruned and restored rounds
            models += max(0, task.participant.included - sum(entry.event is sent for entry in known))
    count = next((entry.count for entry in reversed(entries) if entry.count), 0)
    delta = DELTA if task is None else task_delta(task.terms, count)
    without_noise = any(entry.cost is None for entry in entries)
    decisions = [entry.approval or entry.event for entry in entries if entry.approval or entry.event is Event.REJECTED]
    is_incomplete = task is not None and _lacks_records(task, known)
    choice = (
        first.dataset and first.event is not Event.PUBLISHED and recorded_choice(gate.ledger, first.task, first.dataset)
    )
    return {
        "task": first.task,
        "name": task.specification.name if task else "member file" if first.task == NO_TASK.hex() else "",
        "requester": None if task is None else account_text(task.requester),
        "is_founding": task is not None and task.is_founding,
        "dataset": first.dataset or None,
        **({"dataset_choice": choice} if choice else {}),
        "versions": list(dict.fromkeys(entry.version for entry in entries if entry.version)),
        "units": list(dict.fromkeys(entry.unit for entry in entries if entry.version and entry.event in RELEASES)),
        "approval": decisions[-1].value if decisions else None,
        "rows": rows_used(gate.store, task, entries),
        "published_count": None if task is not None and not task.profile.publishes_count else count or None,
        "models": models,
        "recovery_note": _LOST_RECORDS + ("" if without_noise else _UPPER_BOUND) if is_incomplete else None,
        "probes": sum(entry.event is Event.PROBE for entry in entries),
        "without_noise": without_noise,
        "sent_without_noise": None if task is None else sent_without_noise(task, known).value,
        "task_epsilon": (epsilon_asked(task.terms) or None) if task else None,
        "epsilon": None if without_noise else epsilon_at(cost, delta),
        "delta": None if without_noise or not cost else delta,
        "is_exact": task is not None and task.profile.needs_exact_consent,
        "cohort": [] if task is None else sorted(released_cohort(gate.store, task)),
        "differencing_accepted": sorted(
            {key for entry in entries for key in entry.overrides or (entry.task,) * entry.allows_differencing}
        ),
        "consents": sorted({name for entry in entries for name in entry.consents}),
        "shared_noise": None if task is None else shared_noise_json(gate, [task], cost, delta),
        "first_ms": min(times, default=None),
        "last_ms": max(times, default=None),
    }


def _lacks_records(task: TaskView, entries: Sequence[LedgerEntry]) -> bool:
    """Whether part of a task's use is known only from the chain, as after the loss or restore of a home."""
    if task.participant is None:
        return False
    is_recovered = any(entry.event is Event.RECOVERED for entry in entries) or bool(missing_rounds(task, entries))
    recorded = sum(entry.event is release_event(task) for entry in entries)
    return is_recovered or last_registration(entries) is None or recorded < task.participant.included
