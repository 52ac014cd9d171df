"""The owner's consent to exact sums: blanket consent in a dataset's policy, and consent per task in the ledger.

Blanket consent covers only what its first givers could know: the five original analyses of plain columns. Everything
else, including any model, needs consent per task, and some options also a named consent.
"""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from types import MappingProxyType

from bflnode.consensus.chain.terms import selection_of
from bflnode.fl.formulas.plan import Analysis
from bflnode.node.privacy.budget_text import SITE_FIGURES
from bflnode.node.privacy.context import TaskView
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.ledger import Approval, Event, LedgerEntry
from bflnode.node.privacy.policy import Policy, PolicyError

from .filters import check_small_filters, filter_texts
from .requests import Request, request_of
from .risks import METRICS_CONSENTS, decisions, is_already_approved, with_consents

BLANKET_KINDS = frozenset({"describe", "linear", "logistic", "cox", "evaluate"})
"""The analyses of version 0.3.0. Never add to it: owners gave their consent before later analyses existed."""

BLANKET_OPTIONS = frozenset({"site_effects=none"})
"""The options of a plan that those analyses had."""

UNSTAGED = (
    "the disclosure checks of analysis version 1, which come only after sums have left and ignore raised thresholds"
)

SITE_COUNT = "a logistic regression also publishes how many sites' outcomes contradict its model, and names no site"


@dataclass(frozen=True, slots=True)
class NamedConsent:
    """A risk that `--exact` does not cover, and that an owner accepts for one task with `--allow NAME`.

    Attributes:
        risk: what the task then discloses, as a clause.
        is_needed: whether a task has this risk, from its public definition alone.
    """

    risk: str
    is_needed: Callable[[TaskView, Request], bool]


FEW_TEST_SAMPLES = "few-test-samples"
"""The consent to a task's `min_test_samples`, which needs no `--exact`."""

UNMASKED_SUMS = "unmasked-sums"

NAMED_CONSENTS: Mapping[str, NamedConsent] = MappingProxyType(
    {
        "per-site": NamedConsent(
            "this site's own estimates are published",
            lambda _, request: any(analysis.per_site for analysis in request.planned),
        ),
        "histograms": NamedConsent(
            "exact histograms of every tree node are summed, and members can read single rows in the deep ones",
            lambda task, _: task.profile.reveals_rows,
        ),
        UNMASKED_SUMS: NamedConsent(
            "this site's own exact sums leave without secure aggregation, and can show the whole row of a person with "
            "a rare value",
            lambda task, _: task.profile.needs_exact_consent and not task.profile.hides_updates,
        ),
        "site-metrics": NamedConsent(
            "this site's own test count and metric of the initial and every round's model are published permanently",
            lambda task, _: selection_of(task.terms) is not None and task.profile.colluders is None,
        ),
        "pooled-metrics": NamedConsent(
            "this site's test count and metric of the initial and every round's model go into sums that are "
            "published permanently",
            lambda task, _: selection_of(task.terms) is not None and task.profile.colluders is not None,
        ),
        FEW_TEST_SAMPLES: NamedConsent(
            "this site reports its metric even on fewer than 20 test persons, where it can show one person's result",
            lambda task, _: (selection := selection_of(task.terms)) is not None and selection.min_test_samples > 0,
        ),
    }
)
"""The gate, `task approve --allow`, the query and the audit report all read this table."""


def check_consent(store: DatasetStore, task: TaskView, entry: LedgerEntry) -> None:
    """Raise `PolicyError` unless the owner has consented to the exact sums of this task.

    Consent is checked first, so that the reason of a site that has not been asked never depends on its data.
    """
    name, policy = entry.dataset, store.policy(entry.dataset)
    if not (policy.exact or policy.asks_exact) and policy.privacy == "required":
        raise PolicyError(
            f"exact sums are not differentially private, which dataset {name} requires: to decide for each task, run "
            f"`bflnode data policy {name} --ask-exact`; to allow plain analyses, `bflnode data policy {name} --exact`"
        )
    needed = needed_consents(store, task)
    command = with_consents(approve_command(task), needed)
    if latest_approval(store, task, entry) is None:
        if not policy.exact:
            outputs = SITE_FIGURES + f"; {SITE_COUNT}" * counts_contradicting_sites(store, task)
            raise PolicyError(
                f"exact sums are not differentially private ({outputs}), and need your consent: run `{command}`"
            )
        # `join --exact` is given for the founding task.
        if not task.is_founding and (beyond := beyond_blanket_consent(store, task, name)):
            raise PolicyError(f"it has {beyond[0]}, which needs your consent to this task: run `{command}`")
    given = {one for approval in decisions(store, task, entry) for one in approval.consents}
    given.add(UNMASKED_SUMS)  # which has its own check
    if lacking := [NAMED_CONSENTS[one].risk for one in needed if one not in given]:
        raise PolicyError(f"{' and '.join(lacking)}, which needs its own consent: run `{command}`")
    check_small_filters(store, task, entry)


