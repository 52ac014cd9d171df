"""The approval of guests in a testnet of `testnet up --address`.

Its owner holds all validators' keys, so issuing an invitation stands for their votes. The guest's key is unknown until
it asks to join, so the inviting node signs then, and only the request that its own invitation has drafted.
"""

from collections.abc import Collection

from bflnode.consensus.codec.types import AccountId
from bflnode.node.chain.decision_file import DecisionFile
from bflnode.node.config.home import Home
from bflnode.node.config.testnet_file import owner_homes
from bflnode.node.membership.decisions.review import sign


def approved_by_owner(home: Home, request: DecisionFile, voters: Collection[AccountId]) -> DecisionFile:
    """The request with the signature of each of the owner's voters; unchanged outside a reachable testnet.

    Raises:
        HomeError: a key cannot be read.
    """
    missing = set(voters) - {approval.account for approval in request.decision.approvals}
    for owned in owner_homes(home):
        if owned.load_account() in missing:
            request = sign(owned, request, [owned.account_key_file])
    return request
