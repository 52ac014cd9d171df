"""The privacy budgets and the tasks that wait for approval, as `status`, the dashboard and the metrics show them."""

from collections.abc import Iterable
from contextlib import suppress
from math import floor

from bflnode.consensus.chain.task import is_dropped
from bflnode.consensus.chain.terms import NO_BLOB, selection_of
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.economy.shapley_pay import net_round_pay
from bflnode.fl.data.samples import DatasetError
from bflnode.fl.dp.accounting import delta_for, epsilon_at, right_picks
from bflnode.fl.models.architectures import UnknownArchitecture
from bflnode.node.api import chain_types
from bflnode.node.chain.participation import awaited_approval
from bflnode.node.config.home import HomeError
from bflnode.node.privacy.accounting.budget import (
    TOLERANCE,
    balance,
    last_registration,
    shared_cost,
    tasks_without_noise,
)
from bflnode.node.privacy.context import GateContext, TaskView
from bflnode.node.privacy.datasets.rebuilt_home import load_former_use, needs_new_approval
from bflnode.node.privacy.disclosure.cohort_rules import abstain_command, awaits_abstention, check_masked_sites
from bflnode.node.privacy.disclosure.cohorts import (
    full_noise_reason,
    member_names,
    released_cohort,
    relies_on_peers,
    site_names,
)
from bflnode.node.privacy.disclosure.filters import filter_texts
from bflnode.node.privacy.disclosure.on_chain import kept_on_chain
from bflnode.node.privacy.disclosure.risks import RiskError
from bflnode.node.privacy.gate import Gate
from bflnode.node.privacy.guarantee import epsilon_asked, unconditional_epsilon
from bflnode.node.privacy.ledger import Event, LedgerEntry
from bflnode.node.privacy.policy import load_policies
from bflnode.node.privacy.preparation import manifest_model
from bflnode.node.task_model import plain_manifest_id

from .binding import choose_dataset, fits, refusal_of
from .enrolment import advice_to_prepare, approval_entry, candidates


def privacy_status(gate: Gate, context: GateContext) -> chain_types.PrivacyStatus:
    """The privacy part of a node's status. A damaged ledger or policy file is reported in it."""
    status: chain_types.PrivacyStatus = {
        "approval": "automatic" if context.is_automatic else "manual",
        "privacy": None,
        "separate_budgets": {},
        "pending_tasks": [],
        "privacy_fault": "",
    }
    try:
        shared = budget_json(gate, context, "")
        names = sorted({policy.budget for policy in load_policies(gate.store.home).values()} - {""})
        status["privacy"] = shared if shared["agreed_epsilon"] or shared["tasks_without_noise"] else None
        status["separate_budgets"] = {name: budget_json(gate, context, name) for name in names}
        status["pending_tasks"] = pending_tasks(gate, context)
        if (use := load_former_use(gate.store.home)) is not None:
            status["earlier_key_epsilon"] = use.epsilon
    except HomeError as error:
        status["privacy_fault"] = str(error)
    return status


def budget_json(gate: Gate, context: GateContext, budget: str) -> chain_types.PrivacyBudget:
    """One budget. `left_epsilon` is at the delta of a new task, and rounded down so that such a task is accepted."""
    found = balance(gate.store, context, budget)
    left = epsilon_at(found.left, delta_for(found.count, is_fixed=context.has_fixed_delta))
    answer: chain_types.PrivacyBudget = {
        "epsilon": found.epsilon(found.spent),
        "agreed_epsilon": found.epsilon(found.committed),
        "delta": found.delta,
        "right_picks": right_picks(found.committed),
        "limit": context.limit or None,
        "left_epsilon": floor(1000 * left + 1e-9) / 1000 if context.limit else None,
        "tasks_without_noise": tasks_without_noise(gate.store, context, found),
    }
    if found.is_estimate:
        answer["is_estimate"] = True
    masked = (task for task in context.tasks if task.participant and task.profile.offers_shared_noise)
    registrations = ((task, last_registration(gate.ledger.entries(task.key))) for task in masked)
    tasks = (task for task, entry in registrations if entry is None or entry.budget == budget)
    if shared := shared_noise_json(gate, tasks, found.spent, found.delta):
        answer["shared_noise"] = shared
    return answer


