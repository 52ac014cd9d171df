"""A `gam` trial of 0.10.0 opens whole, verifies and predicts as it did, and its running task finishes (see `gam`)."""

import json

import pytest

from bflnode.node.testnets import processes
from tests.fork_server import fork_launcher
from tests.node.command_line import read

from .archives import awake, recorded, unpack, without_baselines
from .gam import COMMANDS, RUNNING_ROUNDS, SITES, TRIAL_ROUNDS, predictions
from .invited import output
from .released import FORMAT_11, has
from .shared_releases import preloaded_release
from .skewed import KINDS
from .test_frozen_consortium import assert_reexecuted, wait_for_tasks
from .test_frozen_pending import assert_same_outputs
from .test_frozen_studies import assert_same_values
from .test_old_nodes import split


@pytest.fixture(scope="module")
def gam(tmp_path_factory):
    return unpack("11/gam", tmp_path_factory.mktemp("gam"))


@pytest.mark.slow
@pytest.mark.parametrize("site", COMMANDS)
def test_every_output_keeps_its_keys_types_and_values(site, gam, monkeypatch):
    assert_same_outputs(gam, site, monkeypatch)


def test_every_round_of_both_tasks_gives_the_released_model(gam):
    verified = output(gam, "north", "chain verify --reexecute")

    assert_reexecuted(verified, 2)
    assert max(task["reexecuted"] for task in verified["reexecution"]) == TRIAL_ROUNDS


@pytest.mark.parametrize("kind", KINDS)
def test_the_released_export_and_a_new_one_predict_as_before(kind, gam, tmp_path):
    before = recorded(gam, "files")[kind]
    output(gam, "south", f"model export --task 0 --which {kind} -o {tmp_path}/new.safetensors")

    for file in (gam / "results" / f"{kind}.safetensors", tmp_path / "new.safetensors"):
        assert_same_values(before, predictions(file, kind, gam / "sites" / "new.csv"), tolerance=1e-4)
    assert set(before["labels"]) == {"healthy", "ill"}


@pytest.mark.slow
@pytest.mark.skipif(not has(FORMAT_11), reason="needs the repository's history")
@pytest.mark.release
def test_a_released_node_and_updated_ones_finish_the_masked_task_at_the_agreed_epsilon(short_path, launch):
    release = preloaded_release(FORMAT_11)
    theirs, ours = without_baselines(awake(unpack("11/gam", short_path / "old"))).directory, short_path / "new"
    for site in SITES:  # the homes are copies now
        output(theirs, site, "data withdraw --confirm-list --yes")
    starting = launch(theirs, release)
    fork_launcher(ours / "run")
    outdated, updated = split(theirs, ours, stay=1)
    starting.wait()

    try:
        release.cli("testnet", "up", theirs)
        processes.up(updated)
        wait_for_tasks([home.root for home in (*outdated.homes, *updated.homes)], ("masked",))
    finally:
        processes.down(outdated)
        processes.down(updated)

    assert [one["included"] for one in output(ours, "south", "task show masked")["participants"]] == [
        RUNNING_ROUNDS
    ] * 3
    agreed = recorded(theirs, "south")["status"]["privacy"]["agreed_epsilon"]
    assert output(ours, "south", "status")["privacy"]["epsilon"] == pytest.approx(agreed)
    verify = ("chain", "verify", "--reexecute", "--home")
    assert_reexecuted(json.loads(release.cli(*verify, ours / "south", "--json")), 2)
    assert_reexecuted(read(*verify, outdated.homes[0].root), 2)
