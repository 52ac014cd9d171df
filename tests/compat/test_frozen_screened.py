"""A network of 0.11.0 with screened sums, a cancellation and named sites opens whole and goes on (see `screened`)."""

import json

import pytest

from bflnode.node.testnets import processes
from tests.fork_server import fork_launcher
from tests.node.command_line import read

from .archives import awake, recorded, unpack, without_baselines
from .invited import output
from .released import FORMAT_12, has
from .screened import COMMANDS, NAMED_SITES, RUNNING_ROUNDS, TASKS
from .shared_releases import preloaded_release
from .test_frozen_consortium import assert_reexecuted, wait_for_tasks
from .test_frozen_pending import assert_same_outputs
from .test_old_nodes import split


@pytest.fixture(scope="module")
def screened(tmp_path_factory):
    return unpack("12/screened", tmp_path_factory.mktemp("screened"))


def test_the_archive_has_an_oversized_sum_a_cancellation_and_named_sites(screened):
    north = recorded(screened, "north")
    [finding] = north["task show reversed"]["findings"]
    exclusions = {one["account"]: one["exclusion"] for one in north["round 1 --task 0"]["clients"]}

    assert [task["status"] for task in north["task list"]] == ["done", "cancelled", "done", "running"]
    assert (finding["kind"], exclusions.pop(finding["site"])) == ("sums-disagree", "oversized")
    assert exclusions == dict.fromkeys(north["task show three"]["terms"]["sites"], "none")


@pytest.mark.slow
@pytest.mark.parametrize("site", COMMANDS)
def test_every_output_keeps_its_keys_types_and_values(site, screened, monkeypatch):
    assert_same_outputs(screened, site, monkeypatch)


def test_every_round_gives_the_released_measurements_and_model(screened):
    assert_reexecuted(output(screened, "north", "chain verify --reexecute"), len(TASKS))


@pytest.mark.slow
@pytest.mark.skipif(not has(FORMAT_12), reason="needs the repository's history")
@pytest.mark.release
def test_a_released_node_and_updated_ones_finish_the_task_of_named_sites_at_the_agreed_epsilon(short_path, launch):
    release = preloaded_release(FORMAT_12)
    theirs, ours = without_baselines(awake(unpack("12/screened", short_path / "old"))).directory, short_path / "new"
    for site in NAMED_SITES:  # the homes are copies now
        output(theirs, site, "data withdraw --confirm-list --yes")
    starting = launch(theirs, release)
    fork_launcher(ours / "run")
    outdated, updated = split(theirs, ours, stay=1)
    starting.wait()

    try:
        release.cli("testnet", "up", theirs)
        processes.up(updated)
        wait_for_tasks([home.root for home in (*outdated.homes, *updated.homes)], ("running",))
    finally:
        processes.down(outdated)
        processes.down(updated)

    participants = output(ours, "north", "task show running")["participants"]
    assert [one["included"] for one in participants] == [RUNNING_ROUNDS] * len(NAMED_SITES)
    for site in COMMANDS:
        agreed = recorded(theirs, site)["status"]["privacy"]["agreed_epsilon"]
        assert output(ours, site, "status")["privacy"]["epsilon"] == pytest.approx(agreed)
    verify = ("chain", "verify", "--reexecute", "--home")
    assert_reexecuted(json.loads(release.cli(*verify, ours / "north", "--json")), len(TASKS))
    assert_reexecuted(read(*verify, outdated.homes[0].root), len(TASKS))
