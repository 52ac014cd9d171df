"""Errors about a question to a node; their message is one line for the person who asked.

Here and not beside their raisers, so that the command line can name them without loading what raises them.
"""

from typing import Any

NOT_FOUND, REFUSED, STORAGE_FAILED, FORBIDDEN = -32001, -32002, -32003, -32004
"""Our RPC codes: what was asked for isn't there; a transaction was refused (`data.reason`); the disk is at fault; it
takes the home's token."""

METHOD_NOT_FOUND = -32601
"""JSON-RPC's code for an unknown method."""

INVALID_PARAMS = -32602
"""JSON-RPC's code for parameters that a method does not take."""

NO_TASKS = (
    "this node knows no tasks yet. `bflnode status` shows whether it is stopped, behind or still awaiting admission; "
    "if not, publish a task with `bflnode task publish`"
)


class QuestionError(Exception):
    """A node was asked, and there is no answer: any of the errors below."""


class InspectionError(QuestionError):
    """What was asked for isn't there, or is not named clearly. The message says what there is instead."""


class DroppedError(InspectionError):
    """The node has dropped the transaction. `reason` is the rejection's code if a block made it invalid."""

    def __init__(self, message: str, reason: str | None = None) -> None:
        super().__init__(message)
        self.reason = reason


class ParameterError(QuestionError):
    """Parameters that a method doesn't take. The message says which, and which it takes."""


class ForbiddenError(QuestionError):
    """Who asks may not have this done. The message says what it takes."""


class UnreachableError(QuestionError):
    """No node answers. The message says what to do."""


class ElsewhereError(UnreachableError):
    """The node runs in another container, where its address leads to it; here it doesn't."""


class OutdatedNodeError(QuestionError):
    """The running node is too old for this program. The message says how to restart it."""


class RpcError(QuestionError):
    """The node's answer is an error.

    Attributes:
        code: JSON-RPC's, or one of ours above.
        data: details, such as the reason for which a transaction was refused.
    """

    def __init__(self, code: int, message: str, data: Any = None) -> None:
        self.code = code
        self.data = data
        super().__init__(message)


def missing_manifest(task_name: str) -> InspectionError:
    """The error for a manifest that has not arrived."""
    return InspectionError(
        f"the manifest of task {task_name} is not stored on this node yet: let the node run until it has fetched the "
        "file from its peers, then try again"
    )
