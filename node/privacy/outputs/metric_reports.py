"""A site's reports for model selection: at most one per round passes the gate, whatever the number of attempts.

With an epsilon, a report on the model of round r uses `METRIC_SHARE` of the charge for the site's own update of
round r, which that update has left unused. So the chain's account of a restored home covers reports too.

With secure aggregation, a report is masked for the cohort of the round's first attempt, and never for a later one:
two sums would differ by the reports of the sites that only one of them has.
"""

import secrets
from dataclasses import dataclass, replace
from functools import lru_cache
from math import sqrt
from pathlib import Path

from pydantic import TypeAdapter

from bflnode.consensus.chain.selection_terms import MILLIONTHS, REPORT_BYTES, Report
from bflnode.consensus.chain.terms import selection_of
from bflnode.consensus.chain.transaction import Slot
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.codec.types import MAX_INTEGER, AccountId, ChainId
from bflnode.consensus.rounds.duties import MaskUpdate
from bflnode.fl.data.samples import load_shard
from bflnode.fl.data.splitting import held_out, unit_count
from bflnode.fl.dp.accounting import noise_from
from bflnode.fl.scoring.site_metric import metric_bound
from bflnode.node.ingest.datasets import MAX_REMEMBERED, summary
from bflnode.node.privacy.accounting.budget import last_registration, round_cost
from bflnode.node.privacy.context import GateContext, TaskView
from bflnode.node.privacy.gate import Gate, ReleasePlan
from bflnode.node.privacy.guarantee import METRIC_SHARE
from bflnode.node.privacy.held import HeldFiles
from bflnode.node.privacy.ledger import Event, LedgerEntry
from bflnode.node.privacy.policy import Policy

from .masks import KEY_BYTES, masked_report, public_key, view_of

MIN_TEST_SAMPLES = 20
"""Without noise, a site with fewer reports nothing. With noise there is no cut-off, which would itself show a count."""

PRIVATE_METRICS = ("accuracy", "loss")
"""The means of a bounded value per row, which noise can protect."""

_ENTRY = TypeAdapter(LedgerEntry)


class NoReportError(Exception):
    """The site reports nothing in this round, and trains as usual."""


@dataclass(frozen=True, slots=True)
class ReportPlan:
    """The gate's plan for a report, and the privacy loss mu² that has been paid for it; 0 without noise."""

    plan: ReleasePlan
    cost: float = 0.0


def noisy_report(units: int, value: float, bound: float, cost: float, secret: bytes) -> Report:
    """The Gaussian mechanism on the sums of v and of 1 - v, where v is a unit's value divided by `bound`.

    A unit changes that pair by an L2 norm of at most 1, so the report has the privacy loss mu² = `cost`.
    """
    first, second = (float(noise) / sqrt(cost) for noise in noise_from(secret, 2))
    share = min(max(value / bound, 0.0), 1.0)
    total, rest = units * share + first, units * (1 - share) + second
    return Report(round(total + rest), round(total * bound * MILLIONTHS))


@lru_cache(maxsize=MAX_REMEMBERED)
def _test_persons(path: Path, _version: str) -> int | None:
    """The people in a dataset's test split; None for a folder or without identifiers."""
    if summary(path).folder is not None:
        return None
    test = held_out(load_shard(path, exact=False))
    return None if test.units is None else unit_count(test)


