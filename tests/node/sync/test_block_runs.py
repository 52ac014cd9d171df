"""Old blocks are stored in runs, with the same result and the same checks as one by one."""

import logging
import os
import shutil
import signal
import sys
from dataclasses import replace

import plyvel
import pytest
import trio

from bflnode.consensus.codec.keys import SecretKey
from bflnode.node.chain import block_run
from bflnode.node.chain import live as chain_module
from bflnode.node.p2p.messages import FinalBlock, FinalBlocks
from bflnode.node.sync.chain_transfer import ImportFaultError
from bflnode.storage.chain_store import ChainStore
from bflnode.storage.task_archives import ARCHIVED
from tests.consensus.economy.contract_harness import TERMS, cancel, network
from tests.consensus.harness import Harness
from tests.consensus.old_tasks import begin, push_out, upgrade
from tests.node.networks import eventually
from tests.node.nodes import going, opened, until
from tests.node.stored_homes import home_with, store_chain
from tests.node.sync.test_block_sync import score_of, telling
from tests.node.sync.test_chain_transfer import exported, forged, imported, without_quorum
from tests.waiting import DEADLINE_S

UPGRADED, PUSHED_OUT, BONDED, TIP = 10, 15, 20, 100
OBSERVERS = (SecretKey(bytes([70]) * 32), SecretKey(bytes([71]) * 32))


def grown():
    """A chain with an upgrade, a task that is published and archived within one run, and a change of stake."""
    harness = network(edition=4)
    while harness.height < TIP:
        if harness.height + 1 == UPGRADED:
            upgrade(harness, 5)
            begin(harness, TERMS, clients=(0,))
            cancel(harness)
            push_out(harness)
            assert harness.height == PUSHED_OUT
        elif harness.height + 1 == BONDED:
            harness.block(harness.bond(1, 5))
        else:
            harness.block(harness.transfer(harness.height % 4, harness.account(1), 1))
    return harness


@pytest.fixture(scope="module")
def harness():
    return grown()


@pytest.fixture(scope="module")
def one_by_one(harness, tmp_path_factory):
    """The chain's store, written block by block."""
    folder = tmp_path_factory.mktemp("one-by-one") / "chain"
    store_chain(harness, folder)
    assert any(key.startswith(ARCHIVED) for key in contents(folder))
    return folder


@pytest.fixture
def source(harness, one_by_one, tmp_path):
    home = home_with(tmp_path / "source", harness.genesis, OBSERVERS[0])
    shutil.copytree(one_by_one, home.chain)
    return home


@pytest.fixture
def newcomer(harness, tmp_path):
    return home_with(tmp_path / "newcomer", harness.genesis, OBSERVERS[1])


@pytest.fixture
def writes(monkeypatch):
    """The last height of each write from here on. No run ends because the machine is slow."""
    heights, extend = [], ChainStore.extend

    def recorded(store, run):
        heights.extend(executed.block.height for executed in run[-1:])
        extend(store, run)

    monkeypatch.setattr(ChainStore, "extend", recorded)
    monkeypatch.setattr(chain_module, "MAX_RUN_S", DEADLINE_S)
    return heights


def contents(folder):
    """All keys and values of a closed store."""
    with plyvel.DB(str(folder)) as database:
        return dict(database.iterator())


def finals_of(harness):
    commits = [*(block.last_commit for block in harness.blocks[1:]), harness.last_commit]
    return [FinalBlock(block, commit) for block, commit in zip(harness.blocks, commits, strict=True)]


def serving(encoded):
    return lambda request: FinalBlocks(tuple(encoded[request.start - 1 :][: request.count]))


async def test_runs_end_at_an_upgrade_new_validators_a_snapshot_and_near_the_tip(
    harness, one_by_one, source, newcomer, writes, caplog, monkeypatch
):
    caplog.set_level(logging.INFO, "bflnode.node.runtime.node")
    published = []
    async with opened([source]) as [peer]:
        flags = {"p2p": {"persistent_peers": peer.network.addresses[:1]}, "sync": {"snapshot_interval": 55}}
        async with opened([newcomer], **flags) as [node], going([node]):
            monkeypatch.setattr(node.feed, "publish", lambda block, _: published.append(block))
            await eventually(lambda: node.chain.height == TIP and node.snapshots.store.list())
            assert node.chain.tree.root == harness.tree.root
            assert [snapshot.height for snapshot in node.snapshots.store.list()] == [55]

    assert writes == [UPGRADED, BONDED, 32, 55, 64, *range(80, TIP + 1)]
    assert contents(newcomer.chain) == contents(one_by_one)
    assert published == harness.blocks
    assert [record.args[0] for record in caplog.records if record.msg.startswith("block %d")] == [*range(1, TIP + 1)]
    assert f"from block {UPGRADED + 1} on it follows edition 5" in caplog.text


def invalid_block(harness, kind, height):
    right = finals_of(harness)[height - 1]
    match kind:
        case "no quorum":
            return FinalBlock(*without_quorum(right.block, right.commit)).to_bytes()
        case "wrong state root, signed by all":
            block = replace(right.block, header=replace(right.block.header, state_root=bytes(32)))
            return FinalBlock(block, harness.sign_commit(block)).to_bytes()
        case "the next block":
            return finals_of(harness)[height].to_bytes()
        case "junk":
            return b"\x91\x91"