def shared_noise_json(
    gate: Gate, tasks: Iterable[TaskView], spent: float, delta: float
) -> chain_types.SharedNoise | None:
    """The condition under which these tasks' privacy loss is `spent`; None if they relied on no other site's noise."""
    accounts, thresholds = set[str](), []
    for task in tasks:
        colluders = task.profile.colluders
        if colluders is not None and task.participant and (cost := shared_cost(task, gate.ledger.entries(task.key))):
            spent += cost
            thresholds.append(colluders)
            cohort = released_cohort(gate.store, task).union(map(account_text, task.cohort))
            accounts |= cohort - {account_text(task.participant.account)}
    if not thresholds:
        return None
    members = member_names(gate.store.home, accounts)
    return {"members": members, "colluders": min(thresholds), "unconditional_epsilon": epsilon_at(spent, delta)}


def pending_tasks(gate: Gate, context: GateContext) -> list[chain_types.PendingTask]:
    """Open tasks that wait for the owner: for a decision, consent to a recipe or to exact sums, or a dataset."""
    if not context.is_client:
        return []
    pending: list[chain_types.PendingTask] = []
    for task in context.open_tasks:
        decision, has_manifest = gate.ledger.decision(task.key), plain_manifest_id(task.terms) != NO_BLOB
        profile, listed, is_founding = task.profile, context.automatic_requesters, task.is_founding
        is_enabled = context.is_automatic or (task.repeats and task.requester in context.series_requesters)
        awaited = awaited_approval(task.requester, task.terms, listed, is_enabled=is_enabled, is_founding=is_founding)
        is_manual = bool(awaited) or needs_new_approval(gate.store, task)
        needs_decision = decision is None and (
            is_manual or _has_filters(gate, task) or _may_expose_site(gate, context, task)
        )
        needs_consent = profile.needs_code_approval or profile.needs_exact_consent or bool(selection_of(task.terms))
        has_prerequisite = has_manifest or needs_consent or not profile.has_model
        may_wait = needs_decision or (has_prerequisite and decision is not Event.REJECTED)
        if decision is not Event.REJECTED and awaits_abstention(gate.store, context, task):
            pending.append({**offer(gate, context, task, "", _abstention_request(task)), "is_left_out": True})
            continue
        if decision is not Event.REJECTED and _awaits_resumption(gate, task):
            needs_decision = True
        elif task.refusal or not (may_wait and task.is_open and task.participant is None):
            continue
        with suppress(UnknownArchitecture):
            found = candidates(gate, context, task)
            choice = choose_dataset(gate, context, task, found=found)
            name, obstacle = choice.dataset, refusal_of(gate, context, task, choice)
            if name and (needs_decision or (needs_consent and obstacle)):
                is_ready = name in found or (name in gate.store.names() and fits(gate.store, task, name, is_named=True))
                pending.append(offer(gate, context, task, name if is_ready else "", obstacle))
                if is_ready and choice.others:
                    pending[-1]["dataset_choice"] = choice.facts
            elif not name and (needs_decision or needs_consent or has_manifest or not profile.has_model):
                pending.append(offer(gate, context, task, "", advice_to_prepare(gate, task)))
    return pending


def _abstention_request(task: TaskView) -> str:
    return (
        "it leaves out this site, which took part in an earlier exact result. Subtracting the two can give this site's "
        f"totals, so its sites wait for your consent: `{abstain_command(task)}`. Without that option, you refuse"
    )


def _awaits_resumption(gate: Gate, task: TaskView) -> bool:
    """Whether a lost home took part in a task, did not leave it by choice, and this home has not approved it."""
    if task.participant is None or not task.is_open:
        return False
    may_return = is_dropped(task.participant.misses, is_leaving=task.participant.is_leaving)
    return (task.takes_part or may_return) and not task.refusal and needs_new_approval(gate.store, task)


