"""Invitations and sent decisions between whole nodes in this process."""

import json
import time
from contextlib import AsyncExitStack
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import trio

from bflnode.consensus.chain.transaction import Action, ActionKind, Decide
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.state.membership import governance, voting_members
from bflnode.consensus.state.tables import ACCOUNTS, current_validators
from bflnode.node.chain.decision_file import DecisionFile
from bflnode.node.cli.admin.invitation import join_by_invitation
from bflnode.node.cli.admin.new_home import JoinRequest
from bflnode.node.config.home import Home, HomeError
from bflnode.node.membership.decisions import sent as sent_decisions
from bflnode.node.membership.decisions.relay import POLL_S, DecisionOffer, DecisionRelay
from bflnode.node.membership.decisions.sent import SentDecisions
from bflnode.node.membership.founding import first_member
from bflnode.node.membership.invitations.invitation import Invitation
from bflnode.node.p2p import discovery
from bflnode.node.p2p.messages import BLOCKS, CHUNKS, DECISIONS, FOLLOW, JOIN, MANIFESTS, PENDING, SNAPSHOTS
from bflnode.node.p2p.network import RemoteRefusal
from bflnode.node.p2p.transport.streams import PeerSession, TransportError
from bflnode.node.privacy.datasets.rebuilt_home import is_on_hold
from bflnode.node.queries.awaiting_owner import waiting
from bflnode.node.runtime.node import Node
from bflnode.node.testnets.folder import free_ports
from tests.consensus.setups import make_keys
from tests.node.command_line import complaint, run
from tests.node.membership.founding.test_safeguards import SAFEGUARDS, safeguards
from tests.node.networks import eventually
from tests.node.nodes import by_command, running, small_network, until

IDLE = {"training": {"enabled": False}}


@pytest.fixture
def founder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, request: pytest.FixtureRequest) -> Home:
    """An indirect parameter selects the edition."""
    monkeypatch.setattr(first_member, "LATEST_EDITION", getattr(request, "param", first_member.LATEST_EDITION))
    monkeypatch.chdir(tmp_path)
    ports = ("--port", free_ports(0, 1)[0], "--rpc-port", 0)
    founded = run("found", "--name", "north", "--address", "127.0.0.1", *ports, "--yes", "--home", "north")
    assert founded.exit_code == 0, founded.output
    return Home(tmp_path / "north")


async def command(node: Node, *arguments: object) -> Any:
    result = await by_command(node, *arguments, "--json")
    assert result.exit_code == 0, result.output
    return json.loads(result.stdout)


async def invite(node: Node, *arguments: object) -> str:
    return (await command(node, "invite", *arguments))["invitation"]


async def join(folder: str, invitation: str) -> Home:
    """The part of `start --join` before the node runs."""
    home = Home(Path(folder).absolute())
    await trio.to_thread.run_sync(
        join_by_invitation, home, JoinRequest(target=invitation, port=0, rpc_port=0, yes=True)
    )
    return home


async def approve(node: Node, code: str) -> str:
    return (await command(node, "decision", "approve", code, "--yes"))["status"]


def codes(home: Home) -> dict[str, str]:
    """The codes of the pending join requests, by name."""
    pending = (sent for sent in SentDecisions(home).all().values() if sent.is_listed)
    return {sent.file.decision.actions[0].name: sent.file.code for sent in pending}


async def until_decided(node: Node, number: int) -> None:
    await until(node, lambda: governance(node.chain.tree).decisions == number)


async def until_voters(node: Node, count: int) -> None:
    await until(node, lambda: len(voting_members(node.chain.tree)) == count)


@pytest.mark.parametrize("port", [1, 11, 111, 1111, 11111])
def test_an_invitation_is_found_in_a_quoted_mail(port: int) -> None:
    invitation = Invitation((f"/ip4/127.0.0.1/tcp/{port}",), b"c" * 32, b"k" * 32, b"t" * 16)
    text = invitation.to_text()
    mail = f"Zoë wrote:\n> Paste the bfl1 text:\n> > {text[:70]}\r\n> > {text[70:]}\n> Kind regards\n"

    assert Invitation.from_text(mail) == Invitation.from_text(f'"{text}"\n{mail}') == invitation
    with pytest.raises(HomeError, match="several invitations"):
        Invitation.from_text(mail + replace(invitation, token=bytes(16)).to_text())


