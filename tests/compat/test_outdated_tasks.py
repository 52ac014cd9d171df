"""The open tasks of editions 1 to 11 are not trained. They are refunded, and keep their rounds, models and charges."""

import re
import shlex
from pathlib import Path

import pytest

from bflnode.client import connect
from bflnode.consensus.chain.block import BlockCommit, CommitSignature, VoteKind, sign_vote
from bflnode.consensus.chain.edition import LATEST_EDITION
from bflnode.consensus.chain.outdated import is_outdated
from bflnode.consensus.chain.task import TaskStatus
from bflnode.consensus.economy.scheduling import open_tasks
from bflnode.consensus.ledger import build_block
from bflnode.consensus.rounds.duties import last_settled
from bflnode.consensus.state.tables import (
    ACCOUNTS,
    PARTICIPANTS,
    SETTLED,
    STAKES,
    TASKS,
    current_validators,
    settled_key,
)
from bflnode.consensus.state.workspace import BlockContext
from bflnode.consensus.validators.leaders import current_leader
from bflnode.node.chain.outdated_tasks import is_stranded
from bflnode.node.chain.stored import open_store
from bflnode.node.config.home import Home
from tests.node.command_line import complaint, read, run
from tests.waiting import eventually

from .archives import awake, recorded, start_without_upgrade, unpack, upgrade, wait_until_cancelled, without_baselines
from .test_frozen_consortium import wait_for_tasks

MOST_BLOCKS = 400
"""Empty blocks, half a minute apart, in which a running task passes all its deadlines."""


def add_empty_block(store, tree, keys):
    """Append a block that all validators have signed, as late as one block may move the tasks' clocks."""
    tip, validators, genesis = store.tip(), current_validators(tree), store.genesis
    height, parent, last = tip.height + 1, store.header(tip.height), store.commit(tip.height)
    context = BlockContext(height, 0, tip.time_ms + genesis.parameters.max_step_ms, current_leader(tree, height, 0))
    block, done = build_block(genesis, tree, parent, context, last_commit=last, candidates=())
    votes = (
        sign_vote(keys[one], genesis.chain_id, VoteKind.PRECOMMIT, height, 0, block.id) for one in validators.accounts
    )
    signed = tuple(CommitSignature(index, vote.signature) for index, vote in enumerate(votes))
    store.append(block, BlockCommit(height, 0, block.id, signed), done.changes)
    tree.apply(done.changes)


def standing(tree, task):
    """What a task's end must not change: its settled rounds, its sites' reputation, and all stakes."""
    rounds = [SETTLED.get(tree, settled_key(task.id, number)) for number in range(1, last_settled(tree, task) + 1)]
    return rounds, [one.reputation for _, one in PARTICIPANTS.scan(tree, task.id)], list(STAKES.scan(tree))


def said(*arguments):
    result = run(*arguments)
    return " ".join((result.stdout + result.stderr).split())


@pytest.mark.slow
@pytest.mark.parametrize(
    ("archive", "name"),
    [
        *(("1/demo", "digits"), ("3/tabular", "study"), ("4/studies", "shared"), ("4/studies", "again")),
        *(("5/consortium", "grove"), ("6/invited", "running"), ("7/skewed", "compressed"), ("8/grouped", "labels")),
        *(("9/pending", "clusters"), ("10/defaults", "npz"), ("11/defaults", "npz")),
    ],
)
def test_a_task_that_nobody_trains_is_refunded_and_keeps_its_rounds_model_and_charges(archive, name, tmp_path):
    homes = [Home(path.parent) for path in sorted(unpack(archive, tmp_path).glob("*/config"))]
    keys, home = {one.load_account(): one.load_account_key() for one in homes}, ("--home", homes[0].root)
    spent = read("status", *home)["privacy"]
    with open_store(homes[0]) as store:
        tree = store.load_state()
        [task] = (one for one in open_tasks(tree) if one.specification.name == name)
        assert is_stranded(tree, task)
        before, balance = standing(tree, task), ACCOUNTS.get(tree, task.requester).balance

        for _ in range(MOST_BLOCKS):
            if TASKS.get(tree, task.id).status is not TaskStatus.CANCELLED:
                add_empty_block(store, tree, keys)

    assert standing(tree, task)[1:] == before[1:]
    assert standing(tree, task)[0][: len(before[0])] == before[0]
    assert ACCOUNTS.get(tree, task.requester).balance >= balance + task.escrow
    shown = read("task", "show", task.number, *home)
    assert (shown["status"], shown["escrow"]) == ("cancelled", 0)
    assert re.fullmatch(
        rf"it is outdated: .* was refunded, .* upgrade the chain .* publish {task.number}`.*", shown["status_reason"]
    )
    if spent:
        assert read("status", *home)["privacy"]["epsilon"] == spent["epsilon"]
    if shown["has_model"] and shown["terms"]:  # a task without terms has only its clusters' models
        read("task", "result", task.number, "-o", tmp_path / "kept.safetensors", *home)
    assert read("chain", "verify", *home)["is_valid"]


