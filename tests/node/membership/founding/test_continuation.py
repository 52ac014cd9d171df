"""`found --continue` on stopped homes: who may continue a chain, what is carried over, and that the old one ends."""

import re
import shutil
from dataclasses import replace
from pathlib import Path

import pytest
from click.testing import Result

from bflnode.consensus.chain import past
from bflnode.consensus.chain.block import VoteKind
from bflnode.consensus.chain.genesis import (
    MAX_GENESIS_BYTES,
    MAX_GENESIS_TEXT,
    Genesis,
    GenesisError,
    PastClient,
    format_genesis,
    parse_genesis,
)
from bflnode.consensus.codec.types import TOKEN, AccountId, BlockId
from bflnode.consensus.ledger import genesis_state
from bflnode.consensus.state.membership import is_members_only
from bflnode.consensus.state.tree import StateTree
from bflnode.consensus.tendermint.messages import SignVote
from bflnode.node.config.home import Home, read_genesis
from bflnode.node.membership.founding.continuation import Continuation, FoundingError, check_continuation
from bflnode.node.membership.founding.continued_genesis import continued_genesis
from bflnode.node.privacy.context import ContextReader
from bflnode.storage.chain_store import ChainStore, Tip
from bflnode.storage.signer_wal import DoubleSignError, SignerWal
from tests.consensus.deciding import replace_key
from tests.consensus.economy.contract_harness import REQUESTER, TERMS, VALUED_TERMS, ordered
from tests.consensus.harness import Harness, opened
from tests.consensus.old_tasks import archive_all, push_out, with_history
from tests.node.command_line import complaint, read, run
from tests.node.stored_homes import home_of


