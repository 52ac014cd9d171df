"""A network of 0.11.0 with screened sums, a cancellation and named sites opens whole and goes on (see `screened`)."""

import pytest

from .archives import awake, recorded, unpack, without_baselines
from .invited import output
from .screened import COMMANDS, NAMED_SITES, RUNNING_ROUNDS, TASKS
from .test_frozen_consortium import assert_reexecuted, wait_for_tasks
from .test_frozen_pending import assert_same_outputs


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
@pytest.mark.release
def test_the_task_of_named_sites_finishes_at_the_agreed_epsilon(short_path):
    network = without_baselines(awake(unpack("12/screened", short_path)))
    for site in NAMED_SITES:  # the homes are copies now
        output(short_path, site, "data withdraw --confirm-list --yes")

    network.up()
    try:
        wait_for_tasks([home.root for home in network.testnet.homes], ("running",))
    finally:
        network.down()

    participants = output(short_path, "north", "task show running")["participants"]
    assert [one["included"] for one in participants] == [RUNNING_ROUNDS] * len(NAMED_SITES)
    for site in COMMANDS:
        agreed = recorded(short_path, site)["status"]["privacy"]["agreed_epsilon"]
        assert output(short_path, site, "status")["privacy"]["epsilon"] == pytest.approx(agreed)
    assert_reexecuted(output(short_path, "north", "chain verify --reexecute"), len(TASKS))
