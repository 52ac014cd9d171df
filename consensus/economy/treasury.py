"""The founding task's requester is an account without a key. Whatever reaches it moves on to the admission pool."""

from bflnode.consensus.codec.frozen import replace
from bflnode.consensus.codec.hashing import tagged_hash
from bflnode.consensus.codec.types import AccountId, Hash
from bflnode.consensus.state.membership import add_to_pool
from bflnode.consensus.state.tables import ACCOUNTS, current_rules
from bflnode.consensus.state.workspace import Workspace


def treasury_account(genesis_beacon: Hash) -> AccountId:
    """The requester of a founding task."""
    return AccountId(tagged_hash("treasury", genesis_beacon))


def sweep_treasury(work: Workspace) -> None:
    """At the end of a block, the one with the upgrade included, move the account's balance to the pool."""
    treasury = treasury_account(work.genesis.beacon)
    account = ACCOUNTS.get(work.view, treasury)
    if account is None or not account.balance or not current_rules(work.view).refunds_to_pool:
        return
    add_to_pool(work.view, account.balance)
    ACCOUNTS.put(work.view, treasury, replace(account, balance=0))
