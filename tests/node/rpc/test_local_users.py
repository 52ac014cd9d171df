"""Another user of the node's machine is not the owner of its data."""

import json
import os
import socket
from http.client import HTTPConnection
from urllib.parse import urlsplit

import pytest
import trio

from bflnode.node.rpc.access import token_of
from bflnode.node.rpc.server import serve
from tests.node.nodes import running, until_done
from tests.node.privacy.sites import founded

NOBODY = 65534


def journal(address, user, **headers):
    connection = HTTPConnection(address.hostname, address.port)
    connection.sock = socket.socket()
    os.fchown(connection.sock.fileno(), user, -1)
    connection.sock.connect((address.hostname, address.port))
    body = json.dumps({"jsonrpc": "2.0", "id": 1, "method": "journal", "params": {}})
    try:
        connection.request("POST", "/", body, {"Content-Type": "application/json", **headers})
        return json.load(connection.getresponse())["result"]
    finally:
        connection.close()


@pytest.mark.slow
@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a socket to another user")
async def test_another_local_user_needs_the_token_for_local_metrics(tmp_path):
    [home] = founded(tmp_path, settings="rounds = 1")
    async with running([home], training={"control": False}) as [node], trio.open_nursery() as nursery:
        await until_done([node])
        address = urlsplit(await nursery.start(serve, node))
        token = {"Authorization": f"Bearer {token_of(home)}"}
        answers = await trio.to_thread.run_sync(
            lambda: [journal(address, 0), journal(address, NOBODY), journal(address, NOBODY, **token)]
        )
        nursery.cancel_scope.cancel()
    assert list(map(len, answers)) == [1, 0, 1]
