"""A reachable testnet of 0.10.0 and its guest's home open whole, verify and reconnect (see `reachable`)."""

import pytest

from bflnode.node.cli.admin.testnet_guests import host_warnings
from bflnode.node.config.home import Home
from bflnode.node.owner import privacy_faults
from bflnode.node.testnets.folder import load_testnet
from tests.node.command_line import run
from tests.node.membership.invitations.test_joining import IDLE, command
from tests.node.networks import eventually
from tests.node.nodes import running

from .archives import awake, recorded, unpack
from .invited import output
from .reachable import GUEST, HOST, NODES
from .test_frozen_consortium import assert_reexecuted
from .test_frozen_invited import set_clock_back
from .test_frozen_pending import assert_same_outputs


@pytest.fixture(scope="module")
def reachable(tmp_path_factory):
    return unpack("11/reachable", tmp_path_factory.mktemp("reachable"))


@pytest.mark.slow
@pytest.mark.parametrize("site", [HOST, GUEST])
def test_every_output_keeps_its_keys_types_and_values(site, reachable, monkeypatch):
    monkeypatch.setattr(privacy_faults, "has_seeded_division", lambda _: False)  # the next test has that correction
    assert_same_outputs(reachable, site, monkeypatch)


def test_the_host_is_told_that_its_epsilon_does_not_hold_and_the_guest_is_not(reachable):
    found = {site: output(reachable, site, "data report")["report"]["findings"] for site in (HOST, GUEST)}
    warnings = " ".join(host_warnings(load_testnet(reachable / "lab")))

    assert ([one["kind"] for one in found[HOST]], found[GUEST]) == (["seeded-division"], [])
    assert found[HOST][0]["tasks"] == [recorded(reachable, HOST)["task show 0"]["id"]]
    assert "does not hold against this testnet's guests" in warnings
    assert "epsilon 2" not in warnings


def test_the_host_has_split_one_private_table_and_executes_its_task_again(reachable):
    task, testnet = recorded(reachable, GUEST)["task show 0"], load_testnet(reachable / "lab")

    assert (task["terms"]["epsilon_milli"], len(task["participants"])) == (2000, NODES + 1)
    assert (testnet.options.address, testnet.options.unit, len(testnet.homes)) == ("127.0.0.1", "patient", NODES)
    assert_reexecuted(output(reachable, HOST, "chain verify --reexecute"), 1)


@pytest.mark.slow
@pytest.mark.release
async def test_the_guest_reconnects_and_fetches_the_updates_to_execute_the_task_again(short_path, monkeypatch):
    folder = unpack("11/reachable", short_path)
    homes = [*awake(folder / "lab", folder / GUEST).testnet.homes, Home(folder / GUEST)]
    set_clock_back(folder, monkeypatch, HOST)
    stopped = run("chain", "verify", "--reexecute", "--home", folder / GUEST)
    assert (stopped.exit_code, "models are missing" in stopped.stdout) == (1, True)

    async with running(homes, **IDLE) as (host, *_, guest):
        sent = await command(host, "transfer", "--to", recorded(folder, GUEST)["account"]["account"], "--amount", "1")
        await eventually(lambda: guest.chain.height >= sent["height"])
        assert_reexecuted(await command(guest, "chain", "verify", "--reexecute"), 1)
