"""Chains and test vectors from x86-64 give the same bytes on ARM. `make test-arm` runs this; CI does not."""

import json
import subprocess

import pytest

from tests.compat.archives import FROZEN, unpack
from tests.compat.vectors.sums import load_runs
from tests.e2e.test_gam import trial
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

GAM_VECTORS = """
import hashlib, json, pathlib, platform, sys
sys.path.append(sys.argv[1])
from tests.compat.vectors import gam, sums
runs = [run for run in sums.load_runs(pathlib.Path(sys.argv[2])) if run.task.method == "gam"]
recorded = [[sums.digest(result) for result in sums.replay(run)] for run in runs]
derived = [hashlib.sha256(result).hexdigest()[:16] for result in gam.gam_rounds()]
print(json.dumps([platform.machine(), recorded, derived]))
"""


@pytest.fixture(scope="module")
def arm_python(wheel):
    return build_arm_python(ROOT / "build/arm", wheel)


@pytest.mark.parametrize("archive", HOMES)
def test_every_round_is_reexecuted(arm_python, archive, tmp_path):
    assert_reexecutes(arm_python, unpack(archive, tmp_path) / HOMES[archive])


def test_every_round_of_a_new_gam_trial_is_reexecuted(arm_python, short_path, monkeypatch):
    monkeypatch.chdir(short_path)
    trial("--architecture", "gam")
    assert_reexecutes(arm_python, short_path / "net/node0")


def assert_reexecutes(arm_python, home):
    verify = ("chain", "verify", "--reexecute", "--json", "--home", home)

    report = json.loads(subprocess.check_output([*arm_python, "-m", "bflnode.node.cli", *verify]))

    rounds = sum(task["reexecuted"] for task in report["reexecution"])
    assert report["is_valid"], report["fault"]
    assert rounds == sum(task["settled"] for task in report["reexecution"]) > 0
    print(f"{rounds} rounds")


def test_the_vectors_of_gam_give_the_recorded_bytes(arm_python):
    runs = FROZEN / "11/sums.msgpack.xz"
    recorded = [run.digests for run in load_runs(runs) if run.task.method == "gam"]
    derived = json.loads((FROZEN / "11/models.json").read_text())["gam"]

    found = json.loads(subprocess.check_output([*arm_python, "-c", GAM_VECTORS, ROOT, runs]))

    assert recorded
    assert found == ["aarch64", recorded, derived]
