"""The units run under a real systemd in systemd-nspawn. Each drop-in is shown to be both needed and sufficient."""

import json
import os
import re
import shutil
from dataclasses import dataclass
from pathlib import Path

import numpy as np
import pytest

from tests.deployment.tools import (
    CONTRIB,
    FOUND,
    PASSPHRASE,
    PYTHON_PREFIX,
    RESULT,
    attempt,
    require,
    run,
    running,
    write_table,
)
from tests.fl.recipes.tiny import tiny_recipe
from tests.waiting import eventually

HOME = "/var/lib/bflnode/home"
ENVIRONMENT = {"PATH": "/opt/bflnode/bin:/usr/sbin:/usr/bin", "BFLNODE_HOME": HOME}

FOUND_WITH_RECIPE = """
bflnode found --draft --recipe /srv/tiny --no-sandbox --founders north |
  sed -E 's/^rounds = [0-9]+/rounds = 2/' > network.toml
bflnode init --network network.toml --name north --data folder:/srv/samples --address 127.0.0.1 --port 443
bflnode found network.toml "$BFLNODE_HOME/north.member" -o genesis.json
bflnode join genesis.json --yes
bflnode recipe add /srv/tiny --data shard --no-sandbox --python /srv/sandboxed-python
"""

REPORT = f"""
import json, socket
seen = dict(user=os.getuid(), interfaces=[name for _, name in socket.if_nameindex()])
(config.state / "seen.json").write_text(json.dumps(seen | dict(key=os.path.exists("{HOME}/config/account.key"))))
"""


@dataclass(frozen=True)
class Machine:
    root: Path
    pid: int

    def command(self, *words):
        return ("nsenter", "--target", self.pid, "--all", *words)

    def as_root(self, *words) -> str:
        return run(*self.command(*words), env=ENVIRONMENT)

    def as_node(self, *words) -> str:
        user = ("setpriv", "--reuid=bflnode", "--regid=bflnode", "--clear-groups", "env", "--chdir=/var/lib/bflnode")
        return self.as_root(*user, "BFLNODE_PASSPHRASE_FILE=/var/lib/bflnode/passphrase", *words)

    def journal(self) -> str:
        """The messages since the node's last start."""
        return self.as_root("journalctl", "--unit=bflnode", "--output=cat").rpartition("Started bflnode")[2]

    def start(self, *drop_ins: Path, extra: str = "") -> None:
        """Restart the node with exactly these drop-ins."""
        folder = self.root / "etc/systemd/system/bflnode.service.d"
        shutil.rmtree(folder, ignore_errors=True)
        folder.mkdir()
        for file in drop_ins:
            shutil.copy(file, folder)
        (folder / "zz-check.conf").write_text(f"[Service]\nRestart=no\n{extra}\n")
        self.as_root("sh", "-ec", "systemctl daemon-reload; systemctl restart bflnode; journalctl --sync")

    def property(self, name: str) -> str:
        return self.as_root("systemctl", "show", "--value", f"--property={name}", "bflnode").strip()

    def wait_until_listening(self, port: int = 26657) -> None:
        def is_listening():
            assert self.property("ActiveState") == "active", self.journal()
            return self.as_root("ss", "-Hltn", f"sport = {port}") != ""

        eventually(f"the node listens on {port}", is_listening, interval_s=1)


@pytest.fixture(scope="module")
def booted(opt, tmp_path_factory):
    """A container with this machine's /usr, an almost empty /etc, no network, and the bundle in /opt."""
    require("systemd-nspawn", "nsenter", "ss")
    root = tmp_path_factory.mktemp("machine")
    for name in ("usr", "srv", "etc/systemd/system", "etc/bflnode"):
        (root / name).mkdir(parents=True)
    for name in ("bin", "sbin", "lib", "lib64"):
        (root / name).symlink_to(f"usr/{name}")
    shutil.copy("/etc/os-release", root / "etc")
    (root / "etc/passwd").write_text("root:x:0:0::/root:/bin/sh\nnobody:x:65534:65534::/:/bin/false\n")
    (root / "etc/group").write_text("root:x:0:\nnogroup:x:65534:\n")
    (root / "etc/machine-id").write_text("1" * 32 + "\n")
    (root / "etc/bflnode/passphrase").write_text(PASSPHRASE)
    for unit in CONTRIB.glob("systemd/bflnode*"):
        shutil.copy(unit, root / "etc/systemd/system")
    write_table(root / "srv")
    run("chmod", "-R", "a+rX", root)
    (root / "etc/bflnode/passphrase").chmod(0o600)
    options = ("--register=no", "--keep-unit", "--private-network", "--resolv-conf=off", "--link-journal=no")
    mounts = ("--bind-ro=/usr", f"--bind-ro={opt}:/opt", "--console=pipe")
    boot = ("systemd-nspawn", "--boot", f"--directory={root}", "--machine=bflnode-check", *options, *mounts)
    # nspawn may choose cgroup v1, under which a container gets no notice of an empty cgroup. A unit can then time out
    # while it waits for the init process of a sandbox that has already ended.
    environment = os.environ | {"SYSTEMD_NSPAWN_UNIFIED_HIERARCHY": "1"}
    log = tmp_path_factory.mktemp("log") / "boot.log"
    with running([*boot, "systemd.unit=basic.target"], log, env=environment) as nspawn:

        def find_systemd():
            assert nspawn.poll() is None, "systemd-nspawn ended"
            for pid in Path(f"/proc/{nspawn.pid}/task/{nspawn.pid}/children").read_text().split():
                machine = Machine(root, int(pid))
                is_inside = Path(f"/proc/{pid}/root/srv/patients.csv").exists()
                if is_inside and attempt(*machine.command("systemctl", "is-active", "basic.target")).returncode == 0:
                    return machine
            return None

        machine = eventually("systemd has booted", find_systemd, interval_s=1)
        assert machine.as_root("stat", "--file-system", "--format=%T", "/sys/fs/cgroup") == "cgroup2fs\n"
        machine.as_root(
            "useradd", "--system", "--user-group", "--home-dir=/var/lib/bflnode", "--create-home", "bflnode"
        )
        machine.as_root("install", "--owner=bflnode", "--mode=600", "/etc/bflnode/passphrase", "/var/lib/bflnode")
        yield machine


