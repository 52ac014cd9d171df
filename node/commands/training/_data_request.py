"""The options of `task publish` that concern this node's own dataset."""

from collections.abc import Mapping
from typing import Any

from bflnode.node.commands.datasets._dataset_question import ask_dataset
from bflnode.node.commands.datasets.data_inheritance import has_terminal
from bflnode.node.operations._own_dataset import DataRequest


def data_request(approval: Mapping[str, Any], *, is_approving: bool, may_ask: bool) -> DataRequest:
    """`approval` has the arguments for `task approve`."""
    ask = ask_dataset if may_ask and has_terminal() else None
    return DataRequest(approval["name"], is_approving, asks_owner=is_approving, ask=ask)
