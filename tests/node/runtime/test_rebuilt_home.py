"""A site loses its home in a running network. Even with automatic approval, the new one keeps out of earlier tasks."""

import shutil
from pathlib import Path

import pytest
import trio

from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.state.tables import PARTICIPANTS, TASKS, participant_key
from bflnode.node.config.home import Home
from bflnode.node.privacy.datasets.rebuilt_home import is_on_hold, load_origin, record_origin
from bflnode.node.runtime.node import Node
from tests.consensus.deciding import replace_key
from tests.consensus.rounds.test_sums import masked, settle
from tests.node.command_line import complaint, read, run
from tests.node.membership.founding.test_home_setup import _tables  # noqa: F401 - a fixture
from tests.node.membership.invitations.test_joining import IDLE, command, founder  # noqa: F401 - a fixture
from tests.node.networks import eventually
from tests.node.nodes import by_command, running, until
from tests.node.stored_homes import home_of


async def new_home(name: str, first: Home, *options: object) -> Home:
    network = ("--genesis", first.genesis_file, "--network-key", first.network_key_file, "--port", 0, "--rpc-port", 0)
    await trio.to_thread.run_sync(
        read, "init", "--home", name, *network, "--data", "full.csv", "--schema", "schema.toml", *options
    )
    return Home(Path(name).absolute())


async def publish(node: Node, name: str) -> bytes:
    Path("task.toml").write_text(
        'schema = "schema.toml"\noutcome = "died"\nepsilon = 1\nrounds = 1\nreward = 1\nparticipants = 3\n'
    )
    await command(node, "task", "publish", "task.toml", "--name", name, "--yes")
    return bytes.fromhex((await command(node, "task", "show", name))["id"])


def has_schema(node: Node, task: bytes) -> bool:
    return any(node.home.blobs.glob(f"*/{TASKS.get(node.chain.tree, task).terms.schema.hex()}"))


def takes_part(node: Node, task: bytes) -> bool:
    return PARTICIPANTS.get(node.chain.tree, participant_key(task, node.key.account)) is not None


@pytest.mark.slow
@pytest.mark.parametrize("key", ["same", "same, known only from the chain", "replaced"])
async def test_a_rebuilt_home_does_not_run_a_task_that_the_lost_one_rejected(founder: Home, key: str) -> None:  # noqa: F811
    read("data", "schema", "full.csv", "-o", "schema.toml")
    lost = await new_home("lost", founder)
    account = account_text(lost.load_account())
    async with running([founder], **IDLE) as (north,):
        await command(
            north,
            "decision",
            "draft",
            "--add-member",
            "south",
            account,
            0,
            "--no-vote",
            "--grant",
            account,
            1000,
            "--send",
        )
        rejected, approved = await publish(north, "rejected"), await publish(north, "approved")
        async with running([lost]) as (south,):
            await eventually(lambda: "your approval" in south.duty_runner.reason_against(approved))
            await eventually(lambda: has_schema(south, approved))
            await command(south, "task", "reject", "rejected")
            await command(south, "task", "approve", "approved", "--yes")
            await until(south, lambda: takes_part(south, approved))
            budget = (await command(south, "status"))["privacy"]

        old_key = () if key == "replaced" else ("--account-key", lost.account_key_file)
        home = await new_home("rebuilt", founder, "--approval", "automatic", *old_key)
        if key == "replaced":
            await command(
                north, "decision", "draft", "--replace-key", "south", account_text(home.load_account()), "--send"
            )
        elif key != "same":  # as `init` leaves a key that comes with its admission
            record_origin(home, has_imported_key=True, is_rebuilt=False)
            home.confirm_withdrawals()
        await command(north, "decision", "draft", "--grant", "north", 1, "--send")

        async with running([home]) as (south,):
            await eventually(lambda: load_origin(home).earlier_tasks)
            await eventually(lambda: "--confirm-list" in south.duty_runner.reason_against(rejected))
            assert "--confirm-list" in complaint(await by_command(south, "task", "approve", "rejected", "--yes"), 1)
            assert (await command(south, "status"))["privacy"]["epsilon"] >= budget["epsilon"] > 0
            await command(south, "data", "withdraw", "--confirm-list", "--yes")
            later = await publish(north, "later")
            await until(south, lambda: takes_part(south, later))
            await eventually(lambda: "may have been rejected" in south.duty_runner.reason_against(rejected))
            assert {one["name"] for one in (await command(south, "status"))["pending_tasks"]} == {
                "rejected",
                "approved",
            }
            await command(south, "task", "approve", "approved", "--yes")
            assert [one["name"] for one in (await command(south, "status"))["pending_tasks"]] == ["rejected"]
            assert (takes_part(south, rejected), is_on_hold(home)) == (False, False)

            await command(south, "task", "approve", "rejected", "--yes")
            await until(south, lambda: takes_part(south, rejected))


