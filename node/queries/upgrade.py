"""What a chain's edition is, and which validators could follow a later one, as JSON-ready values.

What belongs here: formatting. The rule is in `bflnode.consensus.governance.upgrade`, approvals are
`bflnode.node.membership.decisions.upgrades`'.
"""

from collections.abc import Mapping
from typing import TYPE_CHECKING

from bflnode.consensus.chain.edition import LATEST_EDITION
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.codec.types import AccountId
from bflnode.consensus.state.membership import voting_members
from bflnode.consensus.state.tables import current_edition, current_validators
from bflnode.node.api import chain_types

from .chain_queries import ChainQueries

if TYPE_CHECKING:
    from bflnode.node.runtime.node import Node


def edition(queries: ChainQueries) -> chain_types.Edition:
    """The chain's edition, the latest one that this version knows, and who votes.

    `knows_latest` says whether a validator's node can follow the latest edition; None where that isn't known.
    """
    return _edition(queries, {})


async def live_edition(node: "Node", queries: ChainQueries) -> chain_types.Edition:
    """The same, with what the peers say of themselves."""
    return _edition(queries, await node.peers.protocols())


def _edition(queries: ChainQueries, protocols: Mapping[AccountId, int]) -> chain_types.Edition:
    from bflnode.node.p2p.about import oldest_protocol

    state, own = queries.sources.state, queries.account_id
    validators = current_validators(state)
    needed = oldest_protocol(LATEST_EDITION)
    known = {account: protocol >= needed for account, protocol in protocols.items()}
    known[own] = True
    members = voting_members(state)

    def voter(account: AccountId) -> chain_types.Voter:
        stake, knows_latest = validators.stake_of(account), known.get(account)
        return {
            "account": account_text(account),
            "stake": stake,
            "is_own": account == own,
            "knows_latest": knows_latest,
        }

    return {
        "edition": current_edition(state),
        "latest_edition": LATEST_EDITION,
        "height": queries.sources.store.tip().height,
        "chain_id": queries.sources.store.genesis.chain_id.hex(),
        "stake": validators.total,
        "validators": [voter(account) for account in validators.accounts],
        "members": None if members is None else [voter(account) for account in members],
    }
