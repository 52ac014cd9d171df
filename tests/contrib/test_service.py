"""What systemd and containers are given: files that their own tools accept, and a node that lives as they let it."""

import shutil
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

from bflnode.node.config.home import Home
from bflnode.node.testnets.compose import write_compose_file
from bflnode.node.testnets.folder import Testnet, TestnetOptions
from bflnode.storage.home_lock import find_holder
from tests.consensus.harness import Harness
from tests.containers import in_container
from tests.node.stored_homes import home_with
from tests.waiting import DEADLINE_S

UNIT = Path(__file__).parent.parent.parent / "contrib" / "systemd" / "bflnode.service"
MAX_EXPOSURE = {"bflnode.service": 32, "bflnode-signer.service": 20}
"""Of 100, as `systemd-analyze security` counts: a service without any protection has 96.

The node's figure includes the namespaces and mounts of the recipe sandbox.
"""

READ_ONLY = """
mount --bind "$1" "$1" && mount -o remount,bind,ro / && ! touch "$2" 2>/dev/null &&
exec env -i BFLNODE_HOME="$1" "$3" -P -m bflnode.node.cli start
"""
"""Everything but the home is read-only, and the environment says nothing of a user."""


@pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="systemd-analyze (package systemd) isn't installed")
@pytest.mark.parametrize("name", MAX_EXPOSURE)
def test_systemd_accepts_the_unit_and_finds_it_hardened(tmp_path: Path, name: str) -> None:
    for file in UNIT.parent.iterdir():
        text = file.read_text(encoding="utf-8").replace("/opt/bflnode/bin/bflnode", sys.executable)
        (tmp_path / file.name).write_text(text)
    unit = tmp_path / name
    security = ("security", "--offline=true", f"--threshold={MAX_EXPOSURE[name]}", "--no-pager")
    for verb in (("verify",), security):
        done = subprocess.run(["systemd-analyze", *verb, str(unit)], capture_output=True, text=True, check=False)
        assert (done.returncode, done.stderr) == (0, ""), done.stdout


def test_the_unit_allows_what_the_recipe_sandbox_needs() -> None:
    """`tests/deployment/check_systemd.py` starts the sandbox under a real systemd."""
    lines = UNIT.read_text(encoding="utf-8").splitlines()
    settings = dict(line.split("=", 1) for line in lines if "=" in line and not line.startswith("#"))
    assert not {"ProtectHostname", "ProtectKernelLogs", "ProtectKernelTunables", "RestrictSUIDSGID"} & set(settings)
    assert settings["RestrictNamespaces"] == "user mnt pid net ipc uts cgroup"
    assert settings["SystemCallFilter"] == "@mount capset", "a later line could forbid these again"


def test_a_compose_file_has_each_home_in_a_container(tmp_path: Path) -> None:
    text = write_compose_file(Testnet(tmp_path, TestnetOptions(), ("node0", "101"))).read_text(encoding="utf-8")
    assert text.count("<<: *node") == 2
    assert '"seccomp=unconfined", "apparmor=unconfined", "systempaths=unconfined"' in text
    assert '  "101":\n    <<: *node\n    volumes: ["./101:/home/node/bflnode"]\n' in text


def test_a_node_is_process_one_on_a_read_only_disk_and_ends_by_a_signal(tmp_path: Path) -> None:
    harness = Harness(actors=1)
    home = home_with(tmp_path / "home", harness.genesis, harness.keys[0])
    arguments = ("sh", "-c", READ_ONLY, "sh", str(home.root), str(UNIT.parent / "written"), sys.executable)
    command = in_container(*arguments)
    command.insert(1, "--mount")
    node = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    try:
        _wait_until_up(home, node)
        assert '"pid": 1,' in home.address_file.read_text(encoding="utf-8")
        holder = find_holder(home.root, 1)
        assert holder is not None
        with holder:
            holder.signal(signal.SIGTERM)
        said, _ = node.communicate(timeout=DEADLINE_S)
    finally:
        node.kill()
    assert "SIGTERM: stopping" in said
    assert node.returncode == 0


def _wait_until_up(home: Home, node: subprocess.Popen[str]) -> None:
    deadline = time.monotonic() + DEADLINE_S
    while not home.address_file.exists():
        assert node.poll() is None, node.communicate()[0]
        assert time.monotonic() < deadline
        time.sleep(0.05)
