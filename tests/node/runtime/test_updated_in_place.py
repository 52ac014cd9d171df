"""A node whose files are replaced while it runs says so."""

from bflnode.node.runtime.health import monitor
from bflnode.node.runtime.health.findings import Cause
from tests.consensus.harness import Harness
from tests.node.nodes import opened
from tests.node.stored_homes import home_of


async def test_health_asks_for_a_restart_after_an_update_in_place(tmp_path, monkeypatch):
    monkeypatch.setattr(monitor, "CODE_CHECK_S", 0)
    harness = Harness()
    harness.block()
    async with opened([home_of(tmp_path / "home", harness)]) as [node]:
        assert Cause.RESTART_NEEDED not in {one.cause for one in node.watch.warnings()}
        monkeypatch.setattr(monitor, "code_stamp", lambda: "updated")
        assert Cause.RESTART_NEEDED in {one.cause for one in node.watch.warnings()}
