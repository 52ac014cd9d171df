"""Invited networks and notebooks' files of 0.5.0 to 0.9.0 open whole, verify and continue (see `invited`)."""

import json
import time
from dataclasses import replace

import numpy as np
import pytest
import torch

from bflnode import load_model
from bflnode.consensus.chain.edition import LATEST_EDITION
from bflnode.node.config.home import Home
from bflnode.node.config.settings import load_configuration
from bflnode.node.membership.invitations.invitation import Invitation
from bflnode.studies import connect
from tests.node.command_line import read
from tests.node.membership.invitations.test_joining import approve, codes, command, join, until_decided
from tests.node.networks import eventually
from tests.node.nodes import running

from .answers import answer_changes, describe_outputs
from .archives import awake, recorded, unpack, without_baselines
from .invited import COMMANDS, COMMANDS_WITH_RECIPE, SITES, output
from .test_frozen_consortium import assert_reexecuted
from .test_frozen_studies import assert_same_values
from .verdicts import with_right_verdicts

RECORDED_SITES = ("north", "east")

FORMATS = (6, 7, 8, 9)


def set_clock_back(folder, monkeypatch, site="north"):
    """Continue an hour after the archive's last block, when its invitation is still valid."""
    now_ns = time.time_ns
    late_ns = now_ns() - (recorded(folder, site)["status"]["head_time_ms"] + 3_600_000) * 10**6
    monkeypatch.setattr(time, "time_ns", lambda: now_ns() - late_ns)
    monkeypatch.setattr(time, "time", lambda: time.time_ns() / 10**9)


def restore(folder, number=6):
    """Unpack a format's archive. Its homes are then copies, whose owners must confirm their withdrawal lists."""
    unpack(f"{number}/invited", folder)
    for site in SITES:
        read("data", "withdraw", "--confirm-list", "--yes", "--home", folder / site)
    return folder


@pytest.fixture(scope="module", params=FORMATS)
def invited(request, tmp_path_factory):
    return restore(tmp_path_factory.mktemp("invited"), request.param)


@pytest.mark.parametrize("site", RECORDED_SITES)
def test_every_output_keeps_its_keys_types_and_values(site, invited, monkeypatch):
    set_clock_back(invited, monkeypatch)
    before = with_right_verdicts({line: recorded(invited, site)[line] for line in COMMANDS})

    now = {line: output(invited, site, line) for line in COMMANDS}

    assert answer_changes(describe_outputs(before), describe_outputs(now)) == {}
    del before["status"]["version"]
    before["task show refused"].get("attendance", {})["awaited"] = []  # an outdated task awaits no site or approval
    before["status"]["pending_tasks"] = []
    before.update({"task pending": []} if "task pending" in before else {})
    assert_same_values(before, now, tolerance=1e-4)


@pytest.mark.slow
@pytest.mark.parametrize("line", COMMANDS_WITH_RECIPE)
def test_a_personalised_own_model_predicts_as_before(line, invited):
    before = with_right_verdicts(recorded(invited, "east"))[line]
    assert_same_values(before, output(invited, "east", line), tolerance=1e-4)


@pytest.mark.parametrize("task", ["builtin", "own"])
def test_an_exported_personalised_model_predicts_as_before(task, invited):
    before = recorded(invited, "east")[f"model predict FOLDER/sites/inputs.npz --task {task}"]["predictions"]
    model = load_model(invited / f"{task}.safetensors", recipe=invited / "sites" / "network" if task == "own" else None)

    logits = model(torch.from_numpy(np.load(invited / "sites" / "inputs.npz")["inputs"]))

    assert logits.softmax(1).amax(1).tolist() == pytest.approx([one["probability"] for one in before], abs=1e-4)


@pytest.mark.slow
@pytest.mark.parametrize("number", FORMATS)
async def test_the_decision_and_the_invitation_complete_across_an_upgrade(number, short_path, monkeypatch):
    folder = without_baselines(awake(restore(short_path, number))).directory
    set_clock_back(folder, monkeypatch)
    homes = [Home(folder / site) for site in SITES]
    issued = Invitation.from_text((folder / "west.invitation").read_text())
    invitation = replace(issued, addresses=tuple(load_configuration(homes[1], {}).p2p.persistent_peers))
    text = invitation.to_text()
    monkeypatch.setattr(Invitation, "to_text", lambda _: text)  # the checksum must stay that of the real proof
    monkeypatch.setattr(Invitation, "proof", issued.proof)  # it covers the address, which `awake` has changed
    [grant] = recorded(folder, "north")["decision list"]["pending"]

    async with running(homes) as nodes:
        north, _, east = nodes
        assert await approve(east, grant["code"]) == "included"
        files = [folder / f"{site}.upgrade" for site in SITES]
        for node, file in zip(nodes, files, strict=True):
            await command(node, "chain", "upgrade", "approve", "--last-block", 100_000, "-o", file)
        await command(north, "chain", "upgrade", "apply", *files)
        newcomer = await join(str(folder / "west"), invitation.to_text())
        for node in nodes:
            await eventually(lambda node=node: "west" in codes(node.home))
            await approve(node, codes(node.home)["west"])
        async with running([newcomer]) as (west,):
            await until_decided(west, 4)

    shown = {name: output(folder, "north", f"task show {name}")["participants"] for name in ("running", "refused")}
    assert ([one["included"] for one in shown["running"]], shown["refused"]) == ([2] * 3, []), "both are outdated"
    assert output(folder, "west", "chain upgrade status")["edition"] == LATEST_EDITION
    assert_reexecuted(output(folder, "north", "chain verify --reexecute"), 3)


@pytest.mark.parametrize(
    ("archive", "task"),
    [
        *(("6/notebook", "digits"), ("7/notebook", "halves"), ("8/notebook", "loop"), ("9/notebook", "unnamed")),
        ("10/notebook", "first"),
    ],
)
def test_a_notebooks_stored_results_are_the_same(archive, task, tmp_path):
    before = json.loads((unpack(archive, tmp_path) / "program.json").read_text())["tables"]
    own = {name: [row for row in before[name] if row["site"] == "node0"] for name in ("accuracy", "history")}

    results = connect(tmp_path / "net" / "node0").training(task).wait()

    assert_same_values(before | own, {name: getattr(results, name)().records for name in before})
