"""Programs are told the names, parameters and types that the server has."""

import inspect
import re
from collections.abc import Callable
from pathlib import Path
from typing import Any, get_type_hints

import pytest

from bflnode.node.api.methods import NodeApi
from bflnode.node.queries.dispatch import INSPECTIONS
from bflnode.node.queries.reader import Reader
from bflnode.node.rpc.methods import RpcMethods

LIVE = {
    **{name: getattr(RpcMethods, name) for name in ("status", "health", "net_info", "ban", "unban", "consensus_state")},
    **{name: getattr(RpcMethods, name) for name in ("edition", "debug_tasks", "account", "task", "result", "proof")},
    **{name: getattr(RpcMethods, name) for name in ("snapshots", "create_snapshot", "delete_snapshot", "verify")},
    "unconfirmed_txs": RpcMethods.unconfirmed_transactions,
    "broadcast_tx": RpcMethods.broadcast_transaction,
    "privacy_context": RpcMethods.privacy_context,
    "pending_work": RpcMethods.pending_work,
    "tx": RpcMethods.transaction,
    "audit": RpcMethods.audit,
    "audit_progress": RpcMethods.audit_progress,
}
"""What a running node answers itself."""

PAGE = Path(__file__).parents[3] / "docs" / "reference/json-rpc.md"


def parameters(function: Callable[..., Any]) -> dict[str, Any]:
    """Names and defaults, without what the caller doesn't give."""
    known = inspect.signature(function).parameters.values()
    return {one.name: one.default for one in known if one.name not in ("self", "queries")}


@pytest.mark.parametrize("method", sorted({**INSPECTIONS, **LIVE}.keys() - {"audit", "audit_progress"}))
def test_a_question_has_the_parameters_and_the_answer_of_its_method(method: str) -> None:
    asked, answered = getattr(NodeApi if method == "statement" else Reader, method), {**INSPECTIONS, **LIVE}[method]

    assert get_type_hints(asked)["return"] == get_type_hints(answered)["return"]
    if method != "verify":  # which says in each call whether models are aggregated again
        assert parameters(asked) == parameters(answered)


def test_the_docs_list_every_method_with_its_parameters() -> None:
    listed = re.findall(r"`(\w+)\(([^)]*)\)`", PAGE.read_text(encoding="utf-8").partition("## JSON-RPC")[2])

    assert {name: names.split(", ") if names else [] for name, names in listed} == {
        name: list(parameters(method)) for name, method in {**INSPECTIONS, **LIVE}.items()
    }
