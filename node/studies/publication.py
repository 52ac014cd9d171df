"""Publishes a study's task as `task publish` does, but only once: repeating a request finds the earlier task."""

import hashlib
import json
from collections.abc import Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from pydantic import ValidationError

from bflnode.consensus.codec.record_json import record_to_json
from bflnode.consensus.codec.types import TOKEN
from bflnode.node.api.learning_types import Task
from bflnode.node.config.home import Home
from bflnode.node.config.toml_file import first_fault
from bflnode.node.formatting import tokens_text
from bflnode.node.operations.drafting import draft_task
from bflnode.node.operations.plan_trial import trial_notes
from bflnode.node.operations.publishing import publish_draft, require_publishable
from bflnode.node.operations.quote import Plan, plan_text
from bflnode.node.operations.review import has_settings_of, review_draft
from bflnode.node.queries.reader import Reader, open_reader
from bflnode.node.tasks.publish import Draft
from bflnode.node.tasks.task_file import Order

from .errors import PublicationError, SettingsError, translated
from .task import AnalysisTask, Report

HASH_DIGITS = 8
"""Of the hash in a default name. It only has to tell a study's tasks apart for people."""

MAX_NAME = 64
"""The length of a task's name on the chain."""

_QUERY_FIELDS = ("method", "plan", "columns", "has_site_effects", "report_times_milli")
"""The fields of `SumTerms` that the analyses determine, whatever the chain's edition and members."""


@dataclass(frozen=True, slots=True, repr=False)
class Quote:
    """The result of a dry run. It prints as `task publish --dry-run` does.

    Attributes:
        name: the task's.
        cost: in tokens, of which the escrow of unused rounds is refunded; 0 if `existing` would be reused.
        obstacle: why the chain would refuse the task now; empty if nothing is known against it.
        existing: the task that publishing would return instead of a new one.
        details: the response of `task publish --dry-run --json`, in micro-tokens.
    """

    name: str
    cost: float
    obstacle: str
    existing: AnalysisTask | None
    details: Plan

    def __repr__(self) -> str:
        if self.existing is not None:
            return f"{self.existing!r} has these analyses already: publish() reuses it, and pays nothing."
        return plan_text({**self.details, "model_label": "statistics", "defines_inputs": False})


@dataclass(frozen=True, slots=True)
class Request:
    """The settings of a task, spelled as in a task file. Unless `is_named`, a hash of the query completes the name."""

    home: Home
    settings: Mapping[str, Any]
    report: Report
    is_named: bool

    def quote(self) -> Quote:
        """Review the task without publishing it."""
        order = self._draft()
        with translated(), open_reader(self.home) as reader:
            plan, earlier = review_draft(reader, self.home, order), _earlier_task(reader, order)
        if earlier is not None:
            return Quote(plan["name"], 0.0, "", AnalysisTask(self.home, earlier, self.report), plan)
        with translated():
            plan["notes"] += trial_notes(self.home, order)
        return Quote(plan["name"], plan["cost"] / TOKEN, plan["obstacle"], None, plan)

    def publish(self) -> AnalysisTask:
        """The earlier task for this request, or else a new one once a block has it."""
        order = self._draft()
        with translated(PublicationError), open_reader(self.home) as reader:
            if (found := _earlier_task(reader, order)) is None:
                found = self._send(reader, order)
            else:
                self.report(
                    f"Reusing task {found['name']} (number {found['number']}), and paying nothing. To run the same "
                    "analyses again, give another name."
                )
                if not has_settings_of(found, order.body):
                    self.report("Warning: it keeps its own settings, such as reward and participants, which differ.")
        return AnalysisTask(self.home, found, self.report)

    def _send(self, reader: Reader, order: Draft) -> Task:
        plan = review_draft(reader, self.home, order)
        require_publishable(reader, self.home, order, plan)
        for note in plan["notes"]:
            if note.startswith("Warning"):
                self.report(note)
        try:
            sent = publish_draft(reader, self.home, order, notify=self.report)
        except KeyboardInterrupt:
            self.report("Interrupted. The task may have been published: repeat the call, which does not pay twice.")
            raise
        found = reader.task(reference=sent["id"])
        self.report(
            f"Published task {found['name']} (number {found['number']}) for {tokens_text(plan['cost'])}. Unspent "
            "escrow is refunded."
        )
        return found

    def _draft(self) -> Draft:
        try:
            settings = Order.model_validate(self.settings)
        except ValidationError as error:
            raise SettingsError(": ".join(filter(None, first_fault(error)))) from None
        with translated(SettingsError):
            order = draft_task(self.home, settings, Path(), notify=self.report)
        if self.is_named:
            return order
        digest = hashlib.sha256(_query(record_to_json(order.body.terms)).encode()).hexdigest()
        name = f"{settings.name[: MAX_NAME - HASH_DIGITS - 1]}-{digest[:HASH_DIGITS]}"
        return replace(order, body=replace(order.body, specification=replace(order.body.specification, name=name)))


def _earlier_task(reader: Reader, order: Draft) -> Task | None:
    """This account's newest task with the draft's name and query, in whatever state."""
    own, wanted = reader.account()["account"], _query(record_to_json(order.body.terms))
    for line in reversed(reader.tasks()):
        if (line["requester"], line["name"]) == (own, order.body.specification.name) and not line["has_model"]:
            found = reader.task(reference=line["id"])
            if found["terms"] is not None and _query(found["terms"]) == wanted:
                return found
    return None


def _query(terms: Mapping[str, Any]) -> str:
    """The terms that decide a result: the schema, the analyses and the privacy budget."""
    sums = terms["sums"]
    return json.dumps([terms.get("schema"), terms.get("epsilon_milli"), *(sums.get(key) for key in _QUERY_FIELDS)])
