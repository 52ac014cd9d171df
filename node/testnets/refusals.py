"""Ends a `testnet run` whose sites refuse the task, which would otherwise wait days for their approval."""

from collections.abc import Sequence

from bflnode.node.api.errors import RpcError, UnreachableError
from bflnode.node.config.home import Home
from bflnode.node.queries.reader import client_at

from .processes import NodeStatus, TestnetError

PATIENCE_S = 15.0
"""Time without a block after which a node's obstacle counts as a refusal; brief ones occur while nodes start."""


def require_enough_sites(statuses: Sequence[NodeStatus], needed: int) -> None:
    """Raise `TestnetError` with a site's reason if too few sites can take part."""
    refusals = [(node.name, reason) for node in statuses if (reason := _refusal(node))]
    if refusals and len(statuses) - len(refusals) < needed:
        name, reason = refusals[0]
        raise TestnetError(
            f"{len(refusals)} of {len(statuses)} sites cannot take part, and the task needs {needed}; {name}: {reason}"
        )


def _refusal(node: NodeStatus) -> str:
    if node.rpc is None or node.status is None or node.status["phase"] not in ("idle", "commit"):
        return ""
    try:
        with client_at(Home(node.home), node.rpc) as client:
            return client.tasks()[0].get("obstacle") or ""
    except UnreachableError, RpcError:
        return ""
