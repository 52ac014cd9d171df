"""The content of the steward's pages and downloads. All methods block, and none changes the node."""

import io
import json
import zipfile
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.codec.record_json import format_record
from bflnode.fl.data.samples import DatasetError
from bflnode.node.actions.prediction.downloads import served_file, shared_file
from bflnode.node.actions.prediction.results import discard_damaged
from bflnode.node.api.dataset_choice import choice_text
from bflnode.node.api.errors import InspectionError, ParameterError
from bflnode.node.api.learning_types import ENDED, OPEN, Result, Task, TaskLine
from bflnode.node.api.methods import NodeApi
from bflnode.node.api.selection_types import BEST
from bflnode.node.chain.decision_file import DecisionFile
from bflnode.node.config.home import Home, HomeError
from bflnode.node.findings.label_status import LabelStatus, label_status, status_text
from bflnode.node.ingest.datasets import summary
from bflnode.node.membership.decisions import review
from bflnode.node.membership.decisions.pending import awaits_signature, decision_key, stored_decisions
from bflnode.node.membership.decisions.sent import SentDecisions
from bflnode.node.owner.approvals import abstention_advice, load_gate
from bflnode.node.owner.audit_report import policy_json, signed_report
from bflnode.node.owner.descriptions import ABSTAINED, policy_badge, policy_facts
from bflnode.node.owner.overview import budget_json
from bflnode.node.owner.query_report import offer_facts
from bflnode.node.owner.task_review import review_task
from bflnode.node.privacy.dataset_choices import recorded_choice
from bflnode.node.privacy.datasets.withdrawal_list import load_withdrawals
from bflnode.node.privacy.disclosure.objections import own_objections
from bflnode.node.privacy.gate import Gate
from bflnode.node.privacy.ledger import Event
from bflnode.node.reports.analysis_files import result_files
from bflnode.node.support.clock import now_ms
from bflnode.node.support.formatting import hex_digits, short, task_title
from bflnode.storage.task_archives import MissingArchiveError

LISTED = 100
"""Tasks, uses or actions on a page; the report has all of them."""

SETTLING_MS = 15_000
"""For this long after an approval, the node's reason against a task may still be the one from before it."""

_UNCONFIRMED = (
    "this home is a copy or replaces an earlier one, so its withdrawal list may be incomplete: once it is complete, "
    "have `bflnode data withdraw --confirm-list` run"
)

Content = dict[str, Any]


