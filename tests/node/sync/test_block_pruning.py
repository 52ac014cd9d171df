"""A node with `storage.keep_blocks` deletes old blocks, and then works like one that joined by state sync."""

import pytest
import trio

from bflnode.consensus.codec.rejection import Reason, Rejection
from bflnode.consensus.ledger import validate_block
from bflnode.consensus.lightclient.verifier import make_light_chain
from bflnode.node.chain.stored import open_store
from bflnode.node.config.home import HomeError
from bflnode.node.config.settings import load_configuration
from bflnode.node.p2p.messages import BlocksRequest
from bflnode.node.sync.block_sync import FIRST_BLOCK, serve_blocks
from bflnode.node.sync.snapshots import Snapshots, prune
from bflnode.storage import block_pruning
from bflnode.storage.chain_check import check_links
from bflnode.storage.errors import MissingError
from bflnode.storage.snapshot_store import SnapshotStore
from tests.consensus import old_tasks
from tests.consensus.deciding import RETIRE, decision
from tests.consensus.harness import Harness
from tests.node.command_line import read
from tests.node.stored_homes import home_of, home_with

KEPT = 8


@pytest.fixture(scope="module")
def harness():
    """Forty blocks, in the first of which all validators are replaced one by one."""
    made = Harness(actors=8, stakes=(10,) * 4, specifications=())
    for actor in range(4):
        made.block(made.bond(actor + 4, 10))
        made.block()
        made.block()
        made.block(made.unbond(actor, 10))
    while made.height < 40:
        made.block(made.transfer(0, made.account(1), 5))
    return made


def pruned_home(root, harness, keep_blocks=KEPT):
    """The home of a node that has followed a chain with a snapshot after every second block."""
    home = home_with(root, harness.genesis, harness.keys[0], storage={"keep_blocks": keep_blocks})
    commits = [*(block.last_commit for block in harness.blocks[1:]), harness.last_commit]
    with open_store(home) as store:
        snapshots, tree, parent = SnapshotStore(home.snapshots), store.load_state(), None
        for block, commit in zip(harness.blocks, commits, strict=True):
            changes, parent = validate_block(harness.genesis, tree, parent, block).changes, block.header
            store.append(block, commit, changes)
            tree.apply(changes)
            if block.height % 2 == 0:
                snapshots.create(block.header, commit, tree.entries())
                prune(snapshots, store, 1, keep_blocks=keep_blocks)
                assert min(block.height, keep_blocks) <= block.height - store.base <= 1.25 * keep_blocks + 2
    return home


@pytest.fixture(scope="module")
def home(harness, tmp_path_factory):
    return pruned_home(tmp_path_factory.mktemp("pruned") / "home", harness)


def test_old_blocks_and_their_indexes_go_and_the_rest_is_whole(home, harness):
    with open_store(home) as store:
        store.check()
        assert (store.base, list(check_links(store))) == (32, list(range(33, 41)))
        tables = [key[:1] for key in store._database.iterator(include_value=False)]
        # Also the genesis's id, the base, and eight changes of the validators.
        assert [tables.count(table) for table in (b"b", b"t", b"i", b"h", b"c")] == [8, 8, 10, 17, 17]
        assert [change.height for change in store.account_history(harness.account(1))] == list(range(32, 41))
        assert store.balance_at(harness.account(7), 32) == harness.balance(7)
        with pytest.raises(MissingError, match=r"block 32 is not here.*snapshot at height 32.*keep_blocks"):
            store.block(32)


def test_a_peer_is_told_where_the_chain_starts(home):
    with open_store(home) as store, pytest.raises(Rejection) as refusal:
        serve_blocks(store, BlocksRequest(5, 10).to_bytes())
    assert (refusal.value.reason, FIRST_BLOCK.search(str(refusal.value))[1]) == (Reason.PRUNED, "33")


def test_steps_still_lead_from_the_genesis_after_all_validators_have_changed(home, harness):
    with open_store(home) as store:
        steps = make_light_chain(store, harness.genesis, 0, 40, between=store.height_between).steps
    assert steps[0].header.height < 32 < steps[-1].header.height


