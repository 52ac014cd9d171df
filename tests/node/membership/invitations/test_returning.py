"""Removed members that are invited again, between whole nodes in this process."""

from pathlib import Path

import pytest
import trio

from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.state.membership import governance
from bflnode.node.cli.admin.invitation import join_by_invitation
from bflnode.node.cli.admin.new_home import JoinRequest
from bflnode.node.cli.console.options import CommandError
from bflnode.node.config.home import Home
from bflnode.node.privacy.datasets.rebuilt_home import is_on_hold, load_former_use
from bflnode.node.runtime.health.findings import Cause
from bflnode.node.runtime.node import Node
from tests.node.command_line import complaint, read, run
from tests.node.membership.founding.test_home_setup import _tables  # noqa: F401 - a fixture
from tests.node.membership.invitations import test_joining
from tests.node.membership.invitations.test_joining import (
    IDLE,
    approve,
    codes,
    command,
    invite,
    join,
    until_decided,
    until_voters,
)
from tests.node.networks import eventually
from tests.node.nodes import by_command, running, until
from tests.node.runtime.test_rebuilt_home import has_schema, takes_part

founder = test_joining.founder
pytestmark = pytest.mark.slow


async def admit(inviter: Node, folder: str, name: str, *options: str) -> Home:
    """Admit a site with a table, by the inviter's vote alone."""
    home = Home(Path(folder).absolute())
    target = await invite(inviter, name, *options)
    request = JoinRequest(
        target=target, data="full.csv", reading={"schema": Path("schema.toml")}, port=0, rpc_port=0, yes=True
    )
    await trio.to_thread.run_sync(join_by_invitation, home, request)
    assert await approve(inviter, *codes(inviter.home).values()) == "included"
    await eventually(lambda: not codes(inviter.home))
    return home


async def decide(author: Node, other: Node, *options: str) -> None:
    number = governance(other.chain.tree).decisions + 1
    draft = await command(author, "decision", "draft", *options, "--send")
    await eventually(lambda: draft["code"] in codes(other.home).values())
    await approve(other, draft["code"])
    await until_decided(other, number)
    await eventually(lambda: not codes(other.home))


async def publish(node: Node, name: str, epsilon: float, site: Node) -> bytes:
    settings = f"epsilon = {epsilon}\nrounds = 1\nreward = 1\nparticipants = 3\n"
    Path("task.toml").write_text(f'schema = "schema.toml"\noutcome = "died"\n{settings}')
    await command(node, "task", "publish", "task.toml", "--name", name, "--yes")
    task = bytes.fromhex((await command(node, "task", "show", name))["id"])
    await eventually(lambda: site.duty_runner.reason_against(task) and has_schema(site, task))
    return task


async def text_of(node: Node, *arguments: str) -> str:
    return " ".join((await by_command(node, *arguments)).output.split())


async def test_a_member_that_was_removed_in_its_absence_is_shown_the_way_back(founder: Home, capsys) -> None:
    async with running([founder], **IDLE) as (north,):
        first = await invite(north, "south")
        old = await join("old", first)
        await approve(north, codes(founder)["south"])
        async with running([old], **IDLE) as (south,):
            await until_voters(south, 2)
            removal = await command(south, "decision", "draft", "--remove", "south", "--send")
            await eventually(lambda: "" in codes(founder))
        other = await invite(north, "west")
        for invitation in (first, other):  # as a service repeats its command, and by mistake
            await join("old", invitation)
            assert "add --home NEW-FOLDER" in " ".join(capsys.readouterr().err.split())
        await approve(north, removal["code"])

        again = await command(north, "invite", "south")
        assert "If this is another organisation, give it another name" in str(again["warnings"])
        for invitation in (first, other, again["invitation"]):
            with pytest.raises(CommandError, match="repeat this command with --home NEW-FOLDER"):
                await join("old", invitation)
        async with running([old], **IDLE) as (south,):
            await eventually(lambda: Cause.REMOVED in {one.cause for one in south.watch.look()})
            [finding] = south.watch.look()
            assert "--home NEW-FOLDER" in str(finding)

        new, west = await join("new", again["invitation"]), await join("west", other)
        answer = await command(north, "decision", "approve", *codes(founder).values(), "--yes")
        assert str(answer).count("a removed member was named south") >= 1
        async with running([new, west], **IDLE):
            await until_voters(north, 3)
            await eventually(lambda: is_on_hold(new))
    assert (load_former_use(new).accounts, load_former_use(new).epsilon) == ((account_text(old.load_account()),), 0)
    assert (load_former_use(west), is_on_hold(west)) == (None, False)


