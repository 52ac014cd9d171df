"""Refuses a running node that is too old for this program, such as one that was not restarted after an update."""

import re
from typing import Any

from .client import TIMEOUT_S, RpcClient, TokenSource
from .errors import OutdatedNodeError

OLDEST_NODE_VERSION = (0, 13)
"""The last release, which is the oldest that this program is tested with."""


class CheckedClient(RpcClient):
    """An `RpcClient` that checks the node's version before its first request."""

    def __init__(self, url: str, token: TokenSource = None, *, version: str | None = None, remedy: str = "") -> None:
        """Prepare the connection; nothing is sent yet.

        Args:
            url: of the node's RPC.
            token: the node's RPC token.
            version: the node's version if it is known, which saves a `status` request.
            remedy: how to restart a node whose home is on this machine.
        """
        super().__init__(url, token)
        self._version = version
        self._remedy = remedy or "update it, and restart it"

    def call(self, method: str, *, timeout_s: float | None = TIMEOUT_S, **params: Any) -> Any:
        """`RpcClient.call`, which also raises `OutdatedNodeError`."""
        status = None
        if self._version is None:
            status = super().call("status")
            self._version = str(status.get("version")) if isinstance(status, dict) else ""
        release = re.match(r"(\d{1,9})\.(\d{1,9})", self._version)
        if release and (int(release[1]), int(release[2])) < OLDEST_NODE_VERSION:
            raise OutdatedNodeError(
                f"the running node has version {release[0]}, but this program needs "
                f"{'.'.join(map(str, OLDEST_NODE_VERSION))} or later: {self._remedy}"
            )
        if status is not None and method == "status" and not params:
            return status
        return super().call(method, timeout_s=timeout_s, **params)
