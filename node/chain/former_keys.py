"""Finds the keys under which a member took part before it was removed and admitted again.

Consensus links a replaced key to its heir, but a removed key to nobody. Only the member's name connects the two
admissions, so a name keeps its privacy history even if it passes to another organisation.
"""

from collections.abc import Mapping

from bflnode.consensus.codec.types import AccountId
from bflnode.consensus.state.membership import DECISIONS, current_key, is_removed, lineage
from bflnode.consensus.state.tree import StateReader
from bflnode.node.config.account_names import namesakes


def former_keys(state: StateReader, account: AccountId, founders: Mapping[str, AccountId]) -> tuple[AccountId, ...]:
    """All keys of the removed members that had an account's name before it, newest first.

    Only the name under which the account was admitted counts, so a later decision cannot give it another's history.
    """
    own = lineage(state, account)
    if any(founder in own for founder in founders.values()):
        return ()
    named = list(founders.items())
    for _, decision in DECISIONS.scan(state):
        for action in decision.actions:
            if action.name and action.account in own:
                holders = (current_key(state, key) for name, key in reversed(named) if namesakes(action.name, [name]))
                removed = (holder for holder in holders if is_removed(state, holder) and holder not in own)
                return tuple(dict.fromkeys(key for holder in removed for key in lineage(state, holder)))
            if action.name:
                named.append((action.name, action.account))
    return ()
