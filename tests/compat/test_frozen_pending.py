"""A testnet of 0.8.0 or later with group models and open work opens whole and verifies (see `pending`).

`test_running_tasks` finishes the work from edition 12 on, and `test_outdated_tasks` ends that of the others.
"""

import pytest

from bflnode import load_model
from bflnode.node.config.home import Home
from bflnode.node.models.pending_personalisation import load_pending
from tests.node.command_line import read

from .answers import answer_changes, describe_outputs
from .archives import recorded, unpack
from .invited import output
from .pending import PENDING_ROUNDS, TASKS
from .test_frozen_consortium import assert_reexecuted
from .test_frozen_invited import set_clock_back
from .test_frozen_studies import assert_same_values


@pytest.fixture(scope="module", params=["9/pending", "10/pending", "11/pending", "12/pending", "13/pending"])
def pending(request, tmp_path_factory):
    return unpack(request.param, tmp_path_factory.mktemp("pending"))


def assert_same_outputs(folder, site, monkeypatch):
    """Every recorded command of a home keeps its keys, types and values."""
    set_clock_back(folder, monkeypatch, site)
    before = recorded(folder, site)

    now = {line: output(folder, site, line) for line in before}

    assert answer_changes(describe_outputs(before), describe_outputs(now)) == {}
    del before["status"]["version"]
    before.get("members", {}).pop("time_ms", None)
    if "data report" in before:  # it is signed with the time of the command
        del before["data report"]["signature"], before["data report"]["report"]["time_ms"]
    assert_same_values(before, now, tolerance=1e-4)


def test_the_archive_has_two_groups_an_absent_site_and_an_awaited_valuation(pending):
    north = recorded(pending, "north")

    assert {task["name"]: task["status"] for task in north["task list"]} == {"valued": "valuing", "clusters": "running"}
    rounds = [(one["clients"], sorted(one["clusters"])) for one in north["rounds --task clusters"][:4]]
    assert rounds == [(5, [5]), (5, [5]), (5, [2, 3]), (5, [2, 2])]


def test_format_10_has_a_size_allowance_and_an_export_that_says_it_is_unfinished(tmp_path):
    valued = recorded(unpack("10/pending", tmp_path), "north")["task show valued"]

    model = load_model(tmp_path / "results" / "unfinished.safetensors")

    assert valued["terms"]["has_size_allowance"]
    assert sorted(one["samples"] for one in valued["participants"]) == [160, 160, 160, 320]
    assert (model.unfinished, model.differential_privacy.split()[0]) == ("round 4 of 7", "no")


def test_its_pending_personalisations_are_read(pending):
    tasks = {task["name"]: bytes.fromhex(task["id"]) for task in recorded(pending, "north")["task list"]}

    found = {name: load_pending(Home(pending / "north"), task).number for name, task in tasks.items()}

    assert found == PENDING_ROUNDS["north"]


@pytest.mark.slow
def test_every_output_is_the_same_and_the_chain_verifies(pending, monkeypatch):
    assert_same_outputs(pending, "north", monkeypatch)
    assert_reexecuted(output(pending, "north", "chain verify --reexecute"), len(TASKS))


@pytest.mark.parametrize("cluster", [0, 1])
def test_a_groups_proof_still_proves_its_model(cluster, pending):
    model = pending / "results" / f"group{cluster}.safetensors"
    trust = ("--genesis", pending / "genesis.json", "--trusting-period", "any")

    found = read("proof", "check", f"{model}.proof", "--model", model, *trust)

    assert recorded(pending, "north")["round 4 --task clusters"]["clusters"][cluster]["output"] in str(found)
