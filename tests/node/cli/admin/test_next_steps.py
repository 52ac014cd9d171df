"""`found`, `invite` and `start --join` end with the next step, which works as it is printed."""

import re

import pytest

from bflnode.node.testnets.folder import free_ports
from tests.node.command_line import read, run
from tests.screens import on_terminal
from tests.waiting import eventually


def next_command(output):
    """The first command in the output's last paragraph, which must be its next step."""
    step = re.search(r"^next: [^`]*`bflnode ([^`]+)`.*\Z", output, re.MULTILINE | re.DOTALL)
    assert step, output
    assert len(step[0].splitlines()) <= 3, output
    return step[1]


@pytest.mark.slow
def test_the_printed_steps_lead_from_founding_to_a_second_member(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("BFLNODE_TRAINING__ENABLED", "false")
    north, south = ("--home", "north"), ("--home", "south")
    ports = free_ports(0, 2)
    founding = ("found", "--name", "north", "--port", ports[0], "--rpc-port", 0, *north)
    try:
        on_terminal(*next_command(on_terminal(*founding)).split())
        invite = next_command(on_terminal(*founding, "--start")).replace("NAME", "south")
        invited = on_terminal(*invite.split(), "-o", "letter")
        joined = on_terminal("start", "--join", "letter", "--yes", "--background", "--port", ports[1], *south)

        code = re.search(r"next: read the code ([0-9a-f ]{19})", joined)[1]
        assert code in on_terminal(*next_command(invited).split())
        assert "not admitted yet" in on_terminal(*re.search("`bflnode (status[^`]*)`", joined)[1].split())
        on_terminal(*next_command(joined).split(), "--yes", *north)
        eventually("south is a member", lambda: read("status", *south)["is_admitted"])
    finally:
        for home in (south, north):
            run("stop", *home)
