"""The tasks that a release left running finish with today's trainer (see `pending`).

Validators never repeat training, so the models may differ from those that the release would have reached.
"""

import pytest

from bflnode.client import connect
from bflnode.consensus.chain.edition import LATEST_EDITION
from tests.node.command_line import read
from tests.waiting import eventually

from .archives import awake, recorded, unpack, without_baselines
from .pending import RUNNING_ROUNDS, TASKS
from .skewed import KINDS, SITES, scored_kinds
from .test_frozen_consortium import assert_reexecuted, wait_for_tasks


@pytest.mark.slow
@pytest.mark.parametrize("archive", ["12/pending", "13/pending"])
def test_running_tasks_keep_their_groups_and_are_scored_and_paid(archive, short_path):
    network = without_baselines(awake(unpack(archive, short_path)), keep="north")
    home = ("--home", short_path / "north")

    network.up()
    try:
        wait_for_tasks([short_path / site for site in SITES], tuple(TASKS))
        for task in TASKS:
            eventually(f"{task} is scored", lambda task=task: scored_kinds(short_path, "north", task) == set(KINDS))
    finally:
        network.down()

    last = read("round", RUNNING_ROUNDS["clusters"], "--task", "clusters", *home)
    assert groups(last) == groups(recorded(short_path, "north")["round 4 --task clusters"])
    with connect(short_path / "north") as node:
        sites = node.task("valued")["participants"]
        values = [node.reward(client=site["account"], task="valued")["worth"] for site in sites]
    assert [(value["stage"], value["by_rounds"]) for value in values] == [("done", "")] * len(SITES)
    assert read("chain", "upgrade", "status", *home)["edition"] == LATEST_EDITION
    assert_reexecuted(read("chain", "verify", "--reexecute", *home), len(TASKS))


def groups(settled):
    return sorted(sorted(cluster["members"]) for cluster in settled["clusters"])
