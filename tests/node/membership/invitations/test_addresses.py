"""A member's address from joining on: the prompt, the dial-back, a move, and the founder's removal."""

from dataclasses import replace
from pathlib import Path

import click
import pytest
import trio

from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.state.tables import current_validators
from bflnode.node.cli.admin.invitation import join_by_invitation
from bflnode.node.cli.admin.new_home import JoinRequest
from bflnode.node.cli.console.addresses import change_address, request_dial_back
from bflnode.node.config.home import Home, HomeError
from bflnode.node.config.settings import change_settings, load_configuration
from bflnode.node.diagnosis.checks import CheckResult
from bflnode.node.diagnosis.doctor import examine, inspect_node
from bflnode.node.membership.founding.address import store_address
from bflnode.node.membership.invitations import dial_back
from bflnode.node.membership.invitations.invitation import Invitation
from bflnode.node.membership.invitations.join_client import ask_inviter
from bflnode.node.testnets.folder import free_ports
from tests.node.command_line import complaint, run
from tests.node.membership.invitations import test_joining
from tests.node.membership.invitations.test_joining import IDLE, approve, codes, command, invite, join, until_decided
from tests.node.networks import eventually
from tests.node.nodes import running, until

founder = test_joining.founder


async def failed_checks(home: Home) -> list[str]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("bflnode.node.diagnosis.doctor.machine_checks", lambda _: [])  # which take seconds
        checks = await examine(inspect_node(home, None), [])
    return [check.name for check in checks if check.verdict is CheckResult.FAILED]


