"""Building the image with Podman, and running its file system with bubblewrap, which needs no control groups."""

import json
import os
import signal
import ssl
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from tests.deployment.tools import BUILD_TIMEOUT_S, CONTRIB, PYTHON, PYTHON_PREFIX, ROOT, attempt, require, run

PODMAN = ("podman", "--cgroup-manager", "cgroupfs", "--events-backend", "none")
IMAGE = "localhost/bflnode-check"
STAND_IN = "localhost/bflnode-check-base:python3.15"
VOLUME = "/home/node/bflnode"
UNKNOWN_USER = 54321


def stand_in_base(folder: Path) -> str:
    """Debian 12 with conda-forge's Python, so that the build needs no image registry."""
    if attempt(*PODMAN, "image", "exists", STAND_IN).returncode:
        require("mmdebstrap", PYTHON)
        options = ["--variant=essential", "--include=apt,ca-certificates"]
        options += [f'--customize-hook=mkdir -p "$1"{PYTHON_PREFIX} && cp -a {PYTHON_PREFIX}/. "$1"{PYTHON_PREFIX}']
        run("mmdebstrap", *options, "bookworm", folder / "base.tar", timeout=BUILD_TIMEOUT_S)
        path = f"ENV PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:{PYTHON_PREFIX}/bin"
        run(*PODMAN, "import", "--change", path, folder / "base.tar", STAND_IN)
    return STAND_IN


def build_image(folder: Path) -> str:
    """Build on the image that the variable BASE_IMAGE names, or on the stand-in."""
    base = os.environ.get("BASE_IMAGE") or stand_in_base(folder)
    options = ["--format=docker", "--layers", "--isolation=chroot", "--network=host", f"--tag={IMAGE}"]
    options += [f"--build-arg={argument}" for argument in (f"BASE_IMAGE={base}", "VALIDATOR_ONLY=1", "EXTRAS=dicom")]
    if authorities := ssl.get_default_verify_paths().cafile:  # the build trusts the same proxies as this machine
        (folder / "pip.conf").write_text("[global]\ncert = /run/authorities.pem\n")
        options += [f"--volume={authorities}:/run/authorities.pem:ro", f"--volume={folder}/pip.conf:/etc/pip.conf:ro"]
    dockerfile = CONTRIB / "docker/Dockerfile"
    options += [f"--file={dockerfile}", f"--ignorefile={dockerfile}.dockerignore"]
    run(*PODMAN, "build", *options, ROOT, timeout=BUILD_TIMEOUT_S)
    return IMAGE


@dataclass(frozen=True)
class Image:
    root: Path
    config: dict
    health: str

    @classmethod
    @contextmanager
    def mounted(cls, name: str) -> Iterator["Image"]:
        (details,) = json.loads(run(*PODMAN, "image", "inspect", name))
        root = Path(run(*PODMAN, "image", "mount", name).strip())
        try:
            yield cls(root, details["Config"], details["Healthcheck"]["Test"][1])
        finally:
            run(*PODMAN, "image", "unmount", name)

    def command(self, arguments, mounts=(), environment=None, user=(UNKNOWN_USER, 0), groups=()) -> list[str]:
        """A command line that runs `arguments` as process 1 on the read-only image, without capabilities.

        There is no user namespace, so owners and modes of files count as they do in a container.
        """
        variables = dict(entry.split("=", 1) for entry in self.config["Env"]) | {"HOME": "/"} | (environment or {})
        command = ["bwrap", "--ro-bind", self.root, "/", "--unshare-pid", "--unshare-ipc", "--as-pid-1"]
        command += ["--proc", "/proc", "--dev", "/dev", "--chmod", "1777", "/dev/shm", "--tmpfs", "/run"]
        command += ["--perms", "1777", "--tmpfs", "/tmp", *mounts, "--remount-ro", "/run", "--chdir", "/", "--clearenv"]
        for name, value in variables.items():
            command += ["--setenv", name, value]
        command += ["setpriv", f"--reuid={user[0]}", f"--regid={user[1]}", "--no-new-privs", "--bounding-set=-all"]
        command += ["--inh-caps=-all", f"--groups={','.join(map(str, groups))}" if groups else "--clear-groups"]
        return [str(word) for word in (*command, "--pdeathsig=KILL", *arguments)]


def stop_container(process: subprocess.Popen) -> int:
    """Send SIGTERM to the container's process 1, as an engine does, and return its exit code."""
    (first,) = Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text().split()
    os.kill(int(first), signal.SIGTERM)
    return process.wait(60)