@pytest.mark.slow
@pytest.mark.parametrize("confirms_first", [True, False])
async def test_a_restored_home_does_not_run_a_task_that_was_rejected_after_its_backup(founder, confirms_first):  # noqa: F811
    read("data", "schema", "full.csv", "-o", "schema.toml")
    lost, home = await new_home("lost", founder, "--approval", "automatic"), Home(Path("restored").absolute())
    account, confirm = account_text(lost.load_account()), ("data", "withdraw", "--confirm-list", "--yes")
    admit = ("--add-member", "south", account, 0, "--no-vote", "--grant", account, 1000)
    shutil.copytree(lost.root, home.root, ignore=shutil.ignore_patterns("first-start", "origin.json"))
    async with running([founder], **IDLE) as (north,):
        await command(north, "decision", "draft", *admit, "--send")
        rejected = await publish(north, "rejected")
        async with running([lost], **IDLE) as (south,):
            await until(south, lambda: TASKS.get(south.chain.tree, rejected) is not None)
            await command(south, "task", "reject", "rejected")
        if confirms_first:
            await trio.to_thread.run_sync(read, *confirm, "--home", home.root)

        async with running([home]) as (south,):
            await eventually(lambda: load_origin(home))
            await command(north, "decision", "draft", "--grant", "north", 1, "--send")
            await eventually(lambda: load_origin(home).earlier_tasks)
            await command(south, *confirm)
            later = await publish(north, "later")
            await until(south, lambda: takes_part(south, later))
            assert [one["name"] for one in (await command(south, "status"))["pending_tasks"]] == ["rejected"]
            assert not takes_part(south, rejected)

            await command(south, "task", "approve", "rejected", "--yes")
            await until(south, lambda: takes_part(south, rejected))


def test_a_rebuilt_homes_policy_shows_its_hold_missing_history_and_new_split(founder: Home) -> None:  # noqa: F811
    read("data", "schema", "full.csv", "-o", "schema.toml")
    read("data", "add", "shard", "full.csv", "--schema", "schema.toml", "--home", founder.root)
    policy = ("data", "policy", "shard", "--home", founder.root)
    assert "rebuilt" not in read(*policy)

    record_origin(founder, has_imported_key=False, is_rebuilt=True)
    shown = run(*policy).stdout
    for words in ("Nothing while on hold", "--confirm-list", "budget may be missing", "train/test split"):
        assert words in shown
    founder.confirm_withdrawals()
    assert list(read(*policy)["rebuilt"]) == ["history", "split"]


def test_the_report_counts_the_models_of_a_lost_key_and_explains_its_charge(tmp_path: Path) -> None:
    harness = masked(epsilon_milli=2_000)
    for _ in range(2):
        settle(harness)
    report = ("data", "report", "--home", home_of(tmp_path / "heir", harness, replace_key(harness, 1)).root)

    [use] = (one for one in read(*report)["report"]["uses"] if one["task"] == harness.task_id.hex())
    assert (use["models"], use["epsilon"]) == (2, pytest.approx(2, abs=0.01))
    shown = run(*report).stdout
    assert ("at least 2" in shown, "is an upper bound" in shown) == (True, True)
