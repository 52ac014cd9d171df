"""Tells the user when a query's answer may be older than the network's state."""

from contextlib import suppress
from typing import TYPE_CHECKING

from .output import notify

if TYPE_CHECKING:
    from bflnode.node.queries.reader import Reader

_LAGGING = {
    "no-peers": "has no peers",
    "syncing": "is catching up",
    "no-blocks-to-be-had": "cannot get new blocks",
    "removed": "is no longer a member",
}
"""The causes in `health` that keep a running node behind the network."""


def warn_if_stale(reader: "Reader", as_json: bool) -> None:
    """Print a note on standard error if the node is stopped or lags. Programs that ask for JSON use `health`."""
    if not as_json and (state := _lagging_state(reader)):
        notify(f"? the node {state}, so the network may be further on")


def _lagging_state(reader: "Reader") -> str:
    from bflnode.node.api.errors import RpcError

    if not reader.is_running:
        return "is stopped"
    with suppress(RpcError):  # the note must not fail a query that has its answer
        return next((_LAGGING[one["cause"]] for one in reader.health()["findings"] if one["cause"] in _LAGGING), "")
    return ""
