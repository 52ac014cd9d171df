"""The cheapest scenario of `python -m tests.reliability alerts`."""

import shutil

import pytest

from tests.reliability import alerts


@pytest.mark.skipif(shutil.which("promtool") is None, reason="promtool is not installed")
def test_a_killed_and_then_slow_trainer_fires_its_alerts(tmp_path):
    fired = alerts.run(tmp_path, scenarios=["training"], say=print)
    assert fired == ["BflnodeDutyFailing", "BflnodeTrainingLate", "BflnodeVoidRounds", "BflnodeTaskCancelled"]
