"""A private network after a decision has removed a member."""

import json
from dataclasses import replace
from pathlib import Path

import pytest

from bflnode.consensus.chain.edition import LATEST_EDITION
from bflnode.consensus.chain.transaction import Action, ActionKind, Approval, Decide, sign_transaction
from bflnode.consensus.codec.blob import manifest_of
from bflnode.consensus.codec.keys import account_text, admission_payload
from bflnode.consensus.codec.types import TOKEN
from bflnode.consensus.governance.decisions import decision_payload
from bflnode.consensus.state.membership import is_removed
from bflnode.node.p2p.messages import (
    ABOUT,
    HELLO,
    HOLDINGS,
    MEMBERSHIP,
    OPTIONAL_REQUESTS,
    REQUESTS,
    STATUS,
    Batch,
    transactions_topic,
)
from bflnode.node.p2p.network import RemoteRefusal
from bflnode.node.runtime.health.findings import Cause, diagnose
from bflnode.node.runtime.node import Node
from bflnode.node.sync.peer_access import NOT_A_MEMBER, REMOVED
from bflnode.storage.durable import write_durably
from tests.node.drivers import genesis_of, key_of
from tests.node.networks import eventually, wait_for_mesh
from tests.node.nodes import going, opened, until
from tests.node.stored_homes import home_with
from tests.waiting import DEADLINE_S


async def remove(validator: Node, member: Node) -> None:
    key, chain_id = validator.key, validator.chain.genesis.chain_id
    body = Decide(1, 1000, (Action(ActionKind.REMOVE_MEMBER, member.key.account),), ())
    approval = Approval(key.account, key.sign("decide", chain_id, decision_payload(body)))
    validator.relay.submit(sign_transaction(key, chain_id, replace(body, approvals=(approval,))))
    await until(validator, lambda: is_removed(validator.chain.tree, member.key.account))


def was_told(node: Node, reason: str) -> bool:
    return any(reason in refusal.reason for refusal in node.peers.refusals())


@pytest.mark.slow
async def test_only_members_and_admitted_newcomers_are_served_on_open_connections(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    genesis = replace(
        genesis_of(1), accounts=genesis_of(2).accounts, edition=LATEST_EDITION, admission_pool=10_000 * TOKEN
    )
    homes = [home_with(tmp_path / str(number), genesis, key_of(number)) for number in range(4)]
    credential = key_of(0).sign("admit", genesis.chain_id, admission_payload(key_of(3).account))
    homes[3].admission_file.write_text(
        json.dumps({"account": account_text(key_of(3).account), "credential": credential.hex()})
    )
    write_durably(tmp_path / "network.key", b"ab" * 32, mode=0o600)
    topic, blob = transactions_topic(genesis.chain_id), manifest_of([b"model"]).id

    async with opened(homes, p2p={"private_key_file": str(tmp_path / "network.key")}) as nodes, going(nodes[:1]):
        validator, member, observer, newcomer = nodes
        validator.snapshots.store.blobs.put(b"model")  # every served peer gets a snapshot's files
        for node in nodes[1:]:
            await node.network.dial(validator.network.addresses[0])
        await eventually(lambda: len(validator.peers.ids()) == 3)
        await wait_for_mesh(validator.network, topic, peers=3)
        assert validator.access.is_served(observer.network.peer_id)

        await remove(validator, member)

        await eventually(lambda: validator.access.is_served(newcomer.network.peer_id))
        await validator.network.publish(topic, Batch(()).to_bytes())
        await eventually(lambda: topic in newcomer.network.statistics()["messages_in"])
        assert await newcomer.exchange.attempt(blob, max_bytes=5)
        for protocol in {*REQUESTS, *OPTIONAL_REQUESTS, HOLDINGS} - {HELLO, ABOUT, MEMBERSHIP}:
            with pytest.raises(RemoteRefusal, match="not a member"):
                await observer.network.request(
                    validator.network.peer_id, protocol, b"", timeout_s=DEADLINE_S, max_response_bytes=0
                )
        for node in (member, observer):
            assert not validator.network.push(node.network.peer_id, STATUS, b"")
            assert not await node.exchange.attempt(blob, max_bytes=5)
            assert topic not in node.network.statistics()["messages_in"]
        await eventually(lambda: was_told(member, REMOVED))
        await observer.access.introduce(validator.network.peer_id)
        assert was_told(observer, NOT_A_MEMBER)
        overdue = replace(observer.watch.facts(), late_s=600)
        monkeypatch.setattr(observer.watch, "facts", lambda: overdue)
        assert [one.cause for one in diagnose(overdue)] == [Cause.NO_QUORUM]
        assert ([one.cause for one in observer.watch.look()], observer.watch.halt()) == ([Cause.NO_ACCOUNT], None)
        assert validator.network.banned() == ()