@pytest.fixture
def harness(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Harness:
    """Four validators of edition 1, with the homes 0 to 2; the home `late` of validator 1 lacks the last block."""
    monkeypatch.chdir(tmp_path)
    harness = opened(edition=1, architecture="linear/1x1x2/2")
    home_of(Path("late"), harness, 1)
    harness.block()
    for actor in range(3):
        home_of(Path(str(actor)), harness, actor)
    return harness


def sign(harness: Harness, home: object, *founders: int, flag: str = "--yes") -> Result:
    names = ",".join(harness.account(actor).hex()[:8] for actor in founders)
    return run("found", "--continue", "--founders", names, "-o", f"{home}.consent", flag, "--home", home)


def vote(harness: Harness, home: object, height: int) -> None:
    found = Home(Path(str(home)))
    with SignerWal(found.signer_wal, found.load_account_key(), harness.genesis.chain_id) as wal:
        wal.sign_vote(SignVote(VoteKind.PREVOTE, height, 0, BlockId(bytes(32))))


def continued(harness: Harness) -> Genesis:
    tip = Tip(harness.height, harness.blocks[-1].id, harness.now_ms, harness.tree.root)
    return continued_genesis(harness.genesis, tip, harness.tree, {harness.account(1), harness.account(2)})


def test_refused_consent_leaves_the_key_able_to_vote(harness: Harness) -> None:
    assert "need more than a third" in complaint(sign(harness, 0, 0), 1)
    assert "need no new chain" in complaint(sign(harness, 0, 0, 1, 2), 1)
    assert "not among --founders" in complaint(sign(harness, 0, 1, 2), 1)
    assert sign(harness, 0, 0, 1, flag="--json").exit_code == 2
    vote(harness, 0, harness.height + 2)
    assert "has voted for blocks after 2" in complaint(sign(harness, 0, 0, 1), 1)


def test_founders_stop_signing_before_any_member_can_join(harness: Harness, monkeypatch: pytest.MonkeyPatch) -> None:
    assert [sign(harness, home, 0, 1).exit_code for home in (0, 1, "late")] == [0] * 3
    with pytest.raises(DoubleSignError):
        vote(harness, 0, 10**9)
    assert "no consent from" in complaint(run("join", "0.consent", "--yes", "--home", 0), 1)
    assert "the same block" in complaint(run("found", "--continue", "0.consent", "late.consent"), 1)
    chain_id = read("found", "--continue", "0.consent", "1.consent")["chain_id"]
    Path("rich.json").write_text(Path("genesis.json").read_text().replace('"balance": 1000', '"balance": 9000'))
    assert "changed after it was signed" in complaint(run("join", "rich.json", "--yes", "--home", 2), 1)
    with monkeypatch.context() as patch:  # the disk fails at the last step
        patch.setattr(shutil, "move", lambda path, to: path.rename(to / "no" / "way" if path.name == "chain" else to))
        assert run("join", "genesis.json", "--yes", "--home", 2).exit_code == 1
    assert run("status", "--home", 2).exit_code == 1

    for home in (0, 2, 2):
        previous = read("join", "genesis.json", "--yes", "--home", home)["previous_home"]
        assert read("status", "--home", home)["chain_id"] == chain_id != harness.chain_id.hex()
        assert read("chain", "head", "--home", previous)["height"] == harness.height
        with pytest.raises(DoubleSignError):
            vote(harness, previous, 10**9)
    refusal = complaint(run("model", "predict", "rows.csv", "--home", 2), 1)
    assert refusal.strip().endswith(f"from before the continuation, give --home {Path(previous).absolute()}")
    assert read("model", "list", "--home", refusal.split()[-1])
    read("init", "--genesis", "genesis.json", "--home", "new")


def test_member_refuses_a_continuation_from_outdated_homes(harness: Harness) -> None:
    assert [sign(harness, home, 0, 1).exit_code for home in (0, 1)] == [0, 0]
    read("found", "--continue", "0.consent", "1.consent")
    harness.block()
    harness.block()
    home_of(Path("ahead"), harness, 2)

    assert "would undo final blocks" in complaint(run("join", "genesis.json", "--yes", "--home", "ahead"), 1)


@pytest.mark.parametrize(("home", "advice"), [("0", "add founders"), ("late", "behind, at block 1 of 2.*chain import")])
def test_only_a_home_that_is_behind_is_told_to_catch_up_if_the_founders_lack_stake(harness, home, advice) -> None:
    genesis = continued(harness)
    alone = replace(genesis, validators=genesis.validators[:1], queue=(genesis.validators[0].account,))

    with pytest.raises(FoundingError, match=advice):
        check_continuation(Home(Path(home)), Continuation(alone, {}, {}))


def test_stake_refunds_and_pending_pay_become_balances() -> None:
    harness = ordered(VALUED_TERMS)
    harness.play_round()

    genesis = continued(harness)

    gains = [entry.balance - harness.balance(harness.actor(entry.account)) for entry in genesis.accounts]
    assert (gains[1], gains[REQUESTER]) == (harness.task.reserved // 3, 10 * TOKEN + 10)
    assert (genesis.supply, is_members_only(genesis_state(genesis))) == (harness.genesis.supply, True)


def test_interrupted_private_task_is_charged_fully_also_to_an_heir() -> None:
    harness = ordered(replace(TERMS, epsilon_milli=1_000))
    heir = harness.account(replace_key(harness, 0))

    genesis = continued(harness)

    view = ContextReader(genesis, heir).read(genesis_state(genesis)).tasks[-1]
    assert (view.id, view.revealed, view.is_open, view.takes_part) == (harness.task_id, (1, 2), False, False)


def spent(genesis: Genesis, state: StateTree, account: AccountId) -> list[tuple[object, ...]]:
    """A genesis has one cohort for all sums of a task, so only that of an exact task stays the same."""
    views = (view for view in ContextReader(genesis, account).read(state).tasks if view.participant)
    return [
        (one.id, one.participant.data_commitment, one.revealed, bool(one.cohort) if one.is_private else one.cohort)
        for one in views
    ]


@pytest.mark.parametrize("is_packed", [False, True])
def test_archived_tasks_keep_their_charges_through_two_continuations(is_packed, monkeypatch) -> None:
    harness = with_history()
    expected = [spent(harness.genesis, harness.tree, key.account) for key in harness.keys]
    push_out(harness)
    archive_all(harness)
    monkeypatch.setattr(past, "MAX_GENESIS_BYTES", 0 if is_packed else MAX_GENESIS_BYTES)

    first = parse_genesis(format_genesis(continued(harness)))
    tip = Tip(0, BlockId(first.chain_id), first.time_ms, genesis_state(first).root)
    second = continued_genesis(first, tip, genesis_state(first), {harness.account(1)})

    for genesis in (first, second):
        assert (bool(genesis.past), len(genesis.past_tasks)) == ((True, 1) if is_packed else (False, 7))
        assert [spent(genesis, genesis_state(genesis), key.account) for key in harness.keys] == expected


def test_past_beyond_the_size_of_a_genesis_is_stored_and_cannot_be_dropped(harness: Harness) -> None:
    genesis = continued(harness)
    clients = tuple(PastClient(bytes([site]) * 32, 100, bytes([site]) * 32, b"\6", False) for site in range(200))
    tasks = [replace(genesis.past_tasks[0], id=number.to_bytes(32), clients=clients) for number in range(500)]

    large = past.with_past_tasks(genesis, tasks)
    Path("large.json").write_text(format_genesis(large))

    assert len(large.without_past.to_bytes()) < MAX_GENESIS_BYTES < MAX_GENESIS_TEXT < 2 * len(large.past)
    ChainStore.create(Path("chain"), read_genesis(Path("large.json"))).close()
    with ChainStore.open(Path("chain")) as store:
        found = past.past_tasks_of(store.genesis, {clients[7].account})
        assert store.genesis.chain_id == large.without_past.chain_id
    assert found[1:] == tuple(replace(task, clients=clients[7:8]) for task in tasks[1:])
    for changed in (b"", large.past[:-1]):
        with pytest.raises(GenesisError, match="spent privacy would be forgotten"):
            genesis_state(replace(large, past=changed))


def test_a_member_that_missed_a_change_of_validators_is_told_how_to_join(tmp_path, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)
    harness = Harness(actors=5, specifications=())
    harness.block()
    home_of(Path("absent"), harness, 1)
    harness.block(harness.bond(4, 40))
    harness.block()
    home_of(Path("4"), harness, 4)
    assert sign(harness, 4, 4).exit_code == 0
    read("found", "--continue", "4.consent")
    read("join", "genesis.json", "--yes", "--home", 4)

    advice = complaint(run("join", "genesis.json", "--yes", "--home", "absent"), 1)

    export, load = re.findall(r"`bflnode (.*?)`", advice)
    read(*export.replace("HOME", "4").split())
    read(*load.split(), "--home", "absent")
    read("join", "genesis.json", "--yes", "--home", "absent")


def test_a_lost_follower_is_suspended_only_if_it_blocks_decisions(tmp_path: Path) -> None:
    harness = Harness(specifications=(), actors=7, members=7, has_fixed_validators=True)
    harness.block()
    tip = Tip(harness.height, harness.blocks[-1].id, harness.now_ms, harness.tree.root)
    accounts = [harness.account(actor) for actor in range(7)]
    for lost, fault in ((accounts[5:], "need no new chain"), (accounts[3:], "leave it out of --lost")):
        with pytest.raises(FoundingError, match=fault):
            continued_genesis(harness.genesis, tip, harness.tree, accounts[:4], lost)

    genesis = continued_genesis(harness.genesis, tip, harness.tree, accounts[:3], accounts[3:6])

    assert (set(genesis.members), genesis.supply) == ({*accounts[:3], accounts[6]}, harness.genesis.supply)
    assert parse_genesis(format_genesis(genesis)) == genesis
    home_of(tmp_path / "follower", harness, 6)
    check_continuation(Home(tmp_path / "follower"), Continuation(genesis, {}, {}))
    with pytest.raises(FoundingError, match="does not follow"):
        check_continuation(
            Home(tmp_path / "follower"),
            Continuation(replace(genesis, offers=tuple(replace(one, stake=TOKEN) for one in genesis.offers)), {}, {}),
        )