def test_text_survives_line_breaks_and_any_changed_or_missing_character_is_noticed() -> None:
    invitation = Invitation(("/ip4/127.0.0.1/tcp/1",), b"c" * 32, b"k" * 32, b"t" * 16)
    text = invitation.to_text()

    assert Invitation.from_text(f" {text[:70]}\r\n{text[70:]}\n") == invitation
    for position in range(4, len(text)):
        other = "b" if text[position] == "a" else "a"
        for damaged in (text[:position], *(text[:position] + new + text[position + 1 :] for new in (other, "é"))):
            with pytest.raises(HomeError, match="incomplete or was altered"):
                Invitation.from_text(damaged)


@pytest.mark.slow
async def test_unusable_invitations_are_refused_and_their_holder_gets_nothing(founder: Home) -> None:
    async with running([founder], **IDLE) as (north,):
        await command(north, "decision", "draft", "--grant", "north", 1, "--send")
        expired = await invite(north, "east", "--valid-hours", 1e-9)
        replaced, valid = await invite(north, "South"), await invite(north, "south")
        parsed = Invitation.from_text(valid)
        home = await join("south", valid)
        for text, words in (
            (expired, "it expired at"),
            (replaced, "it was revoked"),
            (valid, "already used, with another key"),
            (replace(parsed, token=bytes(16)).to_text(), "it was altered"),
            (replace(parsed, chain_id=bytes(32)).to_text(), "it was altered"),
        ):
            with pytest.raises(HomeError, match=words):
                await join("other", text)
        assert (list(Path("other").rglob("*genesis*")), list(codes(founder))) == ([], ["south"])

        async with running([home], **IDLE) as (south,):
            await eventually(lambda: codes(founder)["south"] in str(south.watch.look()) and south.peers.ids())
            await command(north, "decision", "discard", codes(founder)["south"])
            unfinished = ("--add-member", "absent", account_text(make_keys(1)[0].account), "equal")
            await command(north, "decision", "draft", *unfinished, "--send")
            await eventually(lambda: "was declined" in south.applicant.obstacle)
            await trio.sleep(1)
            assert (south.chain.height, DECISIONS in south.network.statistics()["messages_in"]) == (0, False)
            for protocol in (BLOCKS, MANIFESTS, CHUNKS, SNAPSHOTS, PENDING, FOLLOW, DECISIONS):
                with pytest.raises(RemoteRefusal, match="barred"):
                    await south.network.request(
                        north.network.peer_id, protocol, b"", timeout_s=60, max_response_bytes=9
                    )

        await join("south", await invite(north, "south"))
        assert await approve(north, codes(founder)["south"]) == "included"
        assert (await command(north, "invite"))[-1]["state"] == "admitted"


@pytest.mark.slow
@pytest.mark.parametrize("founder", [6], indirect=True)
async def test_simultaneous_requests_survive_a_restart_and_the_lapsed_one_is_drafted_again(founder: Home) -> None:
    async with running([founder], **IDLE) as (north,):
        homes = [await join(name, await invite(north, name, "--validator")) for name in ("south", "east")]
    first = codes(founder)

    async with running([founder], **IDLE) as (north,):
        assert await approve(north, first["south"]) == "included"
        assert await approve(north, first["east"]) == "pending"
        await command(north, "decision", "draft", "--grant", "south", 1, "--send")
        assert len(current_validators(north.chain.tree)) == 1

    async with running([founder, *homes], **IDLE) as (north, south, east):
        await eventually(lambda: len(codes(south.home)) == 2)
        inbox = waiting(south.home, await command(south, "status"), await command(south, "decision", "list"))
        assert [one.name for one in inbox] == ["Decision 2"] * 2
        grant = codes(founder)[""]
        assert await approve(south, first["east"]) == "included"
        await until(east, lambda: len(current_validators(east.chain.tree)) == 3)

        assert [await approve(node, grant) for node in (south, east)] == ["pending", "pending"]
        await approve(north, grant)
        await until_decided(east, 3)
        balances = [ACCOUNTS.get(east.chain.tree, node.key.account).balance for node in (north, south, east)]
        assert [balance - balances[0] for balance in balances] == [0, 10**6, 0]
        assert len({one.stake for one in current_validators(east.chain.tree).validators}) == 1
        assert await approve(east, grant) == "included"
        assert not east.home.invitation_file.exists()


