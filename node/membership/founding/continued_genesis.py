"""The genesis that continues a halted chain: a pure function of its last final state and the remaining founders."""

from collections.abc import Collection
from dataclasses import replace

from bflnode.consensus.chain.block import Validator
from bflnode.consensus.chain.edition import LATEST_EDITION
from bflnode.consensus.chain.genesis import (
    MAX_GENESIS_BYTES,
    MAX_PAST_BYTES,
    Genesis,
    GenesisAccount,
    GenesisOffer,
    Origin,
)
from bflnode.consensus.chain.past import with_past_tasks
from bflnode.consensus.codec.encoding import MAX_ITEMS
from bflnode.consensus.codec.types import AccountId
from bflnode.consensus.economy.scheduling import open_tasks
from bflnode.consensus.economy.shapley_phases import due_payment
from bflnode.consensus.economy.treasury import treasury_account
from bflnode.consensus.governance.votes import can_decide, carried_members, decision_votes, electorate
from bflnode.consensus.state.membership import STAKE_OFFERS, voting_members
from bflnode.consensus.state.supply import money
from bflnode.consensus.state.tables import ACCOUNTS, STAKES, current_validators
from bflnode.consensus.state.tree import StateReader
from bflnode.consensus.state.workspace import BlockContext, Workspace
from bflnode.node.support.formatting import percent, short
from bflnode.storage.chain_store import Tip

from .genesis import FoundingError
from .past_tasks import inherited_tasks


def continued_genesis(
    old: Genesis, tip: Tip, state: StateReader, founders: Collection[AccountId], lost: Collection[AccountId] = ()
) -> Genesis:
    """Carry accounts, votes, the supply and spent privacy over. Only founders keep stake; open tasks are refunded.

    The vote and stake of each `lost` member become an offer, so the founders cannot silence a member that still runs.
    The beacon and the retired admission key stay, because they tie the genesis file to its first founders.

    Raises:
        FoundingError: these founders cannot stop the old chain, or do not need a new one.
    """
    stakes = electorate(state)
    for account in founders:
        if stakes.get(account, 0) < old.parameters.minimum_stake:
            raise FoundingError(f"{short(account.hex())} has no stake: leave it out, it keeps its account anyway")
    require_third(state, founders)
    validators, voting = tuple(Validator(one, stakes[one]) for one in sorted(founders)), current_validators(state)
    bonded = sum(validator.stake for validator in validators)
    offers = _offers(old, state, founders, lost)
    if can_decide(state, founders, lost) and voting.is_quorum(voting.weight_of(founders)):
        raise FoundingError(
            "these founders hold more than two thirds of the stake and need no new chain: start their nodes, and use "
            "`bflnode invite NAME --replace` or `bflnode decision draft --remove`. If lost keys block those decisions, "
            "name each of their members with --lost"
        )
    accounts = _balances(old, state, {*founders, *(offer.account for offer in offers if offer.stake)})
    parameters = old.parameters
    if parameters.propose_timeout_ms <= parameters.block_interval_ms:  # earlier editions allowed it
        parameters = replace(parameters, block_interval_ms=parameters.propose_timeout_ms // 2)
    genesis = replace(
        old,
        time_ms=tip.time_ms,
        parameters=parameters,
        accounts=accounts,
        validators=validators,
        members=carried_members(state, founders, lost),
        offers=offers,
        queue=(),
        admission_pool=sum(money(state).values()) - bonded - sum(entry.balance for entry in accounts),
        tasks=(),
        edition=LATEST_EDITION,
        origin=Origin(old.chain_id, tip.height, tip.block_id, old.first_edition),
    )
    if len(accounts) > MAX_ITEMS:
        raise FoundingError(f"a genesis holds {MAX_ITEMS} accounts, and this chain has more: found a new network")
    genesis = with_past_tasks(genesis, inherited_tasks(old, state, [entry.account for entry in accounts]))
    if len(genesis.past) > MAX_PAST_BYTES or len(genesis.without_past.to_bytes()) > MAX_GENESIS_BYTES:
        raise FoundingError("the chain's tasks do not fit into a genesis: found a new network")
    return genesis


def require_third(state: StateReader, signers: Collection[AccountId]) -> None:
    """Check that the chain cannot finalise without these signers; raises `FoundingError`."""
    voting = current_validators(state)
    if not voting.exceeds_third(voting.weight_of(signers)):
        raise FoundingError(
            f"the founders hold {percent(voting.weight_of(signers) / voting.total)} of the voting stake, and need "
            "more than a third so that the old chain cannot go on: add founders, or found a new network"
        )


def _offers(
    old: Genesis, state: StateReader, founders: Collection[AccountId], lost: Collection[AccountId]
) -> tuple[GenesisOffer, ...]:
    """The offers that are still open, and the seats of the lost members."""
    offers = {AccountId(key): offer.amount for key, offer in STAKE_OFFERS.scan(state)}
    votes, stakes = decision_votes(state), electorate(state)
    for account in sorted(set(lost) - offers.keys()):
        if account in founders or account not in votes:
            raise FoundingError(f"{short(account.hex())} is a founder, or has no vote: leave it out of --lost")
        if stakes.get(account, 0) >= old.parameters.minimum_stake:
            offers[account] = stakes[account]
        elif voting_members(state) is not None:
            offers[account] = 0
    return tuple(GenesisOffer(account, offers[account]) for account in sorted(offers))


def _balances(old: Genesis, state: StateReader, seated: Collection[AccountId]) -> tuple[GenesisAccount, ...]:
    """The free tokens. The bonded stake of the `seated` accounts stays bonded, or waits in the pool."""
    work = Workspace(old, BlockContext(0, 0, 0, min(seated)), state)
    for key, stake in STAKES.scan(state):
        work.credit(AccountId(key), stake.total - (stake.bonded if key in seated else 0))
    for task in open_tasks(state):
        work.credit(task.requester, task.escrow - task.reserved)
        if task.reserved:
            for account, share in due_payment(state, task, task.reserved, None)[1].items():
                work.credit(account, share.amount)
    ACCOUNTS.delete(work.view, treasury_account(old.beacon))
    return tuple(GenesisAccount(AccountId(key), account.balance) for key, account in ACCOUNTS.scan(work.view))