@pytest.mark.parametrize("kind", ["no quorum", "wrong state root, signed by all", "the next block", "junk"])
async def test_an_invalid_block_inside_a_run_is_blamed_on_its_sender_and_the_blocks_before_it_stay(
    harness, one_by_one, source, newcomer, writes, kind
):
    encoded = [final.to_bytes() for final in finals_of(harness)]
    encoded[26] = invalid_block(harness, kind, 27)
    async with opened([source, newcomer]) as [honest, node], going([node]):
        async with telling(node, serving(encoded), height=TIP) as liar:
            await eventually(lambda: score_of(node, liar) > 0)
            assert writes == [UPGRADED, BONDED, 26]
            assert node.chain.tree.root == harness.blocks[25].header.state_root
        await node.network.dial(honest.network.addresses[0])
        await until(node, lambda: node.chain.height == TIP)
        assert honest.network.peer_id not in node.network.statistics()["scores"]
    assert contents(newcomer.chain) == contents(one_by_one)


@pytest.mark.parametrize("is_on_chain", [True, False])
async def test_no_run_passes_the_trusted_block_unchecked(harness, newcomer, writes, is_on_chain):
    pin = f"27:{harness.blocks[26 if is_on_chain else 0].id.hex()}"
    answer = serving([final.to_bytes() for final in finals_of(harness)])
    async with opened([newcomer], sync={"state_sync": pin}) as [node], going([node]), telling(node, answer, height=TIP):
        await eventually(lambda: node.chain.height > 27 or node.block_sync.problem is not None)
        if is_on_chain:
            assert writes[:5] == [UPGRADED, BONDED, 26, 27, 32]
        else:
            assert node.chain.height == 26
            assert "not the trusted one" in node.block_sync.problem


@pytest.mark.parametrize(
    ("absences", "is_restored", "silence"),
    [
        ({5, 6}, False, "this key has signed height 4 and the signer WAL"),
        ({3}, True, "this key has signed height 6 and the signer WAL"),
        (set(), True, "is missing or empty, as after a restore"),
    ],
)
async def test_the_signer_guard_sees_every_block_of_a_run(tmp_path, writes, absences, is_restored, silence):
    harness = Harness()
    for height in range(1, 7):
        harness.absent = frozenset({0} if height in absences else ())
        harness.block()
    home = home_with(tmp_path / "home", harness.genesis, harness.keys[0])
    if is_restored:
        home.first_start_file.unlink()
        home.signer_wal.touch()
    first, *later = finals_of(harness)
    async with opened([home]) as [node], trio.open_nursery() as nursery:
        nursery.start_soon(node.consensus.run)
        await node.consensus.adopt(first, later=[(final.block, final.commit) for final in later])
        await eventually(lambda: node.consensus.machine.height == 7)
        assert writes == [6]
        assert silence in node.consensus.silence
        nursery.cancel_scope.cancel()


@pytest.mark.slow
async def test_a_node_that_is_killed_at_the_write_of_a_run_has_all_of_it_or_nothing(one_by_one, source, newcomer):
    script = "from bflnode.node.chain import live; live.MAX_RUN_S = 600; from bflnode.node.cli.root import main; main()"
    async with opened([source]) as [peer]:
        address = peer.network.addresses[0]
        command = [sys.executable, "-P", "-c", script, "start", "--home", str(newcomer.root), "--peer", address]
        for moment, height in (("before", UPGRADED), ("after", UPGRADED + 32)):
            environment = {**os.environ, "BFLNODE_FAILPOINT": f"chain.batch.{moment}=2"}
            with trio.fail_after(DEADLINE_S):
                killed = await trio.run_process(command, env=environment, check=False)
            assert killed.returncode == -signal.SIGKILL
            with ChainStore.open(newcomer.chain) as store:
                store.check()
                assert store.tip().height == height
        async with opened([newcomer], p2p={"persistent_peers": (address,)}) as [node], going([node]):
            await until(node, lambda: node.chain.height == TIP)
    assert contents(newcomer.chain) == contents(one_by_one)


@pytest.fixture(scope="module")
def archive(one_by_one, tmp_path_factory):
    folder = tmp_path_factory.mktemp("archive")
    exported(shutil.copytree(one_by_one, folder / "chain"), folder / "all.chain")
    return folder / "all.chain"


def test_an_import_writes_runs(harness, one_by_one, archive, writes, tmp_path):
    imported(harness, tmp_path / "new", archive)

    assert writes == [UPGRADED, BONDED, 52, 84, TIP]
    assert contents(tmp_path / "new") == contents(one_by_one)


def test_a_large_block_ends_its_run(harness, archive, writes, tmp_path, monkeypatch):
    monkeypatch.setattr(block_run, "MAX_RUN_BYTES", len(harness.blocks[PUSHED_OUT - 1].encoded))

    imported(harness, tmp_path / "new", archive)

    assert writes[:2] == [UPGRADED, PUSHED_OUT]


def test_an_import_keeps_the_blocks_of_a_run_before_an_invalid_one(harness, writes, tmp_path):
    with pytest.raises(ImportFaultError, match=r"block 60 at byte \d+ is not valid: no-quorum.*up to block 59"):
        imported(harness, tmp_path / "new", forged(harness, 60, without_quorum, tmp_path / "bad.chain"))

    assert writes == [UPGRADED, BONDED, 52, 59]


def test_a_write_that_was_cut_off_loses_its_whole_run_and_nothing_else(harness, one_by_one, archive, tmp_path):
    imported(harness, tmp_path / "new", archive)
    (log,) = (tmp_path / "new").glob("*.log")
    os.truncate(log, log.stat().st_size - 1000)

    assert imported(harness, tmp_path / "new", archive).before == 84
    assert contents(tmp_path / "new") == contents(one_by_one)