def check_unmasked_consent(store: DatasetStore, task: TaskView, entry: LedgerEntry) -> None:
    """Raise `PolicyError` if a site would join exact sums without masks unasked, also in a founding task."""
    consent = NAMED_CONSENTS[UNMASKED_SUMS]
    if not consent.is_needed(task, Request()) or task.takes_part or is_already_approved(store, task, entry):
        return
    if not any(UNMASKED_SUMS in approval.consents for approval in decisions(store, task, entry)):
        command = with_consents(approve_command(task), needed_consents(store, task))
        raise PolicyError(f"{consent.risk}, which needs its own consent: run `{command}`")


def check_metrics_consent(store: DatasetStore, task: TaskView, entry: LedgerEntry) -> None:
    """Raise `PolicyError` if a task pools test metrics without the owner's consent, also if it is a founding task."""
    if selection_of(task.terms) is None:
        if entry.event is Event.METRIC:
            raise PolicyError("it asks for no metrics")
        return
    if entry.event is Event.COUNT:  # a founder's member file precedes the task
        return
    given = {one for approval in decisions(store, task, entry) for one in approval.consents}
    needed = [one for one in needed_consents(store, task) if one in (*METRICS_CONSENTS, FEW_TEST_SAMPLES)]
    if lacking := [NAMED_CONSENTS[one].risk for one in needed if one not in given]:
        command = with_consents(f"bflnode task approve {task.key[:12]}", needed)
        raise PolicyError(f"{' and '.join(lacking)}, which needs your consent: run `{command}`")


def check_training_filters(store: DatasetStore, task: TaskView, entry: LedgerEntry) -> None:
    """Raise `PolicyError` if a task trains without noise on a filtered view that the owner has not approved."""
    if task.is_founding or not (filters := filter_texts(store, task, entry.dataset)):
        return
    if not any(one.approval is Approval.MANUAL for one in decisions(store, task, entry)):
        raise PolicyError(
            f"it has the filter {filters[0]}, which needs your approval: run `bflnode task approve {task.key[:12]}`"
        )
    check_small_filters(store, task, entry)


def counts_contradicting_sites(store: DatasetStore, task: TaskView) -> bool:
    """Whether one of a task's analyses publishes the `SITE_COUNT`."""
    return not task.profile.has_model and any(one.task.checks_sites for one in request_of(store, task).analyses)


def needed_consents(store: DatasetStore, task: TaskView) -> list[str]:
    """The names of the further consents that a task needs."""
    request = Request() if task.profile.has_model else request_of(store, task)
    return [name for name, consent in NAMED_CONSENTS.items() if consent.is_needed(task, request)]


def beyond_blanket_consent(store: DatasetStore, task: TaskView, name: str) -> list[str]:
    """The parts of a task that only consent per task covers, as noun phrases."""
    found = [f"the filter {text}" for text in filter_texts(store, task, name)]
    if task.profile.reveals_rows:
        return found  # its named consent is given per task, and states the greater risk
    if task.profile.has_model:
        return [*found, "exact sums without disclosure checks"]
    policy, default = store.policy(name), Policy()
    is_stricter = (policy.min_cell, policy.max_leverage) != (default.min_cell, default.max_leverage)
    if task.is_unstaged and (is_stricter or name in store.table_names()):  # earlier consent was given to version 1
        found.append(UNSTAGED)
    request = request_of(store, task)
    found += [f"a {one.task.analysis.label}" for one in request.analyses if one.task.method not in BLANKET_KINDS]
    return list(dict.fromkeys((*found, *(part for analysis in request.planned for part in _new_parts(analysis)))))


def approve_command(task: TaskView) -> str:
    """The command that consents to the exact sums of a task."""
    return f"bflnode task approve {task.key[:12]} --exact"


def latest_approval(store: DatasetStore, task: TaskView, entry: LedgerEntry) -> LedgerEntry | None:
    """The owner's latest consent to this task for this dataset, unless a rejection followed it."""
    return next((known for known in decisions(store, task, entry) if known.is_exact), None)


def _new_parts(analysis: Analysis) -> Iterator[str]:
    for product in analysis.terms:
        if len(product) > 1 or product[0].kind != "column":
            yield f"the term {':'.join(factor.text for factor in product)}"
    # A subset is listed as a filter. `complete_rows` keeps the rows that a plain regression on its columns keeps.
    for option in sorted(analysis.options - BLANKET_OPTIONS - {"subset", "complete_rows"}):
        yield f"the option {option}"
