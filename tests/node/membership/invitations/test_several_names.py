"""`invite` with several names."""

from pathlib import Path

import pytest

from tests.node.command_line import complaint
from tests.node.membership.invitations.test_joining import IDLE, codes, command, founder, join
from tests.node.nodes import by_command, running

__all__ = ["founder"]


async def states(node):
    return {one["name"]: one["state"] for one in await command(node, "invite")}


@pytest.mark.slow
async def test_each_name_gets_its_own_file_or_none_does(founder):
    async with running([founder], **IDLE) as (north,):
        Path("taken.invitation").write_text("mine")
        for last, code, reason in (
            (["north"], 1, "a member is named north already"),
            (["taken"], 1, "taken.invitation already exists"),
            (["SOUTH"], 2, "named twice"),
            (["a,b"], 2, "without commas"),
            (["../a"], 2, "cannot name a file"),
            (["east", "-o", "both"], 2, "leave out -o"),
        ):
            refused = await by_command(north, "invite", "south", *last)
            assert (refused.exit_code, reason in refused.stderr) == (code, True), refused.output
        assert (await states(north), Path("south.invitation").exists()) == ({}, False)

        shown = await by_command(north, "invite", "south", "east", "St Mary", "--validator")
        assert shown.stdout == "wrote south.invitation\nwrote east.invitation\nwrote St Mary.invitation\n"
        assert "St Mary runs: bflnode start --join 'St Mary.invitation' --data" in shown.stderr
        assert (shown.stderr.count("only this machine"), "chain halts" in shown.stderr) == (1, False)
        assert Path("east.invitation").stat().st_mode & 0o777 == 0o600
        await join("east", "east.invitation")
        assert list(codes(founder)) == ["east"]

        assert "west has no invitation" in complaint(await by_command(north, "invite", "south", "west", "--revoke"), 1)
        assert (await states(north))["south"] == "unused"
        await command(north, "invite", "south", "St Mary", "--revoke")
        assert [name for name, state in sorted((await states(north)).items()) if state == "revoked"] == [
            "St Mary",
            "south",
        ]

        again = await command(north, "invite", "south", "taken", "--force")
        assert [(one["name"], one["file"], one["invitation"], one["stake"]) for one in again] == [
            ("south", "south.invitation", None, 0),
            ("taken", "taken.invitation", None, 0),
        ]
