"""The approval of guests in a testnet of `testnet up --address`.

Its owner holds all validators' keys, so issuing an invitation stands for their votes. The guest's key is unknown until
it asks to join, so the inviting node signs then, and only the request that its own invitation has drafted.
"""

from collections.abc import Collection

from bflnode.consensus.codec.types import AccountId
from bflnode.node.config.home import Home
from bflnode.node.config.testnet_file import node_homes, open_testnet_file
from bflnode.node.state.decision_file import DecisionFile
from bflnode.node.stewardship.decisions import sign


def owner_homes(home: Home) -> tuple[Home, ...]:
    """All nodes of the reachable testnet that has made this home; empty for any other home, including a guest's.

    Raises:
        HomeError: the testnet's file is damaged.
    """
    if not home.is_in_testnet():
        return ()
    root = home.root.resolve()
    with open_testnet_file(root.parent) as content:
        is_owned = "address" in content["options"] and root.name in content["nodes"]
    return node_homes(root.parent) if is_owned else ()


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