class Reporter:
    """One account's reports. Methods block, and raise `NoReportError` or as `Gate` does."""

    def __init__(self, gate: Gate, chain_id: ChainId, account: AccountId) -> None:
        self._held = HeldFiles(gate.store.home)
        self._gate = gate
        self._chain_id = chain_id
        self._account = account

    def stored(self, slot: Slot) -> bytes:
        """The report of this round that the gate has released; empty if there is none."""
        return self._held.read(self._held.path(slot.task, slot.number, "report"))

    def plan(self, context: GateContext, task: TaskView, slot: Slot) -> ReportPlan:
        """Prepare a new report on the dataset that is registered for the task."""
        entries, selection = self._gate.ledger.entries(task.key), selection_of(task.terms)
        registration = last_registration(entries)
        assert registration is not None and selection is not None, "the site takes part in a task with a metric"  # noqa: PT018
        has_reported = any((entry.event, entry.round) == (Event.METRIC, slot.number) for entry in entries)
        # A restored ledger may lack the report of an earlier attempt.
        if (task.profile.needs_all_updates or task.is_private) and (slot.attempt or has_reported):
            raise NoReportError("the round is being repeated, and a second report would disclose more")
        plan = self._gate.task_data(Event.METRIC, task, registration.dataset)
        plan = replace(plan, entry=replace(plan.entry, round=slot.number, cost=0.0 if task.is_private else None))
        if not task.profile.needs_all_updates:
            self._gate.check(context, task, plan.entry)
        if not task.is_private:
            return ReportPlan(plan)
        if selection.metric not in PRIVATE_METRICS or task.specification.classes < 2:
            raise NoReportError(f"noise can protect only the {' or '.join(PRIVATE_METRICS)} of a classifier")
        if not (charged := round_cost(entries, replace(plan.entry, round=slot.number - 1))):
            raise NoReportError("it did not train in the round before, whose privacy budget pays for the report")
        return ReportPlan(plan, METRIC_SHARE * charged)

    def submit(self, context: GateContext, task: TaskView, planned: ReportPlan, samples: int, value: float) -> None:
        """Release a measurement as the round's report, or hold it until its cohort is known."""
        entry, selection = planned.plan.entry, selection_of(task.terms)
        assert selection is not None, "a report has been planned"
        planned.plan.require_unchanged()
        needed = selection.min_test_samples or MIN_TEST_SAMPLES
        if (min_cell := self._gate.store.policy(entry.dataset).min_cell) > Policy().min_cell:
            needed = max(needed, min_cell)
        if task.is_private:
            bound = metric_bound(selection.metric, task.specification.classes)
            report = noisy_report(samples, value, bound, planned.cost, secrets.token_bytes(32))
        elif samples < needed:
            remedy = "see the task's min_test_samples and the dataset's --min-cell"
            if task.profile.needs_code_approval:
                remedy += "; if an app counts batches, give `bflnode recipe add --node-config test-samples=N`"
            raise NoReportError(f"it has {samples} test samples, and a report needs {needed}: {remedy}")
        elif (persons := _test_persons(planned.plan.path, entry.version)) is not None and persons < needed:
            raise NoReportError(
                f"its {samples} test samples are of {persons} people, and a report needs {needed}: see the task's "
                "min_test_samples and the dataset's --min-cell"
            )
        elif not abs(value) * MILLIONTHS < MAX_INTEGER:
            raise NoReportError(f"its {selection.metric} is {value:g}, which is too large for the chain")
        else:
            report = Report(samples, round(samples * value * MILLIONTHS))
        if task.profile.needs_all_updates:
            path = self._held.path(task.id, entry.round, "unmasked-report")
            self._held.write(path, report.to_bytes() + _ENTRY.dump_json(entry))
        else:
            self._release(context, task, entry, report)

    def mask(self, context: GateContext, task: TaskView, duty: MaskUpdate, secret: bytes) -> bytes:
        """Release the held report with masks for the duty's cohort; empty if there is none for this attempt."""
        slot, own = duty.slot, next(member for member in duty.cohort if member.account == self._account)
        if slot.attempt:
            return b""
        held = self._held.read(self._held.path(slot.task, slot.number, "unmasked-report"))
        if held and not self.stored(slot) and len(secret) == KEY_BYTES and public_key(secret) == own.key:
            cohort = tuple(account_text(member.account) for member in duty.cohort)
            entry = replace(_ENTRY.validate_json(held[REPORT_BYTES:]), cohort=cohort)
            view = view_of(self._chain_id, slot, duty.base, duty.state, duty.cohort)
            report = masked_report(Report.from_bytes(held[:REPORT_BYTES]), self._account, secret, duty.cohort, view)
            self._release(context, task, entry, report)
        return self.stored(slot)

    def _release(self, context: GateContext, task: TaskView, entry: LedgerEntry, report: Report) -> None:
        self._gate.release(context, task, entry)
        self._held.write(self._held.path(task.id, entry.round, "report"), report.to_bytes())
