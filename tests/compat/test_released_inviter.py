"""A site with this version joins by the invitation of a running node of version 0.5.0 or later."""

from pathlib import Path

import pytest

from bflnode.node.testnets.folder import free_ports
from tests.compat.released import FORMAT_6, RELEASES, has
from tests.compat.shared_releases import preloaded_release, release_case
from tests.node.command_line import read, run
from tests.waiting import eventually


@pytest.mark.slow
@pytest.mark.skipif(not has(RELEASES[-1]), reason="needs the repository's history")
@pytest.mark.parametrize(
    ("commit", "dials_back"), [release_case(one, one, one != FORMAT_6) for one in RELEASES[RELEASES.index(FORMAT_6) :]]
)
def test_a_site_joins_whether_or_not_its_inviter_can_dial_it_back(
    commit: str, dials_back: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("BFLNODE_TRAINING__ENABLED", "false")
    old, ports = preloaded_release(commit), free_ports(0, 2)
    north, south = (("--home", tmp_path / name) for name in ("north", "south"))
    options = ("--address", "127.0.0.1", "--rpc-port", 0, "--yes")
    try:
        old.cli("found", "--name", "north", "--start", "--port", ports[0], *options, *north)
        invitation = old.cli("invite", "south", "--validator", *north).strip()
        joined = run("start", "--join", invitation, "--background", "--port", ports[1], *options, *south)
        assert joined.exit_code == 0, joined.output
        assert ("was not tested: the inviting node needs version 0.6 or later" not in joined.stderr) == dials_back

        [request] = read("decision", "list", *north)["pending"]
        old.cli("decision", "approve", request["code"], "--yes", *north)
        eventually("south validates", lambda: read("status", *south)["standing"] == "active")
        eventually("south is ready", lambda: run("health", *south).exit_code == 0)
    finally:
        for home in (south, north):
            run("stop", *home)
