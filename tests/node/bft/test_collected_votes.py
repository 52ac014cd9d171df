"""Drivers whose leaders collect votes, and what happens when one of them keeps them."""

from dataclasses import replace
from pathlib import Path

import pytest

from bflnode.consensus.chain.edition import LATEST_EDITION
from bflnode.consensus.tendermint import collection
from bflnode.consensus.validators.leaders import current_leader
from bflnode.node.bft import status_exchange as statuses
from bflnode.node.p2p.messages import CERTIFICATES, PROPOSALS, STATUS, VOTES
from tests.node.drivers import PARAMETERS, genesis_of, include, sites


@pytest.fixture(autouse=True)
def _four_are_many(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(collection, "COLLECTED_FROM", 4)


async def test_votes_go_to_the_leader_who_sends_each_quorum_in_one_message(tmp_path: Path) -> None:
    patient = replace(PARAMETERS, propose_timeout_ms=10_000)
    genesis = replace(genesis_of(4), edition=LATEST_EDITION, parameters=patient)
    async with sites(tmp_path, genesis, 4) as (wires, made):
        for height in range(1, 4):
            leader = next(site for site in made if site.key.account == current_leader(made[0].chain.tree, height, 0))
            wires.carried.clear()
            await include(made)
            sent = [(sender, protocol) for sender, _, protocol in wires.carried if protocol != STATUS]
            assert sent.count((leader.id, PROPOSALS)) == 3
            assert sent.count((leader.id, CERTIFICATES)) == 6
            assert {sender for sender, protocol in sent if protocol == CERTIFICATES} == {leader.id}
            assert sum(protocol == VOTES for _, protocol in sent) <= 12, "all to all takes 24"
        assert not any(site.punished for site in made)
        last = made[0].chain.store.block(3).last_commit
        assert len(last.signatures) == 4, "the next leader has the precommits that weren't needed"


async def test_a_leader_that_keeps_the_votes_costs_time_outs_and_no_round(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(statuses, "BUSY_STATUS_S", 60)
    async with sites(tmp_path, replace(genesis_of(4), edition=LATEST_EDITION), 4) as (wires, made):
        wires.is_lost = lambda _sender, _receiver, protocol: protocol == CERTIFICATES
        await include(made)
        store = made[0].chain.store
        assert store.commit(1).round == 0
        assert store.tip().height == 1
