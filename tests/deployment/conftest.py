"""Fixtures of `make deployment`. The checks take minutes, so their names keep them out of `make test`."""

import os
import shutil
import tarfile
from pathlib import Path

import pytest

from tests.deployment.containers import Image, build_image
from tests.deployment.tools import BUILD_TIMEOUT_S, CONTRIB, PYTHON, PYTHON_PREFIX, require, run


@pytest.fixture
def no_network():
    """Move the test and the processes that it starts into a network namespace that has only loopback."""
    require("ip")
    with Path("/proc/thread-self/ns/net").open() as original:
        try:
            os.unshare(os.CLONE_NEWNET)
        except OSError as error:
            pytest.skip(f"cannot create a network namespace: {error.strerror}")
        try:
            run("ip", "link", "set", "lo", "up")
            assert run("ip", "route") == ""
            yield
        finally:
            os.setns(original, os.CLONE_NEWNET)


@pytest.fixture(scope="session")
def image(tmp_path_factory):
    """The validator image with the extra `dicom`; the variable IMAGE names one that is already built."""
    require("podman", "bwrap")
    name = os.environ.get("IMAGE") or build_image(tmp_path_factory.mktemp("image"))
    with Image.mounted(name) as mounted:
        yield mounted


@pytest.fixture(scope="session")
def bundle(tmp_path_factory):
    """The unpacked bundle of the same variant; the variable BUNDLE names an archive that is already built."""
    require(PYTHON)
    folder = tmp_path_factory.mktemp("bundle")
    build = (PYTHON, CONTRIB / "offline/build.py", "--validator-only", "--extras", "dicom", "--output", folder)
    archive = Path(os.environ.get("BUNDLE") or run(*build, timeout=BUILD_TIMEOUT_S).splitlines()[-1])
    run("sha256sum", "--check", f"{archive.name}.sha256", cwd=archive.parent)
    with tarfile.open(archive) as tar:
        tar.extractall(folder)
    yield folder / archive.stem
    shutil.rmtree(folder)


@pytest.fixture(scope="session")
def opt(bundle, tmp_path_factory):
    """A folder to mount as /opt, in which the bundle was installed without a network or this machine's settings."""
    require("bwrap")
    folder = tmp_path_factory.mktemp("opt")
    folder.chmod(0o755)
    shutil.copytree(PYTHON_PREFIX, folder / PYTHON_PREFIX.relative_to("/opt"), symlinks=True)
    isolated = ("bwrap", "--unshare-net", "--ro-bind", "/", "/", "--dev", "/dev", "--tmpfs", "/tmp")
    mounts = ("--bind", folder, "/opt", "--ro-bind", bundle, "/tmp/bundle")
    run(*isolated, *mounts, "/tmp/bundle/install", "/opt/bflnode", env={"PATH": "/usr/bin:/bin", "PYTHON": PYTHON})
    yield folder
    shutil.rmtree(folder)