def test_commands_work_from_the_base_on_and_say_so(home, tmp_path):
    for command in (("chain", "verify"), ("reward", "audit"), ("chain", "check")):
        assert read(*command, "--home", home.root)["base"] == 32
    assert read("chain", "export", tmp_path / "backup.chain", "--home", home.root)["first"] == 33


def test_an_interrupted_pruning_leaves_a_valid_chain_and_is_finished_later(harness, tmp_path, monkeypatch):
    monkeypatch.setattr(block_pruning, "BLOCKS_PER_BATCH", 4)
    home, steps = home_of(tmp_path / "home", harness), iter(range(2))
    with open_store(home) as store, pytest.raises(StopIteration):
        store.prune_blocks(20, steps.__next__)
    with open_store(home) as store:
        store.check()
        assert store.transaction(harness.blocks[18].transactions[0].id) is None
        assert store.prune_blocks(30) == 22


def test_blocks_stay_if_their_snapshot_is_damaged(harness, tmp_path):
    home = home_of(tmp_path / "home", harness)
    with open_store(home) as store:
        snapshots = SnapshotStore(home.snapshots)
        snapshots.create(store.header(20), store.commit(20), harness.tree.entries())
        prune(snapshots, store, 1, keep_blocks=KEPT)
        assert store.base == 0


def test_archived_tasks_outlive_their_blocks(tmp_path):
    chain = old_tasks.network()
    chain.registers = False
    old_tasks.begin(chain, old_tasks.TERMS)
    old_tasks.finish(chain)
    task, before = chain.task_id, dict(chain.tree.scan(b"settled/" + chain.task_id))
    old_tasks.push_out(chain)
    for _ in range(6):
        chain.block()
    with open_store(pruned_home(tmp_path / "home", chain, keep_blocks=1)) as store:
        state = store.load_state()
        assert before
        assert (dict(state.scan(b"settled/" + task)), dict(store.history(state).scan(b"settled/" + task))) == (
            {},
            before,
        )


def test_pruning_without_snapshots_is_refused(home):
    with pytest.raises(HomeError, match=r"storage\.keep_blocks .* sync\.snapshot_interval cannot be 0"):
        load_configuration(home, {"sync": {"snapshot_interval": 0}})


def test_pruning_waits_while_the_blocks_are_held(harness, tmp_path):
    home = pruned_home(tmp_path / "home", harness)
    with open_store(home) as store:
        snapshots = Snapshots(SnapshotStore(home.snapshots), store, load_configuration(home).sync, keep_blocks=2)
        with snapshots.holding_blocks():
            trio.run(snapshots.create)
            assert store.base == 32
        trio.run(snapshots.create)
        assert store.base == 38


def test_a_pruned_decision_has_a_later_trust_anchor_that_proofs_start_from(tmp_path):
    chain = Harness(specifications=())
    chain.block(decision(chain, RETIRE))
    for _ in range(2 * KEPT):
        chain.block()
    place, proof = ("--home", pruned_home(tmp_path / "home", chain).root), tmp_path / "proof"
    [applied] = read("decision", "list", *place)["decisions"]
    assert applied["trust"] is None
    read("proof", "balance", "-o", proof, "--from", applied["earliest_trust"].partition(":")[0], *place)
    read("proof", "check", proof, "--trust", applied["earliest_trust"], "--trusting-period", "any")


@pytest.mark.parametrize(("actor", "base"), [(0, 0), (1, 2)])
def test_the_only_validator_keeps_its_blocks(tmp_path, actor, base):
    chain = Harness(actors=2, stakes=(10,), specifications=())
    chain.block()
    chain.block()
    entries = list(chain.tree.entries())
    chain.block()
    home = home_of(tmp_path / "home", chain, actor)
    with open_store(home) as store:
        snapshots = SnapshotStore(home.snapshots)
        snapshots.create(store.header(2), store.commit(2), entries)
        prune(snapshots, store, 1, keep_blocks=1, account=chain.account(actor))
        assert store.base == base
