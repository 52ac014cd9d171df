"""A restored validator signs nothing on an old prefix of the chain, and a new network starts by itself."""

import math
import os
import shutil
from dataclasses import replace
from pathlib import Path

import pytest

from bflnode.consensus.chain.block import VoteKind, sign_vote
from bflnode.node.chain.recovery import LostHistory
from bflnode.node.config.home import Home
from bflnode.node.config.settings import change_settings
from bflnode.node.membership.founding.initialisation import NewHome, initialise
from bflnode.storage.signer_wal import SignerWal
from tests.consensus.harness import Harness
from tests.node.nodes import going, opened, running, until
from tests.node.stored_homes import home_of, home_with, store_chain

LOST = "is missing or empty, as after a restore"


def founded_alone(blocks: int) -> Harness:
    harness = Harness(actors=2, stakes=(10,), specifications=())
    for _ in range(blocks):
        harness.block()
    return harness


def restored(home: Home, root: Path) -> Home:
    """A copy of `config/`, with the folder that `data add` makes."""
    shutil.copytree(home.root / "config", root / "config")
    Home(root).rounds.mkdir(parents=True)
    return Home(root)


async def silence(home: Home, new_log: str = "wait") -> str:
    async with opened([home], signing={"new_log": new_log}) as [node]:
        return node.consensus.silence or ""


@pytest.mark.parametrize("is_marked", [True, False], ids=["this version", "0.3.0"])
async def test_a_new_founder_votes_at_its_first_and_second_start(tmp_path: Path, is_marked: bool) -> None:
    harness = founded_alone(0)
    home = home_with(tmp_path, harness.genesis, harness.keys[0])
    if not is_marked:
        home.first_start_file.unlink()
        os.utime(home.rounds, (1, 1))
    assert [await silence(home), await silence(home)] == ["", ""]
    home.signer_wal.unlink()
    assert LOST in await silence(home)


@pytest.mark.parametrize("blocks", [0, 2], ids=["config only", "old data"])
@pytest.mark.parametrize("stakes", [(10,), (100, 10), (10, 10)], ids=["alone", "a quorum", "one of two"])
async def test_a_restored_founder_waits_at_every_start_until_the_operator_overrides_it(
    tmp_path: Path, blocks: int, stakes: tuple[int, ...]
) -> None:
    harness = Harness(actors=2, stakes=stakes, specifications=())
    home = restored(home_with(tmp_path / "lost", harness.genesis, harness.keys[0]), tmp_path / "new")
    for _ in range(blocks):
        harness.block()
    if blocks:
        store_chain(harness, home.chain)
    assert LOST in await silence(home)
    assert LOST in await silence(home)
    assert [await silence(home, "vote"), await silence(home)] == ["", ""]


async def test_a_home_made_again_from_its_key_is_not_new(tmp_path: Path) -> None:
    harness = founded_alone(0)
    lost = home_with(tmp_path / "lost", harness.genesis, harness.keys[0])
    wanted = NewHome(root=tmp_path / "new", genesis=lost.genesis_file, account_key=lost.account_key_file, port=0)
    assert LOST not in await silence(initialise(wanted).home), "without peers it starts a hand-made network"
    peer = "/ip4/127.0.0.1/tcp/1/p2p/12D3KooWDpJ7As7BWAwRMfu1VU2WCqNjvq387JEYKDBj4kx6nXTN"
    assert LOST in await silence(initialise(replace(wanted, root=tmp_path / "again", peers=(peer,))).home)


def test_the_wait_ends_with_the_first_new_block_that_the_key_has_not_signed(tmp_path: Path) -> None:
    harness = founded_alone(1)
    key, chain_id = harness.keys[0], harness.genesis.chain_id
    with SignerWal(tmp_path / "wal", key, chain_id) as wal:
        wait, over = LostHistory(wal, 3), []
        for height, signed in ((3, 1), (4, 4), (5, 5), (6, 5), (7, 7)):
            wait.note(height, sign_vote(key, chain_id, VoteKind.PRECOMMIT, signed, 0, harness.blocks[0].id))
            over.append((wait.why_silent() is None, wal.mark[0]))
    assert over == [(False, 0), (False, 0), (False, 0), (True, 4), (True, 4)]


@pytest.mark.parametrize("has_old_wal", [False, True])
async def test_a_restored_founder_follows_its_peer_and_signs_nothing(
    tmp_path: Path, has_old_wal: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("tests.node.nodes.GATHERING_S", math.inf)  # the peer is up, however long connecting takes
    harness = founded_alone(3)
    original = home_with(tmp_path / "lost", harness.genesis, harness.keys[0])
    home = original if has_old_wal else restored(original, tmp_path / "new")
    await silence(home)
    async with running([home_of(tmp_path / "peer", harness, 1)]) as [peer]:
        change_settings(home, {"p2p": {"persistent_peers": [peer.network.addresses[0]]}})
        async with opened([home]) as [node], going([node]):
            await until(node, lambda: node.chain.height >= 3)
            assert node.consensus.silence is not None
            assert (node.chain.tip_header, node._wal.mark[0]) == (harness.blocks[-1].header, 0)
