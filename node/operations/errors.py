"""The refusals of operations. Each front end translates them: into exit codes, public exceptions or a page."""

from bflnode.node.config.home import HomeError


class OperationError(HomeError):
    """An operation was refused or has failed. The message gives the cause and the next step."""


class ArgumentError(OperationError):
    """The arguments contradict each other."""


class NodeStoppedError(OperationError):
    """The operation needs a running node."""


class NotReadyError(OperationError):
    """A block or a file did not arrive in time. Repeating the operation is safe."""
