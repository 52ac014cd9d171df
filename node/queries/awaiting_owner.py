"""Lists the tasks and decisions that await the owner, with their dashboard URLs. Nothing here derives from data."""

from dataclasses import dataclass
from typing import Literal

from bflnode.node.api.chain_types import Status
from bflnode.node.api.decision_types import Decisions
from bflnode.node.config.home import Home
from bflnode.node.config.settings import Configuration
from bflnode.node.membership.decisions.pending import awaits_signature, decision_key, stored_decisions

INBOX_PATH = "/steward"


@dataclass(frozen=True, slots=True)
class Waiting:
    """One task or decision.

    Attributes:
        key: a task's hexadecimal id, or a decision's code without spaces.
        name: a task's name, which another member chose; or "Decision N".
        path: the path of its page.
    """

    kind: Literal["task", "decision"]
    key: str
    name: str
    path: str


def waiting(home: Home, status: Status, chain: Decisions) -> list[Waiting]:
    """The pending tasks, then the decisions that lack this member's signature. Reads files.

    Args:
        home: the node's home.
        status: the answer of the RPC method `status`.
        chain: the answer of the RPC method `decisions`.
    """
    tasks = [Waiting("task", one["task"], one["name"], task_path(one["task"])) for one in status["pending_tasks"]]
    return tasks + [
        Waiting("decision", decision_key(file), f"Decision {file.decision.number}", decision_path(decision_key(file)))
        for file in stored_decisions(home, chain).files
        if awaits_signature(home, chain, file)
    ]


def task_path(task: str) -> str:
    """The page that shows a task for approval while it is open, and its result afterwards."""
    return f"{INBOX_PATH}/tasks/{task}"


def decision_path(key: str) -> str:
    """The page of a pending decision."""
    return f"{INBOX_PATH}/decisions/{key}"


def page_url(configuration: Configuration, rpc_address: str, path: str) -> str:
    """The URL of a page for a browser: under `dashboard.public_url`, or else under the node's RPC address."""
    local = rpc_address.replace("://0.0.0.0:", "://127.0.0.1:").replace("://[::]:", "://[::1]:")
    return f"{configuration.dashboard.public_url or local}{path}"
