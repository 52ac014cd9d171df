"""A run ends with a site's reason once too few sites are left."""

from types import SimpleNamespace

import pytest

from bflnode.node.api.client import RpcClient
from bflnode.node.testnets import processes
from bflnode.node.testnets.refusals import require_enough_sites


def test_a_refusal_ends_the_run_only_if_the_site_is_needed(monkeypatch, tmp_path):
    obstacles = iter(["", "no consent"] * 2)
    monkeypatch.setattr(RpcClient, "tasks", lambda _: [{"obstacle": next(obstacles)}])
    nodes = [
        SimpleNamespace(name=name, home=tmp_path, rpc="http://site.invalid", status={"phase": "idle"}) for name in "ab"
    ]
    require_enough_sites(nodes, 1)
    with pytest.raises(processes.TestnetError, match="the task needs 2; b: no consent"):
        require_enough_sites(nodes, 2)