def test_the_successor_of_a_repeating_task_is_outdated_too_until_the_upgrade(tmp_path):
    homes = [Home(path.parent) for path in sorted(unpack("9/repeating", tmp_path).glob("*/config"))]
    keys = {one.load_account(): one.load_account_key() for one in homes}
    with open_store(homes[0]) as store:
        tree = store.load_state()
        [first] = open_tasks(tree)
        while open_tasks(tree)[0].id == first.id:
            add_empty_block(store, tree, keys)

    assert [(one.number, is_outdated(one)) for one in open_tasks(tree)] == [(first.number + 1, True)]


def test_a_stopped_home_says_that_its_task_is_outdated_wherever_the_owner_looks(tmp_path):
    home = ("--home", unpack("3/tabular", tmp_path) / "north")

    for command in ("task show study", "task list", "task pending", "task approve study", "status"):
        assert "is outdated" in said(*command.split(), *home), command
    assert [task.get("is_outdated") for task in read("task", "list", *home)] == [None, None, True]
    assert run("task", "approve", "study", *home).exit_code == 1


def test_an_interrupted_run_is_not_resumed(short_path):
    folder = awake(unpack("11/defaults", short_path)).directory

    assert "task 0 cannot be resumed, because it is outdated" in complaint(run("testnet", "resume", folder), 1)


@pytest.mark.slow
def test_a_private_task_is_not_trained_and_the_advice_gives_its_result_under_todays_terms(short_path):
    folder, sites = unpack("3/tabular", short_path), ("north", "south")
    network, (north, south) = without_baselines(awake(folder)), (("--home", folder / site) for site in sites)
    spent = recorded(folder, "north")["status"]["privacy"]["epsilon"]

    try:
        start_without_upgrade(network)
        eventually("health has the cause", lambda: "task-outdated" in run("health", "--json", *north).stdout)
        reason = read("task", "show", "study", *north)["status_reason"]
        [publish] = (shlex.split(one) for one in re.findall(r"`bflnode (task publish .*?)`", reason))
        assert "`bflnode chain upgrade approve -o NAME.json" in complaint(run(*publish, "--yes", *north), 1)
        read("chain", "upgrade", "approve", "-o", folder / "alone.json", *north)
        assert "more than two thirds are required" in said("chain", "upgrade", "apply", folder / "alone.json", *north)
        assert upgrade(network.testnet, folder).exit_code == 0
        wait_until_cancelled(folder, sites, ["2"])
        reason = read("task", "show", "study", *south)["status_reason"]
        assert re.search(r"was refunded, .* Next: publish it again with `bflnode task publish 2`", reason)
        assert read("status", *north)["privacy"]["epsilon"] == pytest.approx(spent)
        network.down("south")
        network.up("south")
        read(*publish, "--set", "seed=1", "--set", "epsilon=0.5", "--yes", "--approve", "--data", "consented", *north)
        wait_for_tasks([folder / "north"], ("3",))
    finally:
        network.down()

    assert re.search(r"2 \(study\), cancelled .* 3 \(study\) ", said("reward", "audit", *south))
    verified = read("chain", "verify", "--reexecute", *south)
    assert [task["reexecuted"] for task in verified["reexecution"]] == [2, 1, 2, 4]
    assert read("chain", "upgrade", "status", *south)["edition"] == LATEST_EDITION


@pytest.mark.slow
@pytest.mark.parametrize(
    ("archive", "status", "settled"),
    [
        ("2/valued", "done", 5),
        pytest.param("3/valued", "cancelled", 4, marks=pytest.mark.release),
        pytest.param("5/defaults", "done", 5, marks=pytest.mark.release),
        ("7/valued", "done", 5),
    ],
)
def test_a_round_past_commit_and_a_valuation_complete(archive, status, settled, short_path: Path):
    network = without_baselines(awake(unpack(archive, short_path)))

    network.up()
    try:
        network.wait_until_done(rounds=settled)
        with connect(short_path / "node0") as node:
            eventually(f"it is {status}", lambda: node.task("0")["status"] == status)
    finally:
        network.down()

    assert read("reward", "audit", "--home", short_path)["is_valid"]
    verified = read("chain", "verify", "--reexecute", "--home", short_path)
    assert [task["reexecuted"] for task in verified["reexecution"]] == [settled]
    assert all(one["standing"] == "active" for one in read("validator", "list", "--home", short_path))
