"""A task as a steward reviews it on one page, and the approval that is bound to that review."""

import json
from collections.abc import Collection
from contextlib import suppress
from dataclasses import dataclass, field, replace

from bflnode.fl.data.samples import DatasetError
from bflnode.fl.models.architectures import UnknownArchitecture
from bflnode.node.api.chain_types import PendingTask
from bflnode.node.privacy.context import GateContext, TaskView
from bflnode.node.privacy.disclosure.cohort_rules import absent_sites
from bflnode.node.privacy.disclosure.exact import other_analyses
from bflnode.node.privacy.disclosure.risks import DIFFERENCING_RISKS, OTHER_SITES
from bflnode.node.privacy.gate import Gate
from bflnode.node.privacy.ledger import LedgerEntry
from bflnode.node.privacy.policy import PolicyError

from .approval_plan import DASHBOARD, ApprovalPlan, ApprovalRequest, declared_choices, plan_approval
from .approvals import Choices, PreparedApproval, prepare_approval
from .binding import choose_dataset
from .enrolment import Consent, approval_entry, candidates, usable_datasets
from .risk_list import EXACT, Risk, absence_warnings

REFUSALS = (PolicyError, DatasetError, UnknownArchitecture)

DIFFERENCING = "differencing"
"""Accepts all differencing risks of a review, as `--allow-differencing` does."""


class StaleReviewError(PolicyError):
    """The approval would cover something that the review did not show."""


@dataclass(frozen=True, slots=True)
class TaskReview:
    """Everything that an approval depends on.

    Attributes:
        datasets: all datasets that fit the task; `dataset` is the reviewed one.
        refusal: why no consent makes an approval possible; empty if it is possible.
        entry: the ledger entry of an approval with all the risks.
        facts: the shown terms. Pay and registered sites are none of them: they change after an approval too.
        warnings: those of the approval's plan.
        has_finding: as in that plan.
    """

    task: str
    dataset: str = ""
    datasets: tuple[str, ...] = ()
    offer: PendingTask | None = None
    risks: tuple[Risk, ...] = ()
    refusal: str = ""
    entry: LedgerEntry | None = None
    facts: frozenset[str] = field(default_factory=frozenset)
    warnings: tuple[str, ...] = ()
    has_finding: bool = False


def review_task(gate: Gate, context: GateContext, task: TaskView, dataset: str = "") -> TaskReview:
    """Review an open task for a dataset: by default that of `choose_dataset`."""
    review = TaskReview(task.key)
    try:
        declared = declared_choices(gate, task)
        found = candidates(gate, context, task, declared.consent, named=declared.named)
        if not (default := choose_dataset(gate, context, task, found=found).dataset):
            usable_datasets(gate, context, task, declared.consent, named=declared.named)  # raises with the next step
        dataset = dataset if dataset in found else default
        review = replace(review, dataset=dataset, datasets=tuple(found))
        plan = plan_approval(gate, context, task, ApprovalRequest(Choices(dataset), front_end=DASHBOARD))
        every = [risk.name for risk in plan.risks if risk.name != EXACT]
        entry = approval_entry(gate, context, task, dataset, declared.consent, named=every)
    except REFUSALS as error:
        if review.dataset:
            with suppress(*REFUSALS):  # the page of a refused task still shows its query and its cost, if it has them
                refused = prepare_approval(gate, context, task, declared_choices(gate, task, dataset))
                review = replace(review, offer=refused.offer, warnings=refused.warnings)
        return replace(review, refusal=str(error))
    offer, facts = plan.prepared.offer, _facts(plan, entry)
    review = replace(review, warnings=plan.warnings, has_finding=plan.has_finding)
    return replace(review, offer=offer, risks=plan.risks, entry=entry, facts=facts)


def approve_reviewed(
    gate: Gate, context: GateContext, task: TaskView, shown: TaskReview, accepted: Collection[str]
) -> PreparedApproval:
    """Approve a task with the accepted risks of a review.

    Raises:
        StaleReviewError: a term is new since the review. A warning that has gone away is no obstacle.
        PolicyError: a required risk was not accepted, or the gate refuses.
    """
    current = review_task(gate, context, task, shown.dataset)
    if current.refusal or shown.task != task.key or not current.facts <= shown.facts:
        raise StaleReviewError(
            "the task, the dataset or its policy has changed since you opened the page: review it again"
        )
    offered, accepted = {risk.name for risk in shown.risks}, set(accepted)
    if has_override := DIFFERENCING in accepted and bool(offered & DIFFERENCING_RISKS):
        accepted = accepted - {DIFFERENCING} | (offered & DIFFERENCING_RISKS)
    if accepted - offered:
        raise PolicyError("the form has a consent that the page did not offer")
    if lacking := [risk.text for risk in shown.risks if risk.is_required and risk.name not in accepted]:
        raise PolicyError(f"an approval needs your consent that {'; and that '.join(lacking)}")
    consent = Consent.DIFFERENCING if has_override else Consent.EXACT if EXACT in accepted else Consent.NONE
    named = tuple(risk.name for risk in shown.risks if risk.name in accepted - {EXACT})
    prepared = prepare_approval(gate, context, task, Choices(shown.dataset, consent, named))
    prepared.record(shown.entry)
    return prepared


def _facts(plan: ApprovalPlan, entry: LedgerEntry) -> frozenset[str]:
    gate, context, task, offer = plan.prepared.gate, plan.prepared.context, plan.prepared.task, plan.prepared.offer
    facts: list[object] = [
        ("data", entry.dataset, entry.version, entry.view, gate.store.policy(entry.dataset).model_dump(mode="json")),
        ("cost", offer["epsilon"], offer["delta"], offer["epsilon_after"], offer.get("shared_noise")),
        ("decision", gate.ledger.decision(task.key)),
        *(("risk", risk.name, risk.is_required) for risk in plan.risks),
        *(("override", other) for other in entry.overrides),
    ]
    warnings = set(plan.warnings)
    if query := offer.get("query"):
        facts.append(("query", query["parts"], query["filters"]))
    # Site by site, so that one of them may register during the review.
    if OTHER_SITES in entry.consents and task.profile.counts_in_pins:
        others = list(other_analyses(gate.store, context, task, entry.budget))
        facts += [("absent", site) for site in absent_sites(gate.store, task, others)]
        warnings -= set(absence_warnings(gate, context, task, entry.dataset))
    facts += [("warning", one) for one in warnings]
    return frozenset(map(json.dumps, facts))
