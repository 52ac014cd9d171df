"""A node that was off for longer than stake stays bound: two histories are signed well, and one is the network's."""

from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest
import trio

from bflnode.consensus.codec.rejection import Reason, Rejection
from bflnode.consensus.lightclient.verifier import Trust
from bflnode.node.chain.live import Chain
from bflnode.node.p2p.messages import FinalBlock
from bflnode.node.sync.weak_subjectivity import DAY_MS, LISTEN_S, WeakSubjectivityCheck
from bflnode.storage.chain_store import ChainStore
from tests.consensus.harness import Harness
from tests.node.networks import eventually
from tests.node.nodes import opened, running, until
from tests.node.stored_homes import home_with, store_chain

SHARED = 5
"""Blocks that the node has, and both histories begin with."""

BOUND_DAYS = 21


def begun(bound_ms: int) -> Harness:
    harness = Harness(actors=5, parameters={"unbonding_ms": bound_ms})
    for _ in range(SHARED):
        harness.wait(1_000)
    return harness


@dataclass(frozen=True)
class Returning:
    """A node with the first blocks, what became of the network meanwhile, and what its old validators made up."""

    chain: Chain
    real: Harness
    forged: Harness

    def weak_subjectivity(self, days: float, trusted: Trust | None = None) -> WeakSubjectivityCheck:
        """What the node makes of it after so many days."""
        return WeakSubjectivityCheck(self.chain, trusted, lambda: self.chain.tip_time_ms + int(days * DAY_MS))


def final(harness: Harness, height: int) -> FinalBlock:
    """A block with the commit that the next one carries."""
    return FinalBlock(harness.blocks[height - 1], harness.blocks[height].last_commit)


def returning(folder: Path, bound_ms: int) -> Iterator[Returning]:
    """The network went on under another validator; the first four had their stake back before they forged."""
    real, forged, left = (begun(bound_ms) for _ in range(3))
    real.block(real.bond(4, 1_000))
    real.wait(1_000)
    real.block(*(real.unbond(actor, 10) for actor in range(4)))
    real.wait(bound_ms + 1)
    assert [real.stake(actor).total for actor in range(4)] == [0] * 4
    forged.block(forged.transfer(0, forged.account(1), 999), after_ms=31 * DAY_MS)
    forged.wait(1_000)
    store_chain(left, folder)
    with ChainStore.open(folder) as store:
        yield Returning(Chain(store), real, forged)


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Returning]:
    yield from returning(tmp_path / "chain", BOUND_DAYS * DAY_MS)


async def test_who_was_off_for_too_long_follows_nobody_and_asks_its_operator(node: Returning) -> None:
    for history in (node.forged, node.real):
        absence = node.weak_subjectivity(days=31)
        assert not absence.may_follow(final(history, SHARED + 1))
        assert absence.problem is not None
        assert "the last block here is 31 days old, and peers are ahead" in absence.problem
        assert "start with `--state-sync HEIGHT:HASH`" in absence.problem
        assert not absence.may_agree


async def test_who_was_off_for_less_goes_by_signatures(node: Returning) -> None:
    """Two thirds of the time: in the rest who signs a forgery can still be punished."""
    assert node.weak_subjectivity(days=14).may_follow(final(node.real, SHARED + 1))
    assert not node.weak_subjectivity(days=14.001).may_follow(final(node.real, SHARED + 1))


async def test_a_trusted_block_leads_through_the_networks_history_and_no_other(node: Returning) -> None:
    height = SHARED + 2
    absence = node.weak_subjectivity(days=31, trusted=Trust(height, node.real.blocks[height - 1].id))
    assert not absence.may_agree
    for step in range(SHARED + 1, height + 1):
        found = final(node.real, step)
        assert absence.may_follow(found)
        await node.chain.append(found.block, found.commit)
    assert absence.problem is None


async def test_another_block_in_the_place_of_the_trusted_one_is_refused(node: Returning) -> None:
    absence = node.weak_subjectivity(days=31, trusted=Trust(SHARED + 1, node.real.blocks[SHARED].id))
    assert not absence.may_follow(final(node.forged, SHARED + 1))
    assert absence.problem is not None
    assert "not the trusted one" in absence.problem


async def test_a_trusted_block_that_is_too_old_itself_leads_no_further(node: Returning) -> None:
    absence = node.weak_subjectivity(days=31, trusted=Trust(SHARED, node.real.blocks[SHARED - 1].id))
    assert not absence.may_follow(final(node.real, SHARED + 1))


async def test_a_stranger_that_has_no_next_block_cannot_hold_a_node_up(node: Returning) -> None:
    absence = node.weak_subjectivity(days=31)
    found = final(node.forged, SHARED + 1)
    unsigned = FinalBlock(found.block, found.block.last_commit)
    with pytest.raises(Rejection) as refused:
        absence.may_follow(unsigned)
    assert (refused.value.reason, absence.problem) == (Reason.WRONG_COMMIT, None)


async def test_a_network_that_rested_as_a_whole_goes_on_by_itself(node: Returning, autojump_clock: object) -> None:
    absence = node.weak_subjectivity(days=400)
    assert not absence.may_agree
    await trio.sleep(LISTEN_S)
    assert absence.may_agree


async def test_who_begins_a_chain_follows_it_from_its_genesis_on(node: Returning, tmp_path: Path) -> None:
    with ChainStore.create(tmp_path / "new", node.real.genesis) as store:
        chain = Chain(store)
        absence = WeakSubjectivityCheck(chain, None, lambda: node.real.now_ms + 400 * DAY_MS)
        for height in range(1, SHARED + 1):
            found = final(node.real, height)
            assert absence.may_follow(found)
            await chain.append(found.block, found.commit)
        assert absence.may_agree


async def test_where_stake_is_free_within_a_day_nobody_is_asked(tmp_path: Path) -> None:
    for node in returning(tmp_path / "chain", DAY_MS - 1):
        assert node.weak_subjectivity(days=400).may_agree
        assert node.weak_subjectivity(days=400).may_follow(final(node.real, SHARED + 1))


async def test_a_returning_node_says_what_to_do_and_catches_up_through_the_block_that_it_is_given(
    tmp_path: Path,
) -> None:
    """The harness' blocks are of 2023: whoever has a part of them was off for long."""
    harness = begun(BOUND_DAYS * DAY_MS)
    late, helper = (home_with(tmp_path / f"home{actor}", harness.genesis, harness.keys[actor]) for actor in range(2))
    store_chain(harness, late.chain)
    for _ in range(SHARED):
        harness.wait(1_000)
    store_chain(harness, helper.chain)
    async with opened([helper]) as [other]:
        peers = {"persistent_peers": other.network.addresses}
        async with running([late], p2p=peers) as [node]:
            await eventually(lambda: node.block_sync.problem is not None)
            assert "Look up the last block of a node that you trust" in (node.block_sync.problem or "")
            assert node.chain.height == SHARED
        trusted = f"{harness.height}:{harness.blocks[-1].id.hex()}"
        async with running([late], p2p=peers, sync={"state_sync": trusted}) as [node]:
            await until(node, lambda: node.chain.height == harness.height)
