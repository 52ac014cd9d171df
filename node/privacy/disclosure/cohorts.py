"""The gate's rules for one task on sums. The chain has most of them too, but a site does not depend on that."""

from collections.abc import Iterable

from bflnode.consensus.chain.terms import Terms
from bflnode.consensus.codec.keys import account_text
from bflnode.node.config.account_names import known_names, stored_chain_names
from bflnode.node.config.home import Home
from bflnode.node.privacy.context import TaskView
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.datasets.used_data import used_data
from bflnode.node.privacy.ledger import Event, LedgerEntry
from bflnode.node.privacy.policy import Policy, PolicyError
from bflnode.node.support.formatting import SHORT_ID

_SUMMED = (Event.MASKED, Event.METRIC)
"""The releases of a masked task that name their cohort."""


def check_masked(store: DatasetStore, task: TaskView, entry: LedgerEntry) -> None:
    """Raise `PolicyError` if a step of a masked task could expose this site's update."""
    assert task.sums is not None, "a masked task sums vectors"
    if entry.event in _SUMMED and len(entry.cohort) < task.sums.min_cohort:
        raise PolicyError(f"{len(entry.cohort)} sites are too few to hide an update: wait for {task.sums.min_cohort}")
    if entry.event in (Event.MODEL, Event.MASKED):
        check_single_release(store, task, entry)
    if not task.is_private:
        check_pins(store, task, entry)


def release_event(task: TaskView) -> Event:
    """The ledger event with which a round's update leaves the node."""
    return Event.MASKED if task.is_masked else Event.MODEL


def check_single_release(store: DatasetStore, task: TaskView, entry: LedgerEntry) -> None:
    """Two sums of one round would differ by the updates of the sites that only one of them has."""
    for known in store.ledger.entries(task.key):
        if (known.event, known.round) == (Event.MASKED, entry.round) and known.blob != entry.blob:
            raise PolicyError(f"its update of learning round {entry.round} is released, and is never masked again")


def check_pins(store: DatasetStore, task: TaskView, entry: LedgerEntry) -> None:
    """Without noise, sums of different rounds can be subtracted too, so neither cohort nor data may change."""
    pinned = released_cohort(store, task)
    if entry.event in _SUMMED and pinned and pinned != set(entry.cohort):
        changed = names_text(store.home, pinned ^ set(entry.cohort))
        raise PolicyError(f"its cohort differs from its first round's in {changed}: ask for a new task")
    is_bound = pinned or task.takes_part or entry.event in (Event.MODEL, Event.MASKED)
    if is_bound and not has_registered_content(store, task, entry):
        raise _changed_data(store, task, entry)


def check_unmasked_sums(store: DatasetStore, task: TaskView, entry: LedgerEntry) -> None:
    """Exact sums without masks are the site's own, so two of them differ by exactly the rows that have changed."""
    released = (one for one in store.ledger.entries(task.key) if one.event is Event.MODEL and one.version)
    # A restored ledger lacks rounds, so the registration on the chain pins the data as well.
    is_bound = task.participant is not None and (task.takes_part or task.participant.included > 0)
    if not all(map(entry.has_data_of, released)) or (is_bound and not has_registered_content(store, task, entry)):
        raise _changed_data(store, task, entry)


def _changed_data(store: DatasetStore, task: TaskView, entry: LedgerEntry) -> PolicyError:
    if used_data(store, task).is_from_lost_home:
        return PolicyError(
            f"this home cannot tell whether dataset {entry.dataset} has changed since it was registered, and the "
            "difference of two sums without noise would expose a change: restore config/data.key and the registered "
            f"data, or run `bflnode task leave {task.key[:12]}`"
        )
    return PolicyError(
        f"dataset {entry.dataset} has changed since it was registered, and the difference of two sums without "
        f"noise would expose the change: add the registered data again, or run `bflnode task leave {task.key[:12]}`"
    )


def has_registered_content(store: DatasetStore, task: TaskView, entry: LedgerEntry) -> bool:
    """Whether an entry is about the data that the registration on the chain commits to."""
    if task.participant is None:
        return False
    commitment, known = task.participant.data_commitment, store.ledger.entries(task.key)
    if any(one.event is Event.MASKED and not one.has_data_of(entry) for one in known):
        return False
    is_recorded = any(one.commitment == commitment.hex() and one.has_data_of(entry) for one in known)
    return is_recorded or store.commits_to(task.id, commitment, entry.version)


def released_cohort(store: DatasetStore, task: TaskView) -> frozenset[str]:
    """The accounts whose updates were summed with this site's, by the ledger or else the chain."""
    recorded = frozenset(account for entry in store.ledger.entries(task.key) for account in entry.cohort)
    return recorded or frozenset(map(account_text, task.cohort))


def strangers(policy: Policy, task: TaskView, cohort: Iterable[str]) -> set[str]:
    """The other members of a cohort that the policy does not name as peers."""
    own = () if task.participant is None else (account_text(task.participant.account),)
    return set(cohort).difference(policy.peers, own)


def relies_on_peers(policy: Policy, task: TaskView, cohort: Iterable[str]) -> bool:
    """Whether a site adds only its share of the noise. The task can offer that; only the policy can allow it."""
    sums = task.sums
    is_offered = sums is not None and sums.shares_noise and sums.colluders >= policy.min_colluders
    return is_offered and bool(policy.peers) and not strangers(policy, task, cohort)


def full_noise_reason(store: DatasetStore, name: str, task: TaskView, cohort: Iterable[str]) -> str:
    """Why a dataset's policy declines the task's offer of shared noise, and how to allow it; empty otherwise."""
    policy, sums, cohort = store.policy(name), task.sums, tuple(cohort)
    if sums is None or not sums.shares_noise or relies_on_peers(policy, task, cohort):
        return ""
    reasons, options = [], []
    if (unknown := strangers(policy, task, cohort)) or not policy.peers:
        reasons.append(f"does not list {names_text(store.home, unknown)}" if policy.peers else "lists no peers")
        options.append("--peers NAME,NAME` with all other sites")
    if sums.colluders < policy.min_colluders:
        reasons.append(f"requires a collusion threshold of {policy.min_colluders}")
        options.insert(0, f"--min-colluders {sums.colluders}{'' if options else '`'}")
    return (
        f"its policy {' and '.join(reasons)} (to add only its share, and rely on the other sites for the rest, run "
        f"`bflnode data policy {name or 'DATASET'} {' '.join(options)})"
    )


def member_names(home: Home, accounts: Iterable[str]) -> list[str]:
    """Accounts by the names that this home has for them, or else by their short ids."""
    names = {account: name for name, account in known_names(home).items()}
    return sorted(names.get(account, account[:SHORT_ID]) for account in accounts)


def site_accounts(home: Home, terms: Terms | None) -> set[str]:
    """The present keys of the sites that a task names, as far as this home knows; empty if any member may register."""
    heirs = {key: keys[0] for keys in stored_chain_names(home).lineages for key in keys}
    return {heirs.get(site, site) for site in map(account_text, terms.sites if terms else ())}


def site_names(home: Home, terms: Terms | None) -> list[str]:
    """The `member_names` of the `site_accounts`."""
    return member_names(home, site_accounts(home, terms))


def names_text(home: Home, accounts: Iterable[str]) -> str:
    """`member_names` in a message."""
    return ", ".join(member_names(home, accounts))
