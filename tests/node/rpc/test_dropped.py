"""The sender of a transaction that the node accepts and later drops learns the reason."""

import pytest
import trio

from bflnode.consensus.chain.transaction import TaskPublish
from bflnode.node.api.client import RpcClient
from bflnode.node.cli.console.options import CommandError
from bflnode.node.cli.console.sending import wait_for_block
from bflnode.node.p2p.messages import FinalBlock
from bflnode.node.queries.reader import LiveReader
from bflnode.node.rpc.server import NOT_FOUND, REFUSED
from tests.consensus.economy.contract_harness import ORDER, TERMS, network, publish
from tests.node.rpc.test_server import running
from tests.node.stored_homes import home_of

CLIENT = 4
LIMIT = "limit: this account already has 4 open tasks, the maximum: wait until one has ended"


async def test_a_follower_explains_a_publication_above_the_limit(tmp_path, caplog):
    harness = network(actors=5)
    for _ in range(3):
        publish(harness, actor=CLIENT)
    fourth, fifth, sixth = (harness.sign(CLIENT, TaskPublish(ORDER, TERMS), nonce=nonce) for nonce in (3, 4, 5))
    async with running(home_of(tmp_path / "client", harness, CLIENT)) as asked:
        for transaction in (fourth, fifth, sixth):
            await asked.result("broadcast_tx", transaction=transaction.encoded.hex())
        assert (await asked.result("account"))["next_nonce"] == 6
        waiting = [await asked.result("tx", reference=one.id.hex()) for one in (fourth, fifth)]
        assert [one["awaited_nonce"] for one in waiting] == [None, 3]
        harness.block(fourth)
        await asked.node.consensus.adopt(FinalBlock(harness.blocks[-1], harness.last_commit), is_fresh=True)

        expected = f"transaction {fifth.id.hex()} was dropped: {LIMIT}"
        error = (await asked.call("tx", reference=fifth.id.hex().upper()))["error"]
        assert (error["code"], error["message"][: len(expected)]) == (NOT_FOUND, expected)
        assert error["data"] == {"reason": "limit"}
        with RpcClient(asked.url, asked.token) as client, pytest.raises(CommandError, match=f"^{expected}"):
            await trio.to_thread.run_sync(wait_for_block, LiveReader(client), fifth.id.hex())
        assert [record.levelname for record in caplog.records if LIMIT in record.getMessage()] == ["WARNING"]

        error = (await asked.call("broadcast_tx", transaction=fifth.encoded.hex()))["error"]
        assert (error["code"], error["data"]) == (REFUSED, {"reason": "limit"})
        assert error["message"].startswith(LIMIT)
        assert (await asked.result("account"))["next_nonce"] == 4  # not 6, which no block could include
