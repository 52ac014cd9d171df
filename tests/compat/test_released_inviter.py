"""A site with this version joins by the invitation of a running node of the last release."""

from pathlib import Path

import pytest

from bflnode.node.testnets.folder import free_ports
from tests.compat.released import RELEASES, has
from tests.compat.shared_releases import preloaded_release
from tests.node.command_line import read, run
from tests.waiting import eventually


@pytest.mark.slow
@pytest.mark.skipif(not has(RELEASES[-1]), reason="needs the repository's history")
def test_a_site_joins_and_is_dialled_back(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("BFLNODE_TRAINING__ENABLED", "false")
    old, ports = preloaded_release(RELEASES[-1]), free_ports(0, 2)
    north, south = (("--home", tmp_path / name) for name in ("north", "south"))
    options = ("--address", "127.0.0.1", "--rpc-port", 0, "--yes")
    try:
        old.cli("found", "--name", "north", "--start", "--port", ports[0], *options, *north)
        invitation = old.cli("invite", "south", "--validator", *north).strip()
        joined = run("start", "--join", invitation, "--background", "--port", ports[1], *options, *south)
        assert joined.exit_code == 0, joined.output
        assert "was not tested" not in joined.stderr

        [request] = read("decision", "list", *north)["pending"]
        old.cli("decision", "approve", request["code"], "--yes", *north)
        eventually("south validates", lambda: read("status", *south)["standing"] == "active")
        eventually("south is ready", lambda: run("health", *south).exit_code == 0)
    finally:
        for home in (south, north):
            run("stop", *home)
