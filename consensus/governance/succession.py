"""The consequences of removing a key, with or without an heir: tokens, reputation, tasks, rounds and committees.

Records of finished work keep the old key. `Workspace.credit` forwards later payments to the heir or to the admission
pool, and `staking` decides when the heir is slashed.
"""

from bflnode.consensus.chain.screen_records import ScreenContext
from bflnode.consensus.chain.task import STOPPABLE, Exclusion, LearningRound, Phase, RoundClient, Task, TaskStatus
from bflnode.consensus.chain.terms import NO_BLOB
from bflnode.consensus.chain.transaction import TaskLeave
from bflnode.consensus.codec.frozen import replace
from bflnode.consensus.codec.types import AccountId, Hash
from bflnode.consensus.economy import shapley_phases
from bflnode.consensus.economy.scheduling import open_tasks
from bflnode.consensus.rounds.clustering.cluster_count import rename_replaced_keys
from bflnode.consensus.rounds.failover import dismiss
from bflnode.consensus.rounds.registration import end_task, leave
from bflnode.consensus.rounds.settlement import void
from bflnode.consensus.state.membership import (
    GOVERNANCE,
    PREDECESSORS,
    REMOVED,
    Predecessor,
    Removal,
    governance,
    is_removed,
    named_sites,
    voting_members,
)
from bflnode.consensus.state.tables import (
    ACCOUNTS,
    NO_STAKE,
    PARTICIPANTS,
    current_validators,
    participant_key,
    stake_of,
)
from bflnode.consensus.state.task_tables import REPUTATIONS, REQUESTERS, reputation_key
from bflnode.consensus.state.workspace import Workspace
from bflnode.consensus.validators.staking import refresh_validators, set_stake


def remove_account(work: Workspace, account: AccountId, heir: AccountId | None) -> None:
    """Bar a key permanently. The caller has opened the heir's account, and has checked that a validator remains."""
    _move_tokens(work, account, heir)
    refresh_validators(work)
    if heir is not None:
        PREDECESSORS.put(work.view, heir, Predecessor(account))
        _move_reputation(work, account, heir)
    for current in work.rounds:
        work.put_round(_renew_committee(work, _withdraw_client(work, current, account, heir), account))
        if current.phase is Phase.COMMIT:
            rename_replaced_keys(work, work.task(current.slot.task))
    for task in open_tasks(work.view):
        if heir is None:
            _expel_from_task(work, task, account)
        else:
            _inherit_task(work, task, account, heir)
        shapley_phases.renew_committee(work, task.id, account)
    dismiss(work, account, "removed")


def retire_validator(work: Workspace, account: AccountId) -> None:
    """Take a member that no longer validates out of all open committees and aggregator failover orders."""
    for current in work.rounds:
        work.put_round(_renew_committee(work, current, account))
    for task in open_tasks(work.view):
        is_named = task.terms is not None and account in task.terms.centres  # a named centre need not validate
        shapley_phases.renew_committee(work, task.id, account, stays_centre=is_named)
    dismiss(work, account, "retired")


def stop_task(work: Workspace, identifier: Hash, why: str = "stopped by a decision") -> None:
    """Cancel a task unless it has ended. A round past COMMIT is finished and paid first: its models may be known."""
    task, current = work.task(identifier), work.round_of(identifier)
    if current is not None:
        work.put_task(replace(task, is_cancelled=True))
        if current.phase is Phase.COMMIT:
            void(work, current, why)
    elif task.status in STOPPABLE:
        end_task(work, replace(task, is_cancelled=True), TaskStatus.CANCELLED)


def _move_tokens(work: Workspace, account: AccountId, heir: AccountId | None) -> None:
    stake, balance, totals = stake_of(work.view, account), work.balance(account), governance(work.view)
    liable_until_ms = work.context.time_ms + work.genesis.parameters.unbonding_ms if stake.total else 0
    REMOVED.put(work.view, account, Removal(work.context.height, heir, liable_until_ms))
    GOVERNANCE.put(work.view, replace(totals, removed=totals.removed + 1))
    ACCOUNTS.delete(work.view, account)
    work.credit(account, balance)
    if heir is None:
        work.put_stake(account, replace(stake, jailed_until_ms=None))
        set_stake(work, account, 0)
    else:
        work.put_stake(heir, replace(stake, is_tombstoned=False))
        work.put_stake(account, replace(NO_STAKE, is_tombstoned=stake.is_tombstoned))