@pytest.mark.slow
async def test_the_dial_back_needs_a_valid_invitation_and_the_joiners_key_and_is_bounded(
    founder: Home, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    home, (port, closed) = Home(Path("south").absolute()), free_ports(0, 2)
    answers = iter(["127.0.0.1:80", "127.0.0.1"])
    monkeypatch.setattr(dial_back, "MAX_ATTEMPTS", 3)
    async with running([founder], **IDLE) as (north,):
        text = await invite(north, "south", "--validator")
        with monkeypatch.context() as terminal:
            terminal.setattr("sys.stdin.isatty", lambda: True)
            terminal.setattr(click, "confirm", lambda *_, **__: True)
            terminal.setattr(click, "prompt", lambda *_, **__: next(answers))
            await trio.to_thread.run_sync(join_by_invitation, home, JoinRequest(target=text, port=port, rpc_port=0))

        for dialled, joiner_reads, inviter_reads in (
            (closed, "could not reach", "NOT reached"),
            (north.configuration.p2p.port, "could not reach", "NOT reached"),  # another node of this network answers
            (port, "reached this node", "reached"),
            (port, "allows 3 tests", "reached"),
        ):
            change_settings(home, {"p2p": {"external_port": dialled}})
            await trio.to_thread.run_sync(request_dial_back, home)
            assert joiner_reads in capsys.readouterr().err
            [listed] = await command(north, "invite")
            assert listed["dial_back"] == f"127.0.0.1:{dialled} ({inviter_reads} when it joined)"

        await command(north, "invite", "south", "--revoke")
        invitation = Invitation.from_text(text)
        for unusable, words in ((invitation, "revoked"), (replace(invitation, token=bytes(16)), "altered")):
            with pytest.raises(HomeError, match=words):
                await trio.to_thread.run_sync(ask_inviter, home, unusable, lambda one: one.dial_back("127.0.0.1", port))


def test_a_remote_site_cannot_name_the_inviters_own_machine_or_link() -> None:
    hosts = ("192.0.2.7", "127.0.0.2", "::ffff:127.0.0.1", "localhost", "0.0.0.0", "fe80::1", "224.0.0.1")
    assert [host for host in hosts if dial_back.may_dial(host, is_same_machine=False)] == ["192.0.2.7"]


@pytest.mark.slow
async def test_joining_keeps_the_proxy_and_warns_a_validator_without_an_address(
    founder: Home, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    proxy = f"http://site:hunter2@127.0.0.1:{free_ports(0, 1)[0]}"
    async with running([founder], **IDLE) as (north,):
        text = await invite(north, "south", "--validator")
        with monkeypatch.context() as shell:
            shell.setenv("BFLNODE_P2P__PROXY", proxy)
            home = await join("south", text)
    output = "".join(capsys.readouterr())
    assert (load_configuration(home).p2p.proxy, home.configuration_file.stat().st_mode & 0o777) == (proxy, 0o600)
    assert ("hunter2" in output, "warning: without --address" in output) == (False, True)


def test_an_address_is_stored_changed_and_removed(
    founder: Home, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    for given, expected in (
        (("192.0.2.7",), ("0.0.0.0", "192.0.2.7")),
        (("2001:db8::7",), ("::", "2001:db8::7")),
        (("192.0.2.7", "127.0.0.2"), ("127.0.0.2", "192.0.2.7")),
        (("node.example.org",), ("127.0.0.2", "node.example.org")),
        (("none",), ("127.0.0.1", "")),
    ):
        assert (store_address(founder, *given), store_address(founder, *given)) == (True, False)
        p2p = load_configuration(founder).p2p
        assert (p2p.host, p2p.external_host) == expected
    for unusable in ("0.0.0.0", "192.0.2.777", "my machine"):
        assert "peers cannot dial" in complaint(run("start", "--address", unusable, "--home", "north"), 1)
    monkeypatch.setenv("BFLNODE_P2P__EXTERNAL_HOST", "192.0.2.7")
    change_address(founder, "192.0.2.8", None, None)
    assert "BFLNODE_P2P__EXTERNAL_HOST overrides" in capsys.readouterr().err


@pytest.mark.slow
async def test_a_member_follows_the_founders_move_and_stops_dialling_it_after_its_removal(founder: Home) -> None:
    async with running([founder], **IDLE) as (north,):
        home = await join("south", await invite(north, "south", "--validator"))
        await approve(north, codes(founder)["south"])
        async with running([home], **IDLE) as (south,):
            await until(south, lambda: len(current_validators(south.chain.tree)) == 2)

    store_address(founder, "127.0.0.2")
    async with running([founder], **IDLE) as (north,):
        assert await failed_checks(home) == ["tcp"]
        once = {"persistent_peers": (*load_configuration(home).p2p.persistent_peers, *north.peers.advertised)}
        async with running([home], p2p=once, **IDLE) as (south,):
            await eventually(south.peers.ids)
        await eventually(lambda: not north.peers.ids())
        assert await failed_checks(home) == []

        async with running([home], **IDLE) as (south,):
            await eventually(south.peers.ids)
            assert (south.network.dialled_address(north.network.peer_id),) == north.peers.advertised
            removal = ("decision", "draft", "--remove", account_text(north.key.account), "--send")
            code = (await command(north, *removal))["code"]
            await eventually(lambda: code in codes(home).values())
            await approve(south, code)
            await until_decided(south, 2)
            await eventually(lambda: not south.network.remembered())

    async with running([home], **IDLE) as (south,):
        assert (south.network.remembered(), south.peers.discovery.book.sample(9)) == ((), ())
    assert await failed_checks(home) == []


@pytest.mark.slow
async def test_doctor_dials_a_member_that_is_not_configured_at_its_new_address(
    founder: Home, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("bflnode.node.diagnosis.doctor.machine_checks", lambda _: [])
    async with running([founder], **IDLE) as (north,):
        home = await join("south", await invite(north, "south"))
        await approve(north, codes(founder)["south"])
        for host in ("127.0.0.2", "127.0.0.9"):
            store_address(home, host)
            async with running([home], **IDLE):
                await eventually(lambda host=host: host in str(north.peers.discovery.book.members))
            await eventually(lambda: not north.peers.ids())
    moved, dialled = (one for one in await examine(inspect_node(founder, None), []) if "127.0.0.9" in one.subject)
    assert "moved here from /ip4/127.0.0.2" in moved.text
    assert (dialled.name, dialled.verdict) == ("tcp", CheckResult.WARNING)
