"""A node whose RPC answers, for who attacks it."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest
import trio

from bflnode.node.config.settings import change_settings
from bflnode.node.rpc import server as rpc
from tests.node.nodes import opened
from tests.node.rpc.test_server import two_accounts


@pytest.fixture
async def served(tmp_path: Path) -> AsyncIterator[int]:
    home, _ = two_accounts(tmp_path / "served")
    change_settings(home, {"rpc": {"public_queries": True}})
    async with opened([home]) as [node], trio.open_nursery() as nursery:
        url: str = await nursery.start(rpc.serve, node)
        yield int(url.rsplit(":", 1)[1])
        nursery.cancel_scope.cancel()
