"""The risks of approving a task: the one list behind `task show`, `task approve` and the steward's page."""

from collections.abc import Iterator
from dataclasses import dataclass

from bflnode.node.privacy.budget_text import SITE_FIGURES
from bflnode.node.privacy.context import GateContext, TaskView
from bflnode.node.privacy.disclosure.cohort_rules import absent_sites, masked_cohorts, newcomer_warning
from bflnode.node.privacy.disclosure.cohorts import names_text
from bflnode.node.privacy.disclosure.consent import (
    NAMED_CONSENTS,
    SITE_COUNT,
    counts_contradicting_sites,
    needed_consents,
)
from bflnode.node.privacy.disclosure.differencing import warnings as row_set_warnings
from bflnode.node.privacy.disclosure.exact import has_row_sets, other_analyses
from bflnode.node.privacy.disclosure.filters import small_filters
from bflnode.node.privacy.disclosure.risks import (
    METRICS_CONSENTS,
    OTHER_SITES,
    OVERLAPPING_GROUPS,
    RISKS,
    SITE_MEANS,
    SITE_TOTALS,
    SMALL_FILTER,
    RiskError,
    with_consents,
)
from bflnode.node.privacy.disclosure.site_intercepts import has_intercept_pair
from bflnode.node.privacy.disclosure.task_consents import CODE, NO_PRIVACY, TASK_CONSENTS, TaskConsentError
from bflnode.node.privacy.gate import Gate
from bflnode.node.privacy.ledger import LedgerEntry

from .enrolment import Consent, approval_entry

EXACT = "exact"
"""The risk that `--exact` accepts."""


@dataclass(frozen=True, slots=True)
class Risk:
    """One consent that the owner gives or withholds; `details` are further sentences about it.

    Without an optional one the task is approved all the same, and the node keeps the corresponding safeguard.
    """

    name: str
    text: str
    is_required: bool = True
    details: tuple[str, ...] = ()

    @property
    def option(self) -> str:
        """The option of `task approve` that accepts it."""
        return {EXACT: "--exact", CODE: "--recipe FOLDER"}.get(self.name) or with_consents("", [self.name]).strip()


def task_risks(gate: Gate, context: GateContext, task: TaskView, name: str, *, asks_owner: bool = False) -> list[Risk]:
    """The risks of a task for a dataset, required ones first. Raises `PolicyError` if no consent allows the task.

    With `asks_owner`, a person decides on each one. Only then does the list include lifting a table's default privacy
    and approving code; otherwise these are refusals.
    """
    origin = context.model_origins.get(task.key)
    scored = (f"the scored model: {origin}",) if origin else ()
    risks = {
        one: Risk(one, NAMED_CONSENTS[one].risk, details=scored * (one in METRICS_CONSENTS))
        for one in needed_consents(gate.store, task)
    }
    for _ in range(len(RISKS) + len(TASK_CONSENTS) + 1):
        entry = approval_entry(gate, context, task, name, Consent.EXACT, named=list(risks))
        try:
            gate.check(context, task, entry)
            break
        except RiskError as refusal:
            risks[refusal.risk] = Risk(refusal.risk, RISKS[refusal.risk], details=(refusal.finding,))
        except TaskConsentError as refusal:
            if not asks_owner:
                raise
            risks[refusal.name] = Risk(refusal.name, refusal.text)
    for one, details in _optional_risks(gate, context, task, entry):
        risks.setdefault(one, Risk(one, RISKS[one], is_required=False, details=tuple(details)))
    text = f"exact sums over dataset {name} are released without differential privacy, and {SITE_FIGURES}"
    exact = Risk(EXACT, text, details=(SITE_COUNT,) if counts_contradicting_sites(gate.store, task) else ())
    return [exact] * task.profile.needs_exact_consent + sorted(risks.values(), key=lambda one: one.name != NO_PRIVACY)


def absence_warnings(gate: Gate, context: GateContext, task: TaskView, name: str) -> list[str]:
    """An override also decides for the sites that are left out, so it names them."""
    if not task.profile.counts_in_pins:
        return []
    others = list(other_analyses(gate.store, context, task, gate.store.policy(name).budget))
    if not (absent := absent_sites(gate.store, task, others)):
        return []
    return [
        f"sites of earlier analyses have not registered so far: {names_text(gate.store.home, absent)}. If one stays "
        "out, your override lets members compute its totals by subtraction, without its consent"
    ]


def _optional_risks(
    gate: Gate, context: GateContext, task: TaskView, entry: LedgerEntry
) -> Iterator[tuple[str, list[str]]]:
    """The safeguards that act only after the approval, once the sites or the pooled sums are known."""
    if task.is_private:
        return
    store, name = gate.store, entry.dataset
    if task.profile.counts_in_pins:
        yield from _row_risks(gate, context, task, entry)
    if (absent := absence_warnings(gate, context, task, name)) or any(masked_cohorts(store, context, task, entry)):
        yield OTHER_SITES, absent
    if task.profile.counts_in_pins and (newcomer := newcomer_warning(store, context, task)):
        yield SITE_TOTALS, [newcomer]
    others = list(other_analyses(store, context, task, entry.budget)) if task.profile.counts_in_pins else []
    if others and has_intercept_pair(store, task, others):
        yield SITE_MEANS, []


def _row_risks(gate: Gate, context: GateContext, task: TaskView, entry: LedgerEntry) -> Iterator[tuple[str, list[str]]]:
    store, name = gate.store, entry.dataset
    others = list(other_analyses(store, context, task, entry.budget))
    if small := small_filters(store, task, name):
        yield (
            SMALL_FILTER,
            [f"otherwise the node stops the analysis {one}, in which {why}" for one, why in small.items()],
        )
    if has_row_sets(task) and (small or others or task.takes_part or row_set_warnings(store, context, task, entry)):
        also = f"without it, `--allow {SMALL_FILTER}` suffices only if other sites have such people too"
        yield OVERLAPPING_GROUPS, [also] if small else []
