"""Revoked and abandoned join requests, between whole nodes in this process."""

import shlex
from dataclasses import replace

import pytest

from bflnode.consensus.chain.transaction import Action, ActionKind, Decide
from bflnode.consensus.codec.rejection import Rejection
from bflnode.consensus.governance.decisions import check_draft
from bflnode.consensus.state.membership import governance, is_removed
from bflnode.node.bft.transaction_relay import REFUSED_RATE
from bflnode.node.chain.decision_file import DecisionFile
from bflnode.node.config.home import Home
from bflnode.node.membership.decisions import relay
from bflnode.node.membership.decisions.revocations import Revocation, revoke_request
from bflnode.node.membership.decisions.sent import SentDecisions, next_workspace, unnumbered
from bflnode.node.p2p.messages import Batch
from tests.consensus.setups import make_keys
from tests.node.command_line import complaint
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
from tests.node.nodes import by_command, going, opened, running

founder = test_joining.founder
pytestmark = pytest.mark.slow


async def test_a_revocation_reaches_an_absent_member_and_ends_the_request(founder: Home) -> None:
    async with running([founder], **IDLE) as (north,):
        home = await join("south", await invite(north, "south"))
        await approve(north, codes(founder)["south"])
        async with running([home], **IDLE) as (south,):
            await until_voters(south, 2)
            await join("ghost", await invite(north, "ghost"))
            code = codes(founder)["ghost"]
            await command(north, "decision", "approve", code, "--yes", "-o", "copy.json")
            await eventually(lambda: "ghost" in codes(home))
        [stale] = (sent for sent in SentDecisions(home).all().values() if sent.is_listed)
        assert "--remove NAME --send" in str(await command(north, "invite", "ghost", "--revoke"))

    async with running([founder, home], **IDLE) as (north, south):
        await eventually(lambda: not codes(home))
        SentDecisions(home).add(stale)  # as from a member that has not heard
        for arguments in (("approve", code, "--yes"), ("approve", "copy.json", "--yes"), ("apply", "copy.json")):
            assert "was revoked" in complaint(await by_command(south, "decision", *arguments), 1)
        listed = await command(south, "decision", "list")
        assert (listed["pending"], "revoked by north" in listed["lapsed"][0]) == ([], True)

        await join("ghost", await invite(north, "ghost"))
        again = codes(founder)["ghost"]
        assert [await approve(node, again) for node in (north, south)] == ["pending", "included"]
        removal = await command(north, "decision", "draft", "--remove", "ghost", "--send")
        assert await approve(south, removal["code"]) == "included"


def signed_request(home: Home, name: str) -> DecisionFile:
    [sent] = (one for one in SentDecisions(home).all().values() if one.file.code == codes(home)[name])
    return sent.file.approved_by(home.load_account_key())


async def test_an_informed_validator_neither_keeps_nor_proposes_a_revoked_request(founder: Home, monkeypatch) -> None:
    async with running([founder], **IDLE) as (north,):
        await join("ghost", await invite(north, "ghost"))
    request = signed_request(founder, "ghost")

    with monkeypatch.context() as patch:
        patch.setattr(relay, "POLL_S", 3600)  # so that only the proposer can notice the revocation
        async with opened([founder], **IDLE) as (north,):
            waiting = await north.duty_runner.send(request.decision)
            SentDecisions(founder).add_approvals(request)
            revoke_request(founder, SentDecisions(founder).copy_of(request))
            assert waiting.id in north.mempool
            async with going([north]):
                await eventually(lambda: waiting.id not in north.mempool)
            assert governance(north.chain.tree).decisions == 0

    async with running([founder], **IDLE) as (north,):
        with pytest.raises(Rejection, match="was revoked"):
            north.relay.submit(waiting)
        for _ in range(2 * REFUSED_RATE.burst):  # an invalid transaction would raise, and so penalise the peer
            assert not north.relay.receive(Batch((waiting,)).to_bytes(), north.network.peer_id)
        assert len(north.mempool) == 0


