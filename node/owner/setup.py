"""Privacy in a home whose node has not started yet: the count in a member file, and the approval mode."""

import logging
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import replace

from bflnode.consensus.chain.edition import LATEST_EDITION, rules_of
from bflnode.consensus.chain.genesis import Genesis
from bflnode.consensus.chain.terms import selection_of, terms_in_force
from bflnode.consensus.chain.transaction import TaskPublish
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.codec.types import AccountId
from bflnode.consensus.ledger import genesis_state
from bflnode.fl.loaders.options import TEST_SHARE
from bflnode.node.config.dataset_names import FIRST
from bflnode.node.config.home import Home
from bflnode.node.config.settings import Training, change_settings, load_configuration
from bflnode.node.ingest.datasets import summary
from bflnode.node.privacy.context import NO_TASK, ContextReader, GateContext, TaskView
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.disclosure.consent import needed_consents
from bflnode.node.privacy.disclosure.filters import small_filters
from bflnode.node.privacy.gate import Gate
from bflnode.node.privacy.guarantee import limit_agreed
from bflnode.node.privacy.ledger import Approval, Event, LedgerEntry
from bflnode.node.privacy.policy import PolicyError
from bflnode.storage.errors import disk_errors

from .enrolment import Consent, approval_entry, approve, candidates
from .risk_list import EXACT, task_risks

_log = logging.getLogger(__name__)


def founding_context(founding: TaskPublish) -> GateContext:
    """The gate's context before there is a genesis, in which the first dataset may serve the founding task."""
    terms = terms_in_force(founding.terms, rules_of(LATEST_EDITION))
    task, limit = TaskView(NO_TASK, founding.specification, terms, is_founding=True), limit_agreed(terms)
    return GateContext(tasks=(task,), limit=Training().epsilon if limit is None else limit)


def member_rows(home: Home, founding: TaskPublish) -> int:
    """The dataset size for a founder's member file: for a private task, an estimate from the noisy count."""
    gate, [task] = Gate(DatasetStore(home)), founding_context(founding).tasks
    if not task.profile.publishes_count:
        return 1  # says only that the site has data
    if task.is_private:
        return round(gate.release_count(GateContext(), task, FIRST) / (1 - TEST_SHARE))
    plan = gate.task_data(Event.COUNT, task, FIRST)
    entry = plan.entry
    rows = max(1, entry.rows + summary(plan.path).tests)  # the size of a folder dataset is unknown, and 0 means no data
    gate.release(GateContext(), task, replace(entry, cost=None, count=rows))
    return rows


def consent_to_sums(
    home: Home, *, exact: bool = False, peers: Iterable[AccountId] = (), min_colluders: int | None = None
) -> None:
    """Add consent to exact analyses, or to sharing noise with these peers, to the first dataset's policy.

    Peers that the owner has named stay, and the collusion threshold never falls.
    """
    store = DatasetStore.of(home)
    policy = store.policy(FIRST)
    changes = {
        "exact": exact or policy.exact,
        "peers": policy.peers or tuple(map(account_text, peers)),
        "min_colluders": max(policy.min_colluders, min_colluders or 0),
    }
    store.set_policy(FIRST, policy.model_copy(update=changes))


def allow_training_without_noise(home: Home) -> None:
    """Let a founding task without noise use the first dataset. Other datasets and an explicit policy are unchanged."""
    store = DatasetStore.of(home)
    if FIRST in store.names() and (policy := store.policy(FIRST)).privacy == "default":
        store.set_policy(FIRST, policy.model_copy(update={"privacy": "optional"}))


def give_named_consents(home: Home, genesis: Genesis) -> None:
    """Accept every named risk of the founding tasks in a testnet's home, whose owner has written these tasks."""
    gate, context = Gate(DatasetStore.of(home)), genesis_context(home, genesis)
    for task in (one for one in context.tasks if one.profile.needs_exact_consent or selection_of(one.terms)):
        if FIRST not in gate.store.names():
            continue
        named = needed_consents(gate.store, task)
        waits = not task.profile.has_model and candidates(gate, context, task).get(FIRST)  # such as for empty cells
        if waits:
            with suppress(PolicyError):  # no consent helps, and the registration gives the reason
                risks = task_risks(gate, context, task, FIRST)
                named = [risk.name for risk in risks if risk.is_required and risk.name != EXACT]
        if named or small_filters(gate.store, task, FIRST) or waits:
            with gate.ledger.locked():  # the registration still has to pass the gate
                gate.ledger.append(approval_entry(gate, context, task, FIRST, Consent.EXACT, named=named))


def set_approval(home: Home, approval: Approval) -> None:
    """Store the owner's approval mode."""
    with disk_errors(home.configuration_file, "writing the settings"):
        change_settings(home, {"tasks": {"automatic": approval is Approval.AUTOMATIC}})
    ledger = DatasetStore(home).ledger
    with ledger.locked():
        ledger.append(LedgerEntry(event=Event.MODE, note=approval.value))


def approve_founding_tasks(home: Home, genesis: Genesis) -> None:
    """Approve the tasks of the genesis for the first dataset: the owner has agreed to them by joining."""
    gate, context = Gate(DatasetStore.of(home)), genesis_context(home, genesis)
    for task in context.tasks:
        obstacle = candidates(gate, context, task).get(FIRST)
        if obstacle and task.profile.needs_code_approval and gate.ledger.decision(task.key) is None:
            # `recipe add` comes later. This entry reserves nothing, and the registration still has to pass the gate.
            with gate.ledger.locked():
                gate.ledger.append(replace(approval_entry(gate, context, task, FIRST), reserved=0.0))
        elif obstacle:
            _log.warning("task %r is not approved: %s", task.specification.name, obstacle)
        elif obstacle is not None and gate.ledger.decision(task.key) is None:
            approve(gate, context, task, FIRST)


def genesis_context(home: Home, genesis: Genesis) -> GateContext:
    """The gate's context before the first block."""
    return ContextReader(genesis, home.load_account()).read(genesis_state(genesis), load_configuration(home))
