"""Revoked and abandoned join requests, between whole nodes in this process."""

from dataclasses import replace

import pytest

from bflnode.consensus.chain.transaction import Action, ActionKind, Decide
from bflnode.consensus.codec.rejection import Rejection
from bflnode.consensus.governance.decisions import check_draft
from bflnode.node.config.home import Home
from bflnode.node.state.decision_file import DecisionFile
from bflnode.node.stewardship.revocations import Revocation
from bflnode.node.stewardship.sent_decisions import SentDecisions, next_workspace, unnumbered
from tests.consensus.setups import make_keys
from tests.node.command_line import complaint
from tests.node.invitations import test_joining
from tests.node.invitations.test_joining import IDLE, approve, codes, command, invite, join, until_voters
from tests.node.networks import eventually
from tests.node.nodes import by_command, running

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
