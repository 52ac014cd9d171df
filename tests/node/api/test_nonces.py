"""A command or a page whose nonce another transaction of the account uses first still succeeds, and pays once."""

import json

import pytest
import trio

from bflnode.consensus.chain.transaction import Transaction, Transfer, sign_transaction
from bflnode.consensus.state.tables import ABSTENTIONS, ACCOUNTS
from bflnode.node.api.nonces import MAX_ATTEMPTS
from bflnode.node.bft import mempool
from bflnode.node.dashboard.forms import Fields
from bflnode.node.dashboard.steward import _ThreadReader
from bflnode.node.dashboard.steward_actions import StewardActions
from bflnode.node.rpc import server
from bflnode.node.rpc.methods import RpcMethods
from tests.node.command_line import complaint
from tests.node.nodes import by_command, running, small_network, until

AMOUNT = 10_000
TASK = """
name = "ages"
reward = 0.001
participants = 3
analysis = "describe"
columns = ["age"]
[schema]
version = 2
[schema.columns]
age = { centre = 55, scale = 10 }
"""


class Payer:
    """The only validator of a network, which pays a client that is offline."""

    def __init__(self, node, payee):
        self.node, self.payee, self.rivals = node, payee, []
        self.start = ACCOUNTS.get(node.chain.tree, payee).balance

    def lose_nonces(self, monkeypatch, times, is_included):
        """Before each of the next broadcasts, a transfer of one micro-token with the same nonce waits or is final."""
        node, call = self.node, RpcMethods.call

        async def overtaken(methods, method, params):
            if method == "broadcast_tx" and len(self.rivals) < times:
                nonce = Transaction.from_bytes(bytes.fromhex(params["transaction"]), max_bytes=10_000).nonce
                rival = sign_transaction(node.key, node.chain.genesis.chain_id, Transfer(self.payee, 1), nonce=nonce)
                self.rivals.append(rival)
                node.relay.submit(rival)
                if is_included:
                    await until(node, lambda: node.mempool.was_included(rival.id))
            return await call(methods, method, params)

        monkeypatch.setattr(RpcMethods, "call", overtaken)

    async def pay(self):
        return await by_command(self.node, "transfer", "--to", self.payee.hex(), "--amount", AMOUNT / 10**6)

    def paid(self):
        return ACCOUNTS.get(self.node.chain.tree, self.payee).balance - self.start


@pytest.fixture
async def payer(tmp_path):
    validator, client = small_network(tmp_path, validators=1, clients=1).homes
    async with running([validator], tasks={"automatic": False}) as [node]:
        yield Payer(node, client.load_account())


@pytest.mark.parametrize("is_included", [True, False])
async def test_a_transfer_is_signed_again_and_paid_once(payer, monkeypatch, is_included):
    monkeypatch.setattr(mempool, "drop_message", lambda _: "in another wording")
    monkeypatch.setattr(server, "refusal_message", lambda _: "in another wording")
    payer.lose_nonces(monkeypatch, 2, is_included)
    for payments in (1, 2):  # the second command is a new payment, and does not resume the first
        result = await payer.pay()
        assert (result.exit_code, payer.paid()) == (0, payments * AMOUNT + 2), result.output


@pytest.mark.slow
async def test_a_command_gives_up_without_paying_and_can_be_repeated(payer, monkeypatch):
    payer.lose_nonces(monkeypatch, MAX_ATTEMPTS, is_included=False)
    assert "repeat the command" in complaint(await payer.pay(), 1)
    assert payer.paid() == MAX_ATTEMPTS
    assert ((await payer.pay()).exit_code, payer.paid()) == (0, AMOUNT + MAX_ATTEMPTS)


@pytest.mark.parametrize("is_included", [True, False])
async def test_a_stewards_abstention_is_signed_again(payer, tmp_path, monkeypatch, is_included):
    node = payer.node
    (tmp_path / "task.toml").write_text(TASK)
    published = await by_command(node, "task", "publish", tmp_path / "task.toml", "--yes", "--json")
    task = json.loads(published.stdout)["id"]
    payer.lose_nonces(monkeypatch, 1, is_included)
    actions = StewardActions(node.home, _ThreadReader(RpcMethods(node, "").call))
    await trio.to_thread.run_sync(actions.reject, task, Fields(abstain="on"))
    assert [one.account for _, one in ABSTENTIONS.scan(node.chain.tree, bytes.fromhex(task))] == [node.key.account]


async def test_a_transfer_that_times_out_prints_its_transaction_as_json(payer, monkeypatch):
    command = ("transfer", payer.payee.hex(), AMOUNT / 10**6)
    with monkeypatch.context() as patch:
        patch.setattr("bflnode.node.cli.console.sending.WAIT_S", 0)
        results = [await by_command(payer.node, *command, *flags) for flags in (["--json"], ["--json"], [])]
    paid = json.loads((await by_command(payer.node, *command, "--json")).stdout)

    assert [(one.exit_code, "still pending" in one.stderr) for one in results] == [(5, True)] * 3
    first, second = (json.loads(one.stdout) for one in results[:2])
    assert first == {"id": paid["id"], "status": "waiting", "is_resumed": False, "to": paid["to"], "amount": AMOUNT}
    assert (second["id"], second["is_resumed"], second["sent_ms"]) == (paid["id"], True, paid["sent_ms"])
    assert (results[2].stdout, payer.paid()) == ("", AMOUNT)