def _move_reputation(work: Workspace, account: AccountId, heir: AccountId) -> None:
    """Move the account's own reputation table, and its entries in those of all requesters."""
    for key, entry in REPUTATIONS.scan(work.view):
        parties = AccountId(key[: len(account)]), AccountId(key[len(account) :])
        if account in parties:
            REPUTATIONS.delete(work.view, key)
            REPUTATIONS.put(
                work.view, reputation_key(*(heir if party == account else party for party in parties)), entry
            )
    if (requester := REQUESTERS.get(work.view, account)) is not None:
        REQUESTERS.delete(work.view, account)
        REQUESTERS.put(work.view, heir, requester)


def _expel_from_task(work: Workspace, task: Task, account: AccountId) -> None:
    participant = PARTICIPANTS.get(work.view, participant_key(task.id, account))
    if participant is not None and not participant.is_leaving:
        leave(work, account, TaskLeave(task.id))
    if task.requester == account:
        stop_task(work, task.id)
    elif work.rules.skips_removed_members:
        _expect_fewer(work, work.task(task.id))


def _expect_fewer(work: Workspace, task: Task) -> None:
    """Wait for one client fewer, if a task waits for more than its minimum and more than the remaining members.

    Of a task that names its sites, only those count as members.
    """
    accounts = named_sites(work.view, task.terms) or voting_members(work.view) or current_validators(work.view).accounts
    members = sum(not is_removed(work.view, account) for account in accounts)
    is_waiting = task.status in (TaskStatus.PROPOSED, TaskStatus.REGISTRATION)
    if is_waiting and task.awaited_clients > max(members, task.fewest_clients):
        work.put_task(replace(task, removed_members=task.removed_members + 1))


def _inherit_task(work: Workspace, task: Task, account: AccountId, heir: AccountId) -> None:
    """Hand over a registration and ownership. Counts of rounds stay with the key that the settled rounds name."""
    key = participant_key(task.id, account)
    if (participant := PARTICIPANTS.get(work.view, key)) is not None:
        PARTICIPANTS.put(work.view, key, replace(participant, is_leaving=True, reputation=0))
        unchanged = 0 if work.rules.counts_unchanged_rounds_once else participant.unchanged
        inherited = replace(participant, account=heir, included=0, unchanged=unchanged, pace_ms=0)
        PARTICIPANTS.put(work.view, participant_key(task.id, heir), inherited)
    cohort = tuple(sorted(heir if member == account else member for member in task.cohort))
    work.put_task(replace(task, requester=heir if task.requester == account else task.requester, cohort=cohort))


def _withdraw_client(
    work: Workspace, current: LearningRound, account: AccountId, heir: AccountId | None
) -> LearningRound:
    """Discard a commitment that the key can no longer open. During COMMIT the heir takes the client's place."""
    own = next((client for client in current.clients if client.account == account), None)
    if own is None or own.revealed is not None or not own.is_candidate:
        return current
    others = [client for client in current.clients if client is not own]
    left = replace(own, exclusion=Exclusion.NO_COMMIT)
    if current.phase is Phase.COMMIT:
        others, left = [_reordered(client, own) for client in others], replace(left, committed=None)
        if heir is not None:
            patience_ms = work.task(current.slot.task).specification.deadlines.commit_ms
            left = replace(own, account=heir, committed=None, patience_ms=patience_ms)
    clients = tuple(sorted((*others, left), key=lambda client: client.account))
    return replace(current, clients=clients, screen=_inherited_screen(current, account, left.account))


def _inherited_screen(current: LearningRound, account: AccountId, heir: AccountId) -> ScreenContext | None:
    """The screening context in the clients' new order. An heir has no previous round, so it trains without momentum."""
    if current.screen is None or heir == account:
        return current.screen
    sites = {client.account: site for client, site in zip(current.clients, current.screen.sites, strict=True)}
    sites[heir] = replace(sites.pop(account), previous_base=NO_BLOB)
    ordered = (replace(sites[key], position=position) for position, key in enumerate(sorted(sites)))
    return replace(current.screen, sites=tuple(ordered))


def _reordered(client: RoundClient, withdrawn: RoundClient) -> RoundClient:
    """Close the gap in the order of COMMITs, which copy detection needs to be unique."""
    if client.committed is None or withdrawn.committed is None or client.committed.order < withdrawn.committed.order:
        return client
    return replace(client, committed=replace(client.committed, order=client.committed.order - 1))


def _renew_committee(work: Workspace, current: LearningRound, account: AccountId) -> LearningRound:
    if all(member.account != account for member in current.committee):
        return current
    validators = current_validators(work.view)
    return replace(
        current,
        committee=validators.validators,
        availability=tuple(vote for vote in current.availability if vote.account in validators),
        attestations=tuple(vote for vote in current.attestations if vote.account in validators),
    )