async def test_a_returning_member_keeps_the_spent_budget_of_all_its_keys(founder: Home) -> None:
    read("data", "schema", "full.csv", "-o", "schema.toml")
    confirm = ("data", "withdraw", "--confirm-list", "--yes")
    async with running([founder], **IDLE) as (north,):
        first = await admit(north, "first", "south")
        async with running([first]) as (south,):
            await until_voters(north, 2)
            early = await publish(north, "early", 3, south)
            await command(south, "task", "approve", "early", "--yes")
            await until(south, lambda: takes_part(south, early))
            await publish(north, "costly", 3, south)
            assert "training.epsilon is 4" in complaint(
                await by_command(south, "task", "approve", "costly", "--yes"), 1
            )
            await decide(south, north, "--remove", "south")

        second = await admit(north, "second", "South")
        await trio.to_thread.run_sync(read, *confirm, "--home", second.root)  # too early to count
        async with running([second]) as (south,):
            await eventually(lambda: is_on_hold(second))
            await until_voters(south, 2)
            small = await publish(north, "small", 1, south)
            told = f"(key {account_text(first.load_account())[:12]}) spent up to epsilon 3 (delta 1e-05)"
            for arguments in (("status",), ("data", "list"), ("data", "policy", "shard")):
                shown = await text_of(south, *arguments)
                assert (told in shown, "--confirm-list" in shown) == (True, True)
            assert "--confirm-list" in complaint(await by_command(south, "task", "approve", "small", "--yes"), 1)
            assert told in await text_of(south, *confirm)
            assert "training.epsilon is 4" in complaint(
                await by_command(south, "task", "approve", "costly", "--yes"), 1
            )
            assert "early" in {one["name"] for one in await command(south, "task", "pending")}
            await command(south, "task", "approve", "early", "--yes")
            approved = await text_of(south, "task", "approve", "small", "--yes")
            assert "of 4 spent, including epsilon 3 under this member's earlier key" in approved
            await until(south, lambda: takes_part(south, early) and takes_part(south, small))
            before = (await command(south, "status"))["privacy"]["agreed_epsilon"]

            heir = Home(Path("heir").absolute())
            network = ("--genesis", founder.genesis_file, "--network-key", founder.network_key_file)
            await trio.to_thread.run_sync(read, "init", "--home", heir.root, *network, "--port", 0, "--rpc-port", 0)
            await decide(south, north, "--replace-key", "South", account_text(heir.load_account()))
        async with running([heir], **IDLE) as (south,):
            await eventually(lambda: load_former_use(heir))
            await decide(south, north, "--remove", "South")

        third = await admit(north, "third", "south")
        async with running([third]) as (south,):
            await eventually(lambda: is_on_hold(third))
            await until_voters(north, 2)
            use = load_former_use(third)
            assert use.accounts == tuple(account_text(home.load_account()) for home in (heir, second, first))
            status = await command(south, "status")
            assert status["earlier_key_epsilon"] == use.epsilon == pytest.approx(status["privacy"]["epsilon"])
            assert use.epsilon == pytest.approx(before, rel=0.01)

    signing = ("found", "--continue", "--founders", "north", "--lost", "south", "-o", "north.consent")
    await trio.to_thread.run_sync(lambda: read(*signing, "--yes", "--home", founder.root))
    joined = await trio.to_thread.run_sync(run, "join", "north.consent", "--yes", "--home", third.root)
    assert joined.exit_code == 0, joined.output
    continued = await trio.to_thread.run_sync(read, "status", "--home", third.root)
    assert continued["privacy"]["epsilon"] == pytest.approx(use.epsilon)


async def test_a_removed_founder_returns_with_its_spent_budget(founder: Home) -> None:
    read("data", "schema", "full.csv", "-o", "schema.toml")
    read("data", "add", "shard", "full.csv", "--schema", "schema.toml", "--home", founder.root)
    async with running([founder]) as (north,):
        home = await admit(north, "south", "south", "--validator")
        async with running([home], **IDLE) as (south,):
            await until_voters(south, 2)
            task = await publish(south, "early", 3, north)
            await command(north, "task", "approve", "early", "--yes")
            await until(north, lambda: takes_part(north, task))
            await decide(north, south, "--remove", "north")
    async with running([home], **IDLE) as (south,):
        new = await admit(south, "again", "north")
        async with running([new]):
            await eventually(lambda: is_on_hold(new))
            await until_voters(south, 2)
        assert (await command(south, "account", "north"))["account"] == account_text(new.load_account())
    stopped = await trio.to_thread.run_sync(read, "status", "--home", new.root)
    assert stopped["privacy"]["epsilon"] == pytest.approx(load_former_use(new).epsilon) == pytest.approx(3, rel=0.01)


async def test_exact_sums_of_the_earlier_key_count_as_changed_data(founder: Home) -> None:
    read("data", "schema", "full.csv", "-o", "schema.toml")
    Path("newton.toml").write_text(
        'schema = "schema.toml"\noutcome = "died"\nepsilon = 0\nsolver = "newton"\nrounds = 2\n'
    )

    async def approval(site: Node, name: str, *options: str):
        task = bytes.fromhex((await command(north, "task", "show", name))["id"])
        await eventually(lambda: site.duty_runner.reason_against(task) and has_schema(site, task))
        await command(site, "data", "policy", "shard", "--privacy", "optional")
        consents = ("--exact", "--allow", "unmasked-sums", *options)
        return task, await by_command(site, "task", "approve", name, "--yes", *consents)

    async with running([founder], **IDLE) as (north,):
        async with running([await admit(north, "old", "south")]) as (south,):
            await until_voters(south, 2)
            await command(
                north, "task", "publish", "newton.toml", "--name", "first", "--set", "participants=2", "--yes"
            )
            first, approved = await approval(south, "first")
            assert approved.exit_code == 0, approved.output
            await until(south, lambda: takes_part(south, first))
            await decide(south, north, "--remove", "south")

        new = await admit(north, "new", "south")
        async with running([new]) as (south,):
            await eventually(lambda: is_on_hold(new))
            assert "took part in 1 task without noise" in await text_of(
                south, "data", "withdraw", "--confirm-list", "-y"
            )
            await command(
                north, "task", "publish", "newton.toml", "--name", "second", "--set", "participants=2", "--yes"
            )
            assert "changed-data" in complaint((await approval(south, "second"))[1], 1)
            assert (await approval(south, "second", "--allow", "changed-data"))[1].exit_code == 0
