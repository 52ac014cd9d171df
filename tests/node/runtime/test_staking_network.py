"""Stake on a running network: an equivocator is slashed, a newcomer bonds and votes, an absent validator is jailed."""

from collections.abc import Callable
from contextlib import AsyncExitStack
from dataclasses import replace
from pathlib import Path

import pytest
import trio

from bflnode.consensus.chain.block import NIL, VoteKind, sign_vote
from bflnode.consensus.chain.edition import LATEST_EDITION
from bflnode.consensus.chain.genesis import Parameters
from bflnode.consensus.chain.transaction import Bond, Transfer, Unjail
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.codec.types import AccountId, BlockId
from bflnode.consensus.ledger import assert_supply
from bflnode.consensus.state.tables import ACCOUNTS, current_validators, stake_of
from bflnode.consensus.validators.staking import ValidatorStatus, validator_status
from bflnode.node.bft import unjailing
from bflnode.node.p2p.messages import VOTES
from bflnode.node.queries.chain_queries import ChainQueries, Sources
from bflnode.node.runtime.node import Node
from bflnode.node.testnets import homes as testnet_homes
from bflnode.node.testnets.homes import STAKE, add_node
from tests.node.networks import eventually
from tests.node.nodes import by_command, going, opened, send, small_network, until
from tests.node.old_networks import old_network
from tests.node.strangers import stranger_of
from tests.waiting import DEADLINE_S

IDLE = {"enabled": False}
"""Nodes that agree and don't train."""


def network(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, edition: int = LATEST_EDITION, **changes: int
) -> testnet_homes.Testnet:
    original: Callable[[int], Parameters] = testnet_homes.local_parameters
    monkeypatch.setattr(testnet_homes, "local_parameters", lambda count: replace(original(count), **changes))  # type: ignore[arg-type]  # by name
    return small_network(tmp_path, validators=4) if edition == LATEST_EDITION else old_network(tmp_path, edition, 4)


def standing_at(node: Node, account: AccountId) -> ValidatorStatus:
    return validator_status(node.chain.tree, account)


def inspector(node: Node) -> ChainQueries:
    return ChainQueries(Sources(node.chain.store, node.chain.tree, node.blobs, node.journal, node.key.account))


@pytest.mark.slow
async def test_an_equivocator_is_caught_by_one_node_and_slashed_by_all(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """Its two votes reach a single node; afterwards its own node says what has happened."""
    net = network(tmp_path, monkeypatch)
    *honest, last = net.homes
    key = last.load_account_key()
    async with opened(honest, training=IDLE) as nodes, going(nodes):
        chain_id = nodes[0].chain.genesis.chain_id
        async with stranger_of(nodes[0], key=key) as liar:
            height = nodes[0].chain.height + 1
            for block_id in (NIL, BlockId(bytes([7]) * 32)):
                vote = sign_vote(key, chain_id, VoteKind.PREVOTE, height, 0, block_id)
                liar.push(VOTES, vote.to_bytes())
            for node in nodes:
                await until(node, lambda node=node: standing_at(node, key.account) is ValidatorStatus.TOMBSTONED)  # type: ignore[misc]  # a default binds the loop's value
        for node in nodes:
            assert stake_of(node.chain.tree, key.account).bonded == STAKE // 2
            assert len(current_validators(node.chain.tree)) == 3
            assert_supply(node.chain.genesis, node.chain.tree)
        [offence] = inspector(nodes[1]).evidence()
        assert (offence["account"], offence["kind"]) == (account_text(key.account), "double-sign")
        assert offence["reporter"] == account_text(nodes[0].key.account)
        assert offence["evidence"]["height"] == height
        await send(nodes[1], Transfer(nodes[1].key.account, 1))
        await eventually(lambda: not len(nodes[0].evidence_pool) and not list(honest[0].evidence.iterdir()))
        async with opened([last], training=IDLE) as [late], going([late]):
            await until(late, lambda: standing_at(late, key.account) is ValidatorStatus.TOMBSTONED)
            assert "tombstoned: this account signed two different messages" in caplog.text
            assert inspector(late).status()["standing"] == "tombstoned"


@pytest.mark.slow
async def test_a_newcomer_bonds_and_then_signs_blocks(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    net = network(tmp_path, monkeypatch)
    _, home = add_node(net)
    async with (
        opened(net.homes, training=IDLE) as nodes,
        opened([home], training=IDLE) as [late],
        going([*nodes, late]),
    ):
        own = late.key.account
        await until(late, lambda: ACCOUNTS.get(late.chain.tree, own) is not None)
        assert standing_at(late, own) is ValidatorStatus.NONE
        await send(late, Bond(STAKE))
        assert standing_at(late, own) is ValidatorStatus.ACTIVE
        await until(nodes[0], lambda: current_validators(nodes[0].chain.tree).stake_of(own) == STAKE)
        index = current_validators(late.chain.tree).index_of(own)
        with trio.fail_after(DEADLINE_S):
            while index not in {entry.index for entry in nodes[0].chain.tip_commit.signatures}:
                await send(nodes[0], Transfer(own, 1))


@pytest.mark.parametrize("is_automatic", [False, True])
@pytest.mark.slow
async def test_a_stopped_validator_is_jailed_comes_back_and_unjails(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, is_automatic: bool
) -> None:
    monkeypatch.setattr(unjailing, "STABLE_S", 0.5 if is_automatic else DEADLINE_S)
    monkeypatch.setattr(unjailing, "POLL_S", 0.1)
    # Later editions do not jail one of four validators.
    net = network(
        tmp_path, monkeypatch, edition=4, attendance_window=6, missed_to_jail=5, jail_ms=1_000, heartbeat_ms=500
    )
    *staying, sleeper = net.homes
    account = sleeper.load_account_key().account
    async with AsyncExitStack() as stack:
        nodes = await stack.enter_async_context(opened(staying, training=IDLE))
        await stack.enter_async_context(going(nodes))
        for node in nodes:
            await until(node, lambda node=node: standing_at(node, account) is ValidatorStatus.JAILED)  # type: ignore[misc]  # a default binds the loop's value
        assert len(current_validators(nodes[0].chain.tree)) == 3
        assert stake_of(nodes[0].chain.tree, account).bonded == STAKE
        [late] = await stack.enter_async_context(opened([sleeper], training=IDLE))
        await stack.enter_async_context(going([late]))
        await until(late, lambda: standing_at(late, account) is ValidatorStatus.JAILED)
        assert "jailed for missing 5 of 6 commits" in caplog.text
        assert "unjail" in inspector(late).validator()["advice"]
        until_ms = stake_of(late.chain.tree, account).jailed_until_ms
        assert until_ms is not None
        await until(late, lambda: late.chain.tip_time_ms >= until_ms)
        if is_automatic:
            await until(late, lambda: standing_at(late, account) is ValidatorStatus.ACTIVE)
            assert "is in block" in (await by_command(late, "validator", "unjail")).stdout
        else:
            await eventually(lambda: [finding.cause for finding in late.watch.look()] == ["jailed"])
            assert [finding.cause for finding in nodes[0].watch.warnings()] == ["peer-jailed", "task-outdated"]
            await send(late, Unjail())
        assert standing_at(late, account) is ValidatorStatus.ACTIVE
        signed = current_validators(late.chain.tree).index_of(account)
        await until(nodes[0], lambda: signed in {entry.index for entry in nodes[0].chain.tip_commit.signatures})
