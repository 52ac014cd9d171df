"""The refusals of operations. Each front end translates them: into exit codes, public exceptions or a page."""

from bflnode.node.api.chain_types import Sent
from bflnode.node.config.home import HomeError


class OperationError(HomeError):
    """An operation was refused or has failed. The message gives the cause and the next step."""


class ArgumentError(OperationError):
    """The arguments contradict each other."""


class NotIncludedError(OperationError):
    """The node has dropped a transaction. `reason` is the rejection's code, if the node gave one."""

    def __init__(self, message: str, reason: str | None = None) -> None:
        super().__init__(message)
        self.reason = reason


class NodeStoppedError(OperationError):
    """The operation needs a running node."""


class NotReadyError(OperationError):
    """A block or a file did not arrive in time. Repeating the operation is safe."""


class StillPendingError(NotReadyError):
    """No block has included a transaction in time. `sent` is the result that a call without waiting returns."""

    def __init__(self, message: str, sent: Sent) -> None:
        super().__init__(message)
        self.sent = sent
