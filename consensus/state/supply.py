"""Where all tokens are, and that only the genesis and decisions make any."""

from bflnode.consensus.chain.genesis import Genesis

from .membership import governance
from .tables import ACCOUNTS, ADMISSION_POOL, STAKES, SUPPLY, TASKS, all_tasks
from .tree import Changes, StateReader


def assert_supply(genesis: Genesis, reader: StateReader) -> None:
    """Assert that free + bonded + unbonding + pool + escrows = supply over the whole state."""
    supply = SUPPLY.get(reader)
    assert supply is not None, "every state has a supply"
    found = money(reader)
    issued = genesis.supply + governance(reader).minted
    assert sum(found.values()) == supply.amount == issued, (found, supply.amount, issued)


def money(reader: StateReader) -> dict[str, int]:
    """Micro-tokens in a state by where they are: free, bonded, unbonding, pool, escrow."""
    stakes = [stake for _, stake in STAKES.scan(reader)]
    pool = ADMISSION_POOL.get(reader)
    assert pool is not None, "every state has an admission pool"
    bonded = sum(stake.bonded for stake in stakes)
    return {
        "free": sum(account.balance for _, account in ACCOUNTS.scan(reader)),
        "bonded": bonded,
        "unbonding": sum(stake.total for stake in stakes) - bonded,
        "pool": pool.amount,
        "escrow": sum(task.escrow for task in all_tasks(reader)),
    }


def money_under(reader: StateReader, changes: Changes) -> int:
    """Micro-tokens under the changed keys, less the supply if it is among them: no block may change this sum."""
    total = 0
    for key in changes:
        if key.startswith(ACCOUNTS.prefix):
            account = ACCOUNTS.get(reader, key[len(ACCOUNTS.prefix) :])
            total += 0 if account is None else account.balance
        elif key.startswith(TASKS.prefix):
            task = TASKS.get(reader, key[len(TASKS.prefix) :])
            total += 0 if task is None else task.escrow
        elif key == ADMISSION_POOL.key:
            pool = ADMISSION_POOL.get(reader)
            total += 0 if pool is None else pool.amount
        elif key == SUPPLY.key:
            supply = SUPPLY.get(reader)
            total -= 0 if supply is None else supply.amount
        elif key.startswith(STAKES.prefix):
            stake = STAKES.get(reader, key[len(STAKES.prefix) :])
            total += 0 if stake is None else stake.total
    return total
