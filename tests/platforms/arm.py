"""Builds an arm64 Python with bflnode's dependencies, which runs under qemu-user. Nothing is installed system-wide."""

import os
import shutil
import subprocess
import sys
import tarfile
from pathlib import Path

from tests.installation import ROOT, validator_requirements

VERSION = "3.14"
"""Python comes from conda-forge, since that of Debian 12 is too old."""

SITE_PACKAGES = f"python/lib/python{VERSION}/site-packages"

OMITTED = ("libp2p", "multiaddr", "zeroconf")
"""Verifying a chain needs no networking libraries, some of which would have to be cross-compiled."""


def build_arm_python(folder: Path, wheel: Path) -> list[str]:
    """Install the wheel in a folder, and return the interpreter's command. Dependencies stay until a pin changes."""
    pins, installed_pins = ROOT / "constraints.txt", folder / "constraints.txt"
    if not installed_pins.exists() or installed_pins.read_text() != pins.read_text():
        shutil.rmtree(folder, ignore_errors=True)
        native = subprocess.check_output(["dpkg", "--print-architecture"], text=True).strip()
        _unpack_debian(native, ("qemu-user-static", "g++-aarch64-linux-gnu"), folder / "tools")
        _unpack_debian("arm64", ("libleveldb-dev",), folder / "root")
        create = ["micromamba", "create", "--quiet", "--yes", "--no-pyc", "--prefix", folder / "python"]
        create += ["--override-channels", "--channel", "conda-forge", "--platform", "linux-aarch64"]
        subprocess.run([*create, f"python={VERSION}"], check=True)
        requirements = [str(one) for one in validator_requirements() if one.name not in (*OMITTED, "plyvel")]
        _pip_install(folder, "--no-compile", "-c", pins, *requirements)
        _cross_compile_plyvel(folder, pins)
        shutil.copy(pins, installed_pins)
    _pip_install(folder, "--no-deps", "--upgrade", wheel)
    qemu = [f"{folder}/tools/usr/bin/qemu-aarch64-static", "-cpu", "neoverse-n1", "-L", f"{folder}/root"]
    return [*qemu, f"{folder}/python/bin/python{VERSION}", "-I"]


def _pip_install(folder: Path, *arguments: str | Path) -> None:
    pip = [sys.executable, "-m", "pip", "install", "--quiet", "--no-warn-conflicts", "--only-binary", ":all:"]
    pip += ["--target", folder / SITE_PACKAGES, "--python-version", VERSION]
    pip += [f"--platform=manylinux{glibc}_aarch64" for glibc in ("2014", "_2_26", "_2_28", "_2_34")]
    subprocess.run([*pip, *arguments], check=True)


def _cross_compile_plyvel(folder: Path, pins: Path) -> None:
    """Neither a wheel nor a conda-forge package of plyvel exists for ARM."""
    download = [sys.executable, "-m", "pip", "download", "--quiet", "--no-deps", "--no-binary", "plyvel"]
    subprocess.run([*download, "--dest", folder, "-c", pins, "plyvel"], check=True)
    (archive,) = folder.glob("plyvel-*.tar.gz")
    with tarfile.open(archive) as tar:
        tar.extractall(folder)
    (source,) = folder.glob("plyvel-*/plyvel")
    package, tools = shutil.copytree(source, folder / SITE_PACKAGES / "plyvel"), folder / "tools"
    command = [tools / "usr/bin/aarch64-linux-gnu-g++", f"--sysroot={tools}", "-shared", "-fPIC", "-std=c++11", "-w"]
    command += [f"-I{folder}/python/include/python{VERSION}", f"-I{folder}/root/usr/include"]
    command += [*package.glob("*.cpp"), folder / "root/usr/lib/aarch64-linux-gnu/libleveldb.so"]
    libraries = {"LD_LIBRARY_PATH": f"{tools}/usr/lib/{os.uname().machine}-linux-gnu"}
    subprocess.run([*command, "-o", package / "_plyvel.so"], env=os.environ | libraries, check=True)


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
