"""A task as a steward reviews it on one page, and the approval that is bound to that review."""

import json
from collections.abc import Collection
from dataclasses import dataclass, field, replace

from bflnode.fl.data.samples import DatasetError
from bflnode.fl.models.architectures import UnknownArchitecture
from bflnode.node.api.chain_types import PendingTask
from bflnode.node.formatting import short
from bflnode.node.privacy.context import Context, TaskView
from bflnode.node.privacy.disclosure.cohort_rules import absent_sites
from bflnode.node.privacy.disclosure.consent import NAMED_CONSENTS, needed_consents
from bflnode.node.privacy.disclosure.exact import other_analyses
from bflnode.node.privacy.gate import Gate
from bflnode.node.privacy.owner.enrolment import Consent, candidates, usable_datasets
from bflnode.node.privacy.policy import PolicyError
from bflnode.node.state.privacy_ledger import Entry

from .approvals import Choices, PreparedApproval, absence_warnings, prepare_approval

REFUSALS = (PolicyError, DatasetError, UnknownArchitecture)

EXACT, DIFFERENCING = "exact", "differencing"
"""The names of the two consents that are not in `NAMED_CONSENTS`."""


class StaleReviewError(PolicyError):
    """The approval would cover something that the review did not show."""


@dataclass(frozen=True, slots=True)
class Risk:
    """One consent that the steward gives or withholds; `details` are further sentences about it."""

    name: str
    text: str
    is_required: bool = True
    details: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class TaskReview:
    """Everything that an approval depends on.

    Attributes:
        datasets: all datasets that fit the task; `dataset` is the reviewed one.
        refusal: why no consent makes an approval possible; empty if it is possible.
        entry: the ledger entry of an approval with all the risks.
        facts: the shown terms. Pay and registered sites are none of them: they change after an approval too.
    """

    task: str
    dataset: str = ""
    datasets: tuple[str, ...] = ()
    offer: PendingTask | None = None
    risks: tuple[Risk, ...] = ()
    refusal: str = ""
    entry: Entry | None = None
    facts: frozenset[str] = field(default_factory=frozenset)


def review_task(gate: Gate, context: Context, task: TaskView, dataset: str = "") -> TaskReview:
    """Review an open task for a dataset: by default the bound one, or else the first that it may use."""
    review = TaskReview(task.key)
    try:
        named = tuple(needed_consents(gate.store, task))
        consent = Consent.EXACT if task.profile.needs_exact_consent else Consent.NONE
        found, binding = candidates(gate, context, task, consent, named=named), gate.ledger.binding(task.key)
        if not found:
            usable_datasets(gate, context, task, consent, named=named)  # raises with the next step
        if dataset not in found:
            is_bound = binding is not None and binding.dataset in found
            dataset = binding.dataset if binding and is_bound else min(found, key=lambda name: bool(found[name]))
        review = replace(review, dataset=dataset, datasets=tuple(found))
        plain = prepare_approval(gate, context, task, Choices(dataset, consent, named))
        review = replace(review, offer=plain.offer)
        override, entry = _override(plain, found[dataset])
    except REFUSALS as error:
        return replace(review, refusal=str(error))
    risks = [Risk(name, NAMED_CONSENTS[name].risk) for name in named]
    if consent:
        risks.insert(0, Risk(EXACT, f"exact sums over dataset {dataset} are released without differential privacy"))
    risks += filter(None, [override])
    return replace(review, risks=tuple(risks), entry=entry, facts=_facts(plain, entry, risks))


def approve_reviewed(
    gate: Gate, context: Context, task: TaskView, shown: TaskReview, accepted: Collection[str]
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
    if set(accepted) - {risk.name for risk in shown.risks}:
        raise PolicyError("the form has a consent that the page did not offer")
    if lacking := [risk.text for risk in shown.risks if risk.is_required and risk.name not in accepted]:
        raise PolicyError(f"an approval needs your consent that {'; and that '.join(lacking)}")
    consent = Consent.DIFFERENCING if DIFFERENCING in accepted else Consent.EXACT if EXACT in accepted else Consent.NONE
    named = tuple(name for name in NAMED_CONSENTS if name in accepted)
    prepared = prepare_approval(gate, context, task, Choices(shown.dataset, consent, named))
    prepared.record(shown.entry)
    return prepared


def _override(plain: PreparedApproval, refusal: str) -> tuple[Risk | None, Entry]:
    """The override that the task can or must have, and the widest entry. Raises if a refusal stands despite it."""
    gate, context, task, name = plain.gate, plain.context, plain.task, plain.entry.dataset
    if not task.profile.needs_exact_consent:
        plain.check()
        return None, plain.entry
    widest = prepare_approval(gate, context, task, replace(plain.choices, consent=Consent.DIFFERENCING))
    widest.check()
    if not (refusal or widest.entry.overrides or task.takes_part):
        return None, plain.entry
    others = [
        f"{one.specification.name} ({short(one.key)})" for one in map(context.task, widest.entry.overrides) if one
    ]
    details = [refusal, f"this applies to the analyses {', '.join(others)}" if others else ""]
    details += absence_warnings(gate, context, task, name)
    text = (
        "members can subtract this result from others with different rows or sites, which can expose single records "
        "or a site's totals, and that the node then does not object when the task singles out people"
    )
    return Risk(DIFFERENCING, text, bool(refusal), tuple(filter(None, details))), widest.entry


def _facts(plain: PreparedApproval, entry: Entry, risks: list[Risk]) -> frozenset[str]:
    gate, context, task, offer = plain.gate, plain.context, plain.task, plain.offer
    facts: list[object] = [
        ("data", entry.dataset, entry.version, entry.view, gate.store.policy(entry.dataset).model_dump(mode="json")),
        ("cost", offer["epsilon"], offer["delta"], offer["epsilon_after"], offer.get("shared_noise")),
        ("decision", gate.ledger.decision(task.key)),
        *(("risk", risk.name, risk.is_required) for risk in risks),
        *(("override", other) for other in entry.overrides),
    ]
    if query := offer.get("query"):
        facts += [("query", query["parts"], query["filters"]), *(("warning", one) for one in query["warnings"])]
    if entry.allows_differencing:
        others = list(other_analyses(gate.store, context, task, entry.budget))
        facts += [("absent", site) for site in absent_sites(gate.store, task, others)]
    return frozenset(map(json.dumps, facts))
