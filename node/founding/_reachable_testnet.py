"""Recognises the genesis of a testnet that takes guests from other machines."""

from bflnode.consensus.chain.genesis import Genesis


def is_reachable_testnet(genesis: Genesis) -> bool:
    """Whether a genesis has a task and no admission key. That of `found --name`, and a continued one, has no task."""
    return bool(genesis.tasks) and not genesis.has_admission_key
