"""Chains that releases made on x86-64 re-execute to the same bytes on ARM. `make test-arm` runs this; CI does not."""

import json
import subprocess

import pytest

from tests.compat.archives import unpack
from tests.installation import ROOT
from tests.platforms.arm import build_arm_python

HOMES = {
    "1/demo": "node0",
    "3/tabular": "north",
    "4/studies": "north",
    "5/defaults": "node0",
    "5/consortium": "north",
}
"""By archive, a home whose rounds can be re-executed without torch."""


@pytest.fixture(scope="module")
def arm_python(wheel):
    return build_arm_python(ROOT / "build/arm", wheel)


@pytest.mark.parametrize("archive", HOMES)
def test_every_round_is_reexecuted(arm_python, archive, tmp_path):
    verify = ("chain", "verify", "--reexecute", "--json", "--home", unpack(archive, tmp_path) / HOMES[archive])

    report = json.loads(subprocess.check_output([*arm_python, "-m", "bflnode.node.cli", *verify]))

    rounds = sum(task["reexecuted"] for task in report["reexecution"])
    assert report["is_valid"], report["fault"]
    assert rounds == sum(task["settled"] for task in report["reexecution"]) > 0
    print(f"{rounds} rounds")