class StewardViews:
    """Reads one node for its steward. Methods raise `HomeError`, or the errors of the node's RPC methods."""

    def __init__(self, home: Home, reader: NodeApi) -> None:
        self._home, self._reader = home, reader

    def inbox(self) -> Content:
        """What needs attention, then the tasks that this site has decided on or taken part in."""
        gate, context = load_gate(self._home, self._reader, is_writing=False)
        status, own = self._reader.status(), []
        pending = {one["task"] for one in status["pending_tasks"]}
        for line in reversed(self._reader.tasks()):
            view, decision = context.task(line["id"]), gate.ledger.decision(line["id"])
            has_joined = view is not None and view.participant is not None
            if line["id"] not in pending and (decision or has_joined or line["requester"] == status["account"]):
                part = _part(decision, has_joined, is_open=line["status"] in OPEN)
                own.append({**line, "part": part, "obstacle": _obstacle(gate, line)})
        stuck = [one for one in own if one["obstacle"] and one["status"] in OPEN and one["part"] != "rejected"]
        found, health = self.decisions(), self._reader.health()
        has_confirmed = self._home.has_confirmed_withdrawals()
        items: dict[str, list[Any]] = {
            "faults": [one for one in (status["privacy_fault"], "" if has_confirmed else _UNCONFIRMED) if one],
            "unsigned": [one for one in found["decisions"] if one["waits"]],
            "stuck": stuck,
            "doubted": [labels for labels in _labels(gate).values() if labels["findings"]],
        }
        return {
            **found,
            **items,
            "count": sum(map(len, items.values())) + len(pending) + (not health["ready"]),
            "status": status,
            "health": health,
            "founding": {task.key for task in context.tasks if task.is_founding},
            "own_tasks": own[:LISTED],
            "has_confirmed_withdrawals": has_confirmed,
        }

    def task(self, reference: str, dataset: str, *, is_reopened: bool) -> Content:
        """A task: with a review while it needs a decision, then with its progress and its result."""
        found = self._reader.task(reference)
        gate, context = load_gate(self._home, self._reader, is_writing=False)
        task, decision = context.task(found["id"]), gate.ledger.decision(found["id"])
        has_joined, is_open = task is not None and task.participant is not None, task is not None and task.is_open
        content: Content = {
            "found": {**found, "obstacle": _obstacle(gate, found)},
            "task": found["id"],
            "part": _part(decision, has_joined, is_open=is_open),
            "is_open": is_open,
            "is_founding": task is not None and task.is_founding,
            "has_ended": found["status"] in ENDED,
            "review": None,
            "dataset_choice": choice_text(choice) if (choice := recorded_choice(gate.ledger, found["id"])) else "",
            "objections": own_objections(self._home, found["id"]),
            "analysis": None if found["has_model"] else _maybe(lambda: self._reader.analysis(found["id"])),
            "model": _maybe(lambda: self._reader.model(task=found["id"])) if found["has_model"] else None,
            "result": _maybe(lambda: self._result(found, "", "", may_refuse=False)[0]) if found["has_model"] else None,
            "best_result": _maybe(lambda: self._reader.result(found["id"], BEST)) if found.get("selection") else None,
        }
        if task is not None and is_open and (is_reopened or not (decision or has_joined)):
            task_review = review_task(gate, context, task, dataset)
            content |= {
                "review": task_review,
                "query": offer_facts(task_review.offer) if task_review.offer else [],
                "can_reject": not task.takes_part,
                "can_abstain": abstention_advice(gate, context, task) not in ("", ABSTAINED),
            }
        return content

    def datasets(self) -> Content:
        """Each dataset with its size, policy and budget."""
        gate, context = load_gate(self._home, self._reader, is_writing=False)
        found = []
        for name in gate.store.names():
            policy = policy_json(gate, context, name)
            policy["privacy"] = budget_json(gate, context, policy["budget"])
            try:
                content = summary(gate.store.path(name))
                kind = "Table" if content.is_table else "Dataset"
                size = f"{kind} with {sum(content.histogram):,} training rows and {content.tests:,} test rows"
                size = "Folder that only approved recipes read" if content.folder else size
            except DatasetError as error:
                size = f"Unreadable: {error}"
            facts = policy_facts(self._home, policy)
            found.append({**policy, "size": size, "badge": policy_badge(policy), "facts": facts})
        return {"datasets": found, "labels": _labels(gate), "label_text": status_text}

    def withdrawals(self) -> Content:
        """The size of the withdrawal list, and the datasets' identifier columns."""
        gate, _ = load_gate(self._home, self._reader, is_writing=False)
        units = sorted({gate.store.policy(name).unit for name in gate.store.names()} - {""})
        return {"listed": len(load_withdrawals(self._home).people), "units": units}

    def audit(self) -> Content:
        """The signed audit report."""
        gate, context = load_gate(self._home, self._reader, is_writing=False)
        return signed_report(gate, context, self._home.load_account_key(), self._home.load_genesis().chain_id)

    def audit_page(self) -> Content:
        """The report, with the title of each task by its id."""
        titles = {task["id"]: task_title(task["number"], task["name"]) for task in self._reader.tasks()}
        return {**self.audit(), "titles": titles}

    def audit_file(self) -> tuple[str, bytes]:
        """The file of `data report -o`."""
        return "audit-report.json", json.dumps(self.audit(), indent=2).encode()

    def decisions(self) -> Content:
        """The pending and the applied decisions."""
        chain = self._reader.decisions()
        stored = stored_decisions(self._home, chain)
        pending = [
            review.described(file) | {"key": decision_key(file), "waits": awaits_signature(self._home, chain, file)}
            for file in stored.files
        ]
        return {"chain": chain, "decisions": pending, "unreadable": stored.faults}

    def decision(self, key: str) -> Content:
        """A pending decision with its effects, or with the reason why it is not valid."""
        file, chain = self.decision_file(key), self._reader.decisions()
        try:
            shown, invalid = review.review(self._reader, self._home, file), ""
        except HomeError as error:
            shown, invalid = review.described(file) | {"effects": [], "obstacle": None}, str(error)
        return {
            "file": file,
            "key": key,
            "decision": shown | {"summary": review.named_summary(self._home, chain, file)},
            "invalid": invalid,
            "sent": SentDecisions(self._home).copy_of(file),
            "can_sign": not invalid and awaits_signature(self._home, chain, file),
            "has_signed": account_text(self._home.load_account()) in shown["approvers"],
        }

    def decision_file(self, key: str) -> DecisionFile:
        """A pending decision with all approvals that are here."""
        for file in stored_decisions(self._home, self._reader.decisions()).files:
            if decision_key(file) == hex_digits(key):
                return file
        raise InspectionError("this decision is not pending here: it has been applied or discarded, or has expired")

    def decision_copy(self, key: str) -> tuple[str, bytes]:
        """The file to send to other members."""
        file = self.decision_file(key)
        name = f"decision-{file.decision.number}-{short(account_text(self._home.load_account()))}.json"
        return name, format_record(file).encode()

    def analysis_archive(self, reference: str) -> tuple[str, bytes]:
        """All tables and figures of an analysis, and its findings as JSON."""
        task = self._reader.task(reference)
        found = self._reader.analysis(task["id"])
        if found["status"] != "finished":
            raise InspectionError("the analysis has no result to download: its page shows its state")
        content = io.BytesIO()
        with zipfile.ZipFile(content, "w", zipfile.ZIP_DEFLATED) as archive:
            for name, data in {**result_files(found), "result.json": json.dumps(found, indent=2).encode()}.items():
                archive.writestr(name, data)
        return f"{_stem(task)}.zip", content.getvalue()

    def model(self, reference: str, number: str, cluster: str = "") -> tuple[str, bytes]:
        """The file of a task's global model or a cluster's, by default after the last round."""
        task = self._reader.task(reference)
        found, name = self._result(task, number, cluster)
        if discard_damaged(self._home, found):
            found, name = self._result(task, number, cluster)  # the node fetches it again
        if not (found["is_stored"] or "withheld" in found):
            raise InspectionError("the node is still looking for the model among its peers: try again in a minute")
        return name, shared_file(self._home, found, task)

    def served_model(self, reference: str) -> tuple[str, bytes]:
        """The file of a task's model in service."""
        task = self._reader.task(reference)
        return f"{_stem(task)}-in-service.safetensors", served_file(self._home, self._reader.model(task=task["id"]))

    def proof(self, reference: str, number: str, cluster: str = "") -> tuple[str, bytes]:
        """The proof of an analysis' result or of `model`, for `proof check`."""
        task = self._reader.task(reference)
        if not task["has_model"]:
            state = self._reader.analysis(task["id"])["state"]
            proof = self._reader.proof(kind="analysis", reference=state or "", task=task["id"])
            return f"{_stem(task)}.proof", bytes.fromhex(proof["proof"])
        found, name = self._result(task, number, cluster)
        proven_round = number if number == BEST and not cluster else str(found["round"])
        proof = self._reader.proof(kind="result", reference=found["id"], number=proven_round, task=task["id"])
        return f"{name}.proof", bytes.fromhex(proof["proof"])

    def _result(self, task: Task, number: str, cluster: str, *, may_refuse: bool = True) -> tuple[Result, str]:
        """A model, by default that of the site's group, and the name of its file."""
        if cluster and not (cluster.isascii() and cluster.isdigit() and len(cluster) < 10):
            raise InspectionError("the cluster must be a number: use a link on the task's page")
        found = self._reader.result(task["id"], number, int(cluster) if cluster else None)
        if may_refuse and "refusal" in found:
            raise InspectionError(found["refusal"])
        if not cluster and number != BEST and "own_cluster" in found:
            return self._result(task, number, str(found["own_cluster"]))
        suffix = f"-cluster-{cluster}" if cluster else ""
        return found, f"{_stem(task)}-round-{found['round']}{suffix}.safetensors"


def _labels(gate: Gate) -> dict[str, LabelStatus]:
    """By dataset, without unreadable ones."""
    found = {}
    for name in gate.store.names():
        with suppress(DatasetError):
            found[name] = label_status(gate.store, name)
    return found


def _part(decision: Event | None, has_joined: bool, *, is_open: bool) -> str:
    if decision is Event.REJECTED:
        return "rejected"
    if has_joined:
        return "taking part" if is_open else "took part"
    return "approved" if decision else "not taking part"


def _obstacle(gate: Gate, task: TaskLine) -> str:
    binding = gate.ledger.binding(task["id"])
    return "" if binding is not None and 0 <= now_ms() - binding.time_ms < SETTLING_MS else task["obstacle"]


def _maybe(question: Callable[[], object]) -> object:
    with suppress(InspectionError, ParameterError, MissingArchiveError):
        return question()
    return None


def _stem(task: Task) -> str:
    """Another member chose the task's name."""
    return "".join(one if one.isalnum() or one in "-_" else "-" for one in task["name"]).strip("-") or "task"