def _has_filters(gate: Gate, task: TaskView) -> bool:
    """Whether a task that trains without noise would filter one of the registered tables."""
    if not task.is_open or task.is_founding or task.is_private or not task.profile.has_model:
        return False
    for name in gate.store.names():
        with suppress(DatasetError):
            if filter_texts(gate.store, task, name):
                return True
    return False


def _may_expose_site(gate: Gate, context: GateContext, task: TaskView) -> bool:
    """Whether a task that trains without noise needs a named risk because of its sites."""
    if task.is_private or task.profile.needs_exact_consent or task.participant is not None:
        return False
    for name in gate.store.names():
        try:
            check_masked_sites(gate.store, context, task, gate.store.describe(Event.APPROVED, name))
        except RiskError:
            with suppress(UnknownArchitecture):
                if fits(gate.store, task, name):
                    return True
        except DatasetError:
            continue
    return False


def offer(gate: Gate, context: GateContext, task: TaskView, name: str, obstacle: str = "") -> chain_types.PendingTask:
    """The privacy cost and the pay of taking part in a task with a dataset; without a name, with a new one."""
    if name:
        entry = approval_entry(gate, context, task, name)
    else:
        whole = task.cost(0).models + task.cost(0).count if task.is_private else 0.0
        entry = LedgerEntry(event=Event.APPROVED, task=task.key, reserved=whole)
    model = manifest_model(gate.store.home, task)
    after = balance(gate.store, context, entry.budget, entry)
    if task.takes_part:  # the entry that resumes a task omits the cost of the count, which stays spent
        after = max(after, balance(gate.store, context, entry.budget), key=lambda one: one.committed)
    answer: chain_types.PendingTask = {
        "task": task.key,
        "name": task.specification.name,
        "requester": account_text(task.requester),
        "dataset": name,
        "epsilon": epsilon_asked(task.terms) if task.is_private else None,
        "delta": task.cost(entry.count or after.count).delta if task.is_private else None,
        "epsilon_after": after.epsilon(after.committed) if task.is_private else None,
        "limit": context.limit or None,
        "net_pay": net_pay(task),
        "obstacle": obstacle,
        "model_label": task.specification.architecture if model is None else model.label,
        "on_chain": kept_on_chain(task),
    }
    if task.is_private and context.limit and after.covers(0.0):
        cost = task.cost(entry.count or after.count)
        answer["tasks_left"] = max(0, floor((after.limit * TOLERANCE - after.committed) / (cost.models + cost.count)))
    if (use := load_former_use(gate.store.home)) is not None:
        answer["earlier_key_epsilon"] = use.epsilon
    if task.terms is not None and task.terms.sites:
        answer["sites"] = site_names(gate.store.home, task.terms)
    profile = task.profile
    if not profile.has_model:
        answer["analysis"] = profile.method
    else:
        answer["has_public_metrics"] = False
    if profile.colluders is not None or profile.needs_exact_consent:
        answer["is_exact"] = profile.needs_exact_consent
    if task.terms is not None and profile.colluders is not None:
        policy = gate.store.policy(name)
        answer["members"] = member_names(gate.store.home, map(account_text, task.members))
        if reason := full_noise_reason(gate.store, name, task, map(account_text, task.members)):
            answer["full_noise"] = reason
        if relies_on_peers(policy, task, ()):
            peers = set(policy.peers) - {account_text(gate.store.home.load_account())}
            clients = min(len(peers) + 1, task.specification.clients_max)
            answer["shared_noise"] = {
                "members": member_names(gate.store.home, peers),
                "colluders": profile.colluders,
                "unconditional_epsilon": unconditional_epsilon(task.terms, clients, entry.count or after.count),
            }
    return answer


def net_pay(task: TaskView) -> int:
    """Micro-tokens for the remaining rounds after fees, if all expected participants get equal shares."""
    specification, terms = task.specification, task.terms
    if (selection := selection_of(terms)) is not None and not selection.trains:
        return 0
    per_round = net_round_pay(specification, terms, task.clients + (not task.takes_part))
    return per_round * (specification.rounds - task.round + 1)