@pytest.mark.slow
async def test_offers_need_a_voters_valid_signature_and_are_limited(
    founder: Home, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with running([founder], **IDLE) as (north,):
        home = await join("south", await invite(north, "south"))
        await approve(north, codes(founder)["south"])
        monkeypatch.setattr(sent_decisions, "MAX_PER_SPONSOR", 1)
        async with running([home], **IDLE) as (south,):
            await until_voters(north, 2)

            def grant(amount: int, number: int = 2) -> DecisionFile:
                action = Action(ActionKind.GRANT, south.key.account, amount)
                return DecisionFile(south.chain.genesis.chain_id, Decide(number, 1000, (action,)))

            async def offer(file: DecisionFile) -> None:
                data = DecisionOffer(file.decision, file.decision.number, False).to_bytes()
                await south.network.request(north.network.peer_id, DECISIONS, data, timeout_s=60, max_response_bytes=0)

            signed = grant(1).approved_by(south.key)
            await offer(signed)
            for file, words in (
                (grant(2), "no member with a vote"),
                (signed.approved_by(make_keys(1)[0]), "has no vote"),
                (grant(1).with_approvals(grant(2).approved_by(north.key).decision.approvals), "signature"),
                (grant(2, number=3).approved_by(south.key), "next decision is 2"),
                (grant(2).approved_by(south.key), "too many pending"),
            ):
                with pytest.raises(RemoteRefusal, match=words):
                    await offer(file)
            assert [one.file for one in SentDecisions(founder).all().values() if one.is_listed] == [signed]


@pytest.mark.slow
async def test_other_networks_must_retire_admission_first(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    async with running(small_network(tmp_path, validators=1).homes[:1], **IDLE) as (node,):
        assert "testnet up NEW-FOLDER --address HOST" in complaint(await by_command(node, "invite", "south"), 1)
        (node.home.root.parent / "testnet.json").unlink()  # what remains is a network with a hand-made genesis
        assert "draft --retire-admission --send" in complaint(await by_command(node, "invite", "south"), 1)
        await command(node, "decision", "draft", "--retire-admission", "--send")
        home = await join("south", await invite(node, "south"))
        assert safeguards(home) == SAFEGUARDS["invited"]
        await approve(node, codes(node.home)["south"])
        async with running([home], **IDLE) as (south,):
            await until_decided(south, 2)


@pytest.mark.slow
async def test_follower_that_missed_the_retirement_of_its_only_validator_finds_the_new_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(discovery, "DISCOVERY_DELAY_S", 0.1)
    task = 'architecture = "linear/1x8x8/10"\nrounds = 1\n'
    names = ["hub", "north", "south", "away"]
    Path("network.toml").write_text(f'name = "n"\nfounders = {names}\nvalidators = ["hub"]\n{task}')
    lines = [
        f"init --network network.toml --name {name} --address 127.0.0.1 --port {port} --rpc-port 0 --home {name}"
        for name, port in zip(names, free_ports(0, 4), strict=True)
    ]
    lines.append("found -o genesis.json network.toml " + " ".join(f"{name}/{name}.member" for name in names))
    for line in (*lines, *(f"join genesis.json --yes --home {name}" for name in names)):
        result = await trio.to_thread.run_sync(run, *line.split())
        assert result.exit_code == 0, result.output
    *homes, absent = (Home(tmp_path / name) for name in names)
    async with running(homes, **IDLE) as (hub, north, south):
        sent = await command(hub, "decision", "draft", "--add-validator=north", "--remove-validator=hub", "--send")
        for node in (north, south):
            await eventually(lambda node=node: codes(node.home))
            await approve(node, sent["code"])
        await until_decided(north, 1)

    async with running([north.home, absent], **IDLE) as (_, away):
        await until_decided(away, 1)


@pytest.mark.slow
async def test_a_validator_that_lost_its_home_returns_by_one_invitation(founder: Home) -> None:
    async def admit(voters: list[Node], *arguments: str) -> Home:
        number = governance(north.chain.tree).decisions + 1
        home = await join(f"home{number}", await invite(north, *arguments))
        [code] = codes(founder).values()
        for voter in voters:
            await eventually(lambda voter=voter: code in codes(voter.home).values())
            await approve(voter, code)
        await until_decided(north, number)
        await eventually(lambda: not codes(founder))
        return home

    async with running([founder], **IDLE) as (north,), AsyncExitStack() as others:
        voters = [north]
        for name in ("east", "west"):
            voters += await others.enter_async_context(running([await admit(voters, name, "--validator")], **IDLE))
            await until_voters(north, len(voters))
        for arguments, words in (
            (["East"], "bflnode invite east --replace"),
            (["east", "--replace"], "--founders north,west --lost east"),
            (["north", "--replace"], "is this home"),
            (["nobody", "--replace"], "east, north, west"),
        ):
            assert words in complaint(await by_command(north, "invite", *arguments), 1)
        lost = await admit(voters, "St Mary's", "--validator")
        async with running([lost], **IDLE):
            await until(north, lambda: len(current_validators(north.chain.tree)) == 4)
        draft = await command(north, "decision", "draft", "--remove-validator", "east", "-o", "three.json")
        assert any("one outage can halt the chain" in effect for effect in draft["effects"])
        before = await command(north, "account", "St Mary's")

        home = await admit(voters, "st  mary's", "--replace")
        after = await command(north, "account", "ST MARY'S")
        assert (after["account"], after["balance"]) == (account_text(home.load_account()), before["balance"])
        assert ACCOUNTS.get(north.chain.tree, lost.load_account()) is None
        assert [safeguards(lost), safeguards(home)] == [SAFEGUARDS["invited"], SAFEGUARDS["invited again"]]
        async with running([home], **IDLE) as (heir,):
            await until_decided(heir, 4)
            await until(heir, lambda: heir.key.account in current_validators(heir.chain.tree))
            assert is_on_hold(home)
            assert "one outage can halt" in (await by_command(heir, "validator", "unbond", "all")).output


@pytest.mark.slow
async def test_failed_join_request_is_repeated_on_a_new_connection(
    founder: Home, monkeypatch: pytest.MonkeyPatch
) -> None:
    request, broken = PeerSession.request, []

    async def fail_in_first_session(session: PeerSession, protocol: str, *arguments: Any) -> bytes:
        if protocol == JOIN and broken in ([], [session]):
            broken[:] = [session]
            raise TransportError("the stream was reset")
        return await request(session, protocol, *arguments)

    monkeypatch.setattr(PeerSession, "request", fail_in_first_session)
    async with running([founder], **IDLE) as (north,):
        await join("south", await invite(north, "south"))
    assert broken
    assert list(codes(founder)) == ["south"]


@pytest.mark.slow
@pytest.mark.parametrize("founder", [6, 7], indirect=True)
async def test_one_approval_admits_several_sites(founder: Home) -> None:
    async with running([founder], **IDLE) as (north,):
        for name in ("south", "east", "west"):
            await join(name, await invite(north, name))
        whole = codes(founder)["south"].split()
        printed = ["decision", "approve", *(code[:4] for code in codes(founder).values())]

        result = await by_command(north, *printed, *whole, "--yes", "--json")
        answer = json.loads(result.stdout)

        is_old = north.chain.genesis.edition == 6
        assert (answer["status"], len(voting_members(north.chain.tree))) == ("included", 4 if is_old else 1)
        assert sorted(one["number"] for one in answer["decisions"]) == ([1] if is_old else [1, 2, 3])
        assert ("Admission 1 of 1" if is_old else "Admission 2 of 3") in result.stderr
        assert "one lost key" not in str(answer)
        assert str(answer).count("is NOT connected") == (3 if is_old else 0)
        assert [one["state"] for one in await command(north, "invite")] == ["admitted"] * 3
        assert (await command(north, *printed, "--yes"))["status"] == "included"


@pytest.mark.slow
async def test_a_slow_disk_does_not_split_the_admissions_of_one_approval(founder: Home, monkeypatch) -> None:
    """The first newcomer's vote would otherwise begin before the second admission, which then lacks a quorum."""
    save, submit, signed = SentDecisions.save, DecisionRelay._submit, []

    def save_slowly(store, key, sent):
        save(store, key, sent)
        if sent.approvers and not sent.ending:
            time.sleep(3 * POLL_S)

    async def count_and_submit(relay):
        signed.append(sum(bool(sent.approvers) for sent in relay._pending.values()))
        await submit(relay)

    async with running([founder], **IDLE) as (north,):
        for name in ("south", "east"):
            await join(name, await invite(north, name))
        monkeypatch.setattr(SentDecisions, "save", save_slowly)
        monkeypatch.setattr(DecisionRelay, "_submit", count_and_submit)

        await command(north, "decision", "approve", *(code[:4] for code in codes(founder).values()), "--yes")

    assert next(filter(None, signed)) == 2


@pytest.mark.slow
async def test_an_abandoned_name_is_invited_again_and_admissions_keep_codes_and_signatures(founder: Home) -> None:
    async with running([founder], **IDLE) as (north,):
        await join("abandoned", await invite(north, "south"))
        answer = await command(north, "decision", "approve", codes(founder)["south"], "--yes")
        assert any("one lost key ends all decisions" in effect for effect in answer["effects"])
        assert "--grant NAME" in complaint(await by_command(north, "transfer", "--to", "south", "--amount", 10**6), 1)
        home = await join("south", await invite(north, "south"))
        own = codes(founder)[""]
        await approve(north, own)
        async with running([home], **IDLE) as (south,):
            await until_voters(north, 2)
            assert await approve(south, own) == "included"
            assert "invite south --replace" in complaint(await by_command(north, "invite", "south"), 1)
            for name in ("east", "west"):
                await join(name, await invite(north, name))
            first = codes(founder)
            assert (await command(north, "decision", "approve", *first.values(), "--yes"))["status"] == "pending"
            await eventually(lambda: codes(home) == first)

            assert await approve(south, first["east"]) == "included"
            [left] = (await command(south, "decision", "list"))["pending"]
            assert (left["code"], left["signed_by"]) == (first["west"], ["north"])
            assert await approve(south, first["west"]) == "included"


@pytest.mark.slow
@pytest.mark.parametrize("role", [(), ("--validator",)])
async def test_one_of_two_members_returns_twice_by_the_printed_continuation(founder: Home, role: tuple) -> None:
    async def admit(folder: str, *options: str) -> tuple[int, int]:
        home = await join(folder, await invite(north, "south", *options))
        await approve(north, *codes(founder).values())
        async with running([home], **IDLE) as (south,):
            await until_voters(north, 2)
            await until_voters(south, 2)
            account = await command(south, "account", "south")
        assert account["account"] == account_text(home.load_account())
        return account["balance"], current_validators(north.chain.tree).stake_of(home.load_account())

    async with running([founder], **IDLE) as (north,):
        before = await admit("first", *role)
        advice = complaint(await by_command(north, "invite", "south", "--replace"), 1)
    signing = advice.split("runs `bflnode ")[1].split(" -o ")[0].split()
    for name in ("second", "third"):
        for line in ((*signing, "-o", f"{name}.consent"), ("join", f"{name}.consent")):
            result = await trio.to_thread.run_sync(run, *line, "--yes", "--home", founder.root)
            assert result.exit_code == 0, result.output
        async with running([founder], **IDLE) as (north,):
            assert await admit(name, "--replace") == before


def test_a_table_with_a_further_level_is_registered_by_a_copy_of_the_dictionary(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    for file, arms in (("two.csv", "ab"), ("three.csv", "abc")):
        Path(file).write_text("age,arm\n" + "".join(f"{20 + row / 4},{arms[row % len(arms)]}\n" for row in range(240)))
    assert run("found", "--name", "north", "--data", "two.csv", "--yes", "--home", "north").exit_code == 0
    adding = ("data", "add", "trial", "three.csv", "--home", "north")
    assert "--accept-unlisted" in complaint(run(*adding), 1)

    Path("copy.toml").write_text(Path("north/config/schema.toml").read_text().replace('"b"', '"b", "c"'))

    assert run(*adding, "--schema", "copy.toml").exit_code == 0


@pytest.mark.slow
async def test_both_sides_learn_that_removing_the_inviter_ends_a_request(founder: Home) -> None:
    async with AsyncExitStack() as stack:
        (north,) = await stack.enter_async_context(running([founder], **IDLE))
        home = await join("south", await invite(north, "south"))
        await approve(north, codes(founder)["south"])
        async with running([home], **IDLE) as (south,):
            await until_voters(south, 2)
            late = await join("late", await invite(south, "late", "--validator"))
            await approve(south, codes(home)["late"])
            await eventually(lambda: "late" in codes(founder))
            request = f"the join request {codes(founder)['late'][:4]} of late"
            draft = await command(south, "decision", "draft", "--remove", "south", "--send")
            await eventually(lambda: "" in codes(founder))
        removal = await command(north, "decision", "approve", draft["code"], "--yes")
        assert all(f"WARNING: this ends {request}" in str(answer["effects"]) for answer in (draft, removal))
        [step] = removal["next_steps"]
        assert step.startswith(f"{request} has ended")
        await eventually(lambda: not codes(founder))
        assert (await command(north, "decision", "list"))["lapsed"] == [step]
        async with running([late], **IDLE) as (node,):
            await eventually(lambda: "give another member's invitation" in node.applicant.obstacle)

        await join("late", await invite(north, *step.split("`")[1].split()[2:]))
        assert (await command(north, "decision", "list"))["lapsed"] == []
        await approve(north, codes(founder)["late"])
        async with running([late], **IDLE):
            await until(north, lambda: late.load_account() in current_validators(north.chain.tree))
