"""A signer in this process, on a home whose key was moved to it."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import trio

from bflnode.consensus.chain.genesis import Genesis
from bflnode.consensus.codec.keys import SecretKey
from bflnode.node.config.home import Home
from bflnode.node.keys.remote_signer import RemoteKey
from bflnode.node.signer.moving import move_key
from bflnode.node.signer.service import run_signer, socket_path
from tests.node.stored_homes import home_with
from tests.waiting import DEADLINE_S


def moved_key(folder: Path, genesis: Genesis, key: SecretKey) -> tuple[Home, Home, RemoteKey]:
    """The homes of a node and of its signer, and the key as the node has it."""
    node, signer = home_with(folder / "node", genesis, key), Home(folder / "signer")
    return node, signer, move_key(node, signer)


@asynccontextmanager
async def signing(home: Home) -> AsyncIterator[None]:
    """The signer runs, and answers."""
    async with trio.open_nursery() as nursery:
        nursery.start_soon(run_signer, home)
        with trio.fail_after(DEADLINE_S):
            while not socket_path(home).exists():  # noqa: ASYNC110 - a file tells nobody
                await trio.sleep(0.005)
        yield
        nursery.cancel_scope.cancel()
