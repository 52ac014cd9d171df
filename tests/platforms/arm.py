"""Builds an arm64 Python with bflnode's dependencies, which runs under qemu-user. Nothing is installed system-wide."""

import shutil
import subprocess
import sys
from pathlib import Path

from tests.installation import ROOT, validator_requirements

DEBIAN_PACKAGES = ("python3", "python3-plyvel")
"""plyvel has no wheel for ARM."""

OMITTED = ("plyvel", "libp2p", "multiaddr", "zeroconf")
"""Verifying a chain needs no networking libraries, some of which would have to be cross-compiled."""


def build_arm_python(folder: Path, wheel: Path) -> list[str]:
    """Install the wheel in a folder, and return the interpreter's command. Dependencies stay until a pin changes."""
    root, emulator = folder / "root", folder / "emulator"
    pins, installed_pins = ROOT / "constraints.txt", folder / "constraints.txt"
    if not installed_pins.exists() or installed_pins.read_text() != pins.read_text():
        shutil.rmtree(folder, ignore_errors=True)
        native = subprocess.check_output(["dpkg", "--print-architecture"], text=True).strip()
        _unpack_debian(native, ("qemu-user-static",), emulator)
        _unpack_debian("arm64", DEBIAN_PACKAGES, root)
        requirements = [str(one) for one in validator_requirements() if one.name not in OMITTED]
        _pip_install(root, "--no-compile", "-c", pins, *requirements)
        shutil.copy(pins, installed_pins)
    _pip_install(root, "--no-deps", "--upgrade", wheel)
    qemu = [f"{emulator}/usr/bin/qemu-aarch64-static", "-cpu", "neoverse-n1", "-L", str(root)]
    return [*qemu, f"{root}/usr/bin/python3", "-I"]


def _pip_install(root: Path, *arguments: str | Path) -> None:
    version = (root / "usr/bin/python3").resolve().name.removeprefix("python")
    pip = [sys.executable, "-m", "pip", "install", "--quiet", "--no-warn-conflicts", "--only-binary", ":all:"]
    pip += ["--target", root / "usr/lib/python3/dist-packages", "--python-version", version]
    pip += [f"--platform=manylinux{glibc}_aarch64" for glibc in ("2014", "_2_26", "_2_28", "_2_34")]
    subprocess.run([*pip, *arguments], check=True)


def _unpack_debian(architecture: str, packages: tuple[str, ...], target: Path) -> None:
    """Unpack packages and their dependencies, using the system's package sources but none of its state."""
    state = target / "apt"
    for name in ("lists", "archives"):
        (state / name / "partial").mkdir(parents=True)
    (state / "status").touch()
    options = {
        "APT::Architecture": architecture,
        "APT::Architectures": architecture,
        "Dir::State": state,
        "Dir::State::status": state / "status",
        "Dir::Cache": state,
    }
    apt = ["apt-get", "-qq", *(f"-o{name}={value}" for name, value in options.items())]
    subprocess.run([*apt, "update"], check=True)
    subprocess.run([*apt, "install", "--download-only", "--no-install-recommends", *packages], check=True)
    for package in sorted(state.glob("archives/*.deb")):
        subprocess.run(["dpkg-deb", "--extract", package, target], check=True)