@pytest.fixture
def machine(booted):
    yield booted
    print(booted.journal())
    booted.as_root("systemctl", "stop", "bflnode")
    booted.as_root("find", "/var/lib/bflnode", "-mindepth", "1", "!", "-name", "passphrase", "-delete")


def test_the_unit_unlocks_its_key_trains_and_stops_cleanly(machine):
    machine.as_node("sh", "-ec", f"{FOUND}bflnode keys protect", "sh", "/srv/patients.csv")
    machine.start()
    machine.wait_until_listening()
    assert "proven" in machine.as_node(*RESULT)
    machine.as_root("systemctl", "stop", "bflnode")
    assert (machine.property("Result"), machine.property("ExecMainStatus")) == ("success", "0")


def test_port_443_needs_its_drop_in(machine):
    machine.as_node("sh", "-ec", FOUND, "sh", "/srv/patients.csv", "--address", "127.0.0.1", "--port", "443")
    machine.start()
    eventually("the node fails", lambda: machine.property("ActiveState") == "failed", interval_s=1)
    assert "Permission denied" in machine.journal()
    machine.start(CONTRIB / "systemd/port-443.conf")
    machine.wait_until_listening(443)


@pytest.fixture
def sandbox(machine):
    """The sandbox script, set up as its header says, with a recipe and its samples."""
    if shutil.which("bwrap", path="/usr/bin") is None:
        pytest.skip("bubblewrap is not installed")
    generator, srv = np.random.default_rng(0), machine.root / "srv"
    (srv / "samples").mkdir(exist_ok=True)
    x, y = generator.normal(size=(100, 64)), generator.integers(10, size=100)
    np.savez(srv / "samples/data.npz", x_train=x, y_train=y, x_test=x, y_test=y)
    tiny_recipe(srv / "tiny", in_train=REPORT)
    script = Path(shutil.copy(CONTRIB / "recipes/sandboxed-python", srv))
    text = re.sub("(?m)^python=.*", "python=/opt/bflnode/bin/python", script.read_text())
    script.write_text(re.sub("(?m)^readable=.*", f"readable=(/opt/bflnode {PYTHON_PREFIX} /srv/samples)", text))
    run("chmod", "-R", "a+rX", srv)


def run_in_unit(machine, script, *drop_ins) -> bool:
    """Whether a shell script succeeds in the place of the node, with all restrictions of its unit."""
    machine.start(*drop_ins, extra=f"ExecStart=\nExecStart=/bin/sh -ec '{script}'")
    eventually("the script ends", lambda: machine.property("ActiveState") in ("failed", "inactive"), interval_s=0.5)
    return machine.property("Result") == "success"


def test_the_sandbox_needs_no_drop_in(machine, sandbox):
    script = "cd /var/lib/bflnode; RECIPE_STATE=/var/lib/bflnode /srv/sandboxed-python -c pass"
    assert run_in_unit(machine, script)


def test_a_recipe_trains_in_the_sandbox_with_all_drop_ins_together(machine, sandbox):
    machine.as_node("sh", "-ec", FOUND_WITH_RECIPE)
    machine.start(*CONTRIB.glob("systemd/*.conf"))
    machine.wait_until_listening(443)
    machine.wait_until_listening()
    assert "proven" in machine.as_node(*RESULT)
    reports = [json.loads(file.read_text()) for file in (machine.root / HOME.lstrip("/")).rglob("seen.json")]
    assert reports == [{"user": 65534, "interfaces": ["lo"], "key": False}]


def test_a_gpu_s_device_file_needs_its_drop_in(machine):
    machine.as_root("mknod", "--mode=666", "/dev/nvidia0", "c", "1", "5")  # a stand-in: the numbers of /dev/zero
    script = "head -c 1 /dev/nvidia0 >/dev/null"
    assert not run_in_unit(machine, script)
    assert run_in_unit(machine, script, CONTRIB / "systemd/gpu.conf")
    assert (machine.property("DevicePolicy"), machine.property("DeviceAllow")) == ("auto", "")


def test_the_signer_s_units_sign_for_a_node_that_has_no_key(machine):
    machine.as_node("sh", "-ec", f"{FOUND}bflnode keys protect", "sh", "/srv/patients.csv")
    places = ("--from", HOME, "--home", "/var/lib/bflnode/signer", "--socket", "/run/bflnode-signer.sock")
    machine.as_node("bflnode", "signer", "init", *places)
    installation = """
        useradd --system -U bflnode-signer
        mkdir /var/lib/bflnode-signer
        mv /var/lib/bflnode/signer /var/lib/bflnode-signer/home
        chown -R bflnode-signer: /var/lib/bflnode-signer
        systemctl start bflnode-signer.socket
    """
    machine.as_root("sh", "-ec", installation)
    machine.start(extra="LoadCredential=\nUnsetEnvironment=BFLNODE_PASSPHRASE_FILE")
    machine.wait_until_listening()
    assert "proven" in machine.as_node(*RESULT)
    assert machine.as_root("systemctl", "is-active", "bflnode-signer") == "active\n"