@pytest.mark.parametrize("founder", [6, 7], indirect=True)
async def test_an_admission_despite_a_revocation_is_reported_until_its_remedy_is_followed(founder, caplog) -> None:
    async def warnings(node) -> list[dict]:
        return [one for one in (await command(node, "health")).get("warnings", ()) if "revoked" in one["cause"]]

    async with running([founder], **IDLE) as (north,):
        home = await join("south", await invite(north, "south"))
        await approve(north, codes(founder)["south"])
        async with running([home], **IDLE) as (south,):
            await until_voters(south, 2)
            for name in ("St Mary's", "twice"):
                await join(name, await invite(south, name))
                await approve(south, codes(home)[name])
                await eventually(lambda name=name: name in codes(founder))
            await command(south, "invite", "twice", "--revoke")
            await eventually(lambda: "twice" not in codes(founder))
        SentDecisions(founder).add_approvals(signed_request(founder, "St Mary's"))
        await until_decided(north, 2)
        ghost = Home(founder.root.with_name("St Mary's")).load_account()
        revoked = await by_command(south, "invite", "St Mary's", "--revoke")  # while its node is stopped
        assert "is revoked" in revoked.output

        async with running([home], **IDLE) as (south,):
            await eventually(lambda: south.decisions.revoked_admissions)
            [warning] = await warnings(south)
            assert "admitted St Mary's by the join request" in warning["text"]
            assert caplog.text.count(warning["text"]) == 1
            removal = await command(south, *shlex.split(warning["remedy"].split("`")[1])[1:])
            if founder.load_genesis().edition == 6:  # where a newcomer votes at once
                assert "it has to approve too" in warning["remedy"]
                return
            assert "approve too" not in warning["remedy"]
            await eventually(lambda: "" in codes(founder))
            await approve(north, removal["code"])
            await eventually(lambda: is_removed(south.chain.tree, ghost) and not south.decisions.revoked_admissions)

            await join("twice", await invite(south, "twice"))  # the same actions as its revoked request
            await approve(south, codes(home)["twice"])
            await eventually(lambda: "twice" in codes(founder))
            await approve(north, codes(founder)["twice"])
            await until_decided(south, 4)
            await south.decisions._refresh()
            assert await warnings(south) == []


async def test_only_a_voter_revokes_and_only_the_admission_of_others(founder: Home) -> None:
    async with running([founder], **IDLE) as (north,):
        home = await join("south", await invite(north, "south"))
        await approve(north, codes(founder)["south"])
        async with running([home], **IDLE) as (south,):
            await until_voters(north, 2)
            new, stranger = make_keys(2)
            admission = Action(ActionKind.ADD_MEMBER, new.account, 0, "new")
            for action, key, signed, words in (
                (Action(ActionKind.REMOVE_MEMBER, north.key.account), south.key, unnumbered, "only an open join"),
                (Action(ActionKind.REPLACE_KEY, south.key.account, heir=new.account), south.key, unnumbered, "its own"),
                (admission, stranger, unnumbered, "no vote"),
                (admission, south.key, replace, "signature"),  # an ordinary approval
            ):
                file = DecisionFile(north.chain.genesis.chain_id, Decide(2, 1000, (action,)))
                revocation = Revocation(file.decision, 2, *signed(file).approved_by(key).decision.approvals)
                with pytest.raises(Rejection, match=words):
                    await north.decisions.answer_revocation(south.network.peer_id, revocation.to_bytes())
            with pytest.raises(Rejection, match="next decision"):  # nor is a revocation an approval
                check_draft(next_workspace(north.chain), unnumbered(file).decision)


async def test_only_connected_new_sites_are_suggested_together(founder: Home) -> None:
    async with running([founder], **IDLE) as (north,):
        await join("lost", await invite(north, "south"))
        await approve(north, codes(founder)["south"])
        homes = [await join(name, await invite(north, name)) for name in ("ghost", "south", "east", "west")]
        async with running(homes[1:], **IDLE):
            await eventually(lambda: len(north.peers.ids()) == 3)
            listing = (await by_command(north, "decision", "list")).output
    suggested = listing.split("together: ")[1].split("--home")[0]
    assert {name for name, code in codes(founder).items() if code[:4] in suggested} == {"east", "west"}
