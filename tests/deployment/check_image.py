"""The image runs read-only as a user that it does not know, reads DICOM, and keeps all state in its one volume."""

import os
import stat

import numpy as np
import pytest

from tests.deployment.containers import UNKNOWN_USER, VOLUME, stop_container
from tests.deployment.tools import (
    FOUND,
    RESULT,
    RPC_URL,
    attempt,
    check_dashboard,
    run,
    running,
    wait_for_url,
    write_table,
)
from tests.fl.encoders.tiny import tiny_checkpoint
from tests.fl.scans import dicom


@pytest.fixture
def container(image, no_network, tmp_path):
    """Makes the command line of a container with a new volume, and with the folder `inputs` as /mnt."""
    volume, template = tmp_path / "volume", (image.root / VOLUME.lstrip("/")).stat()
    volume.mkdir()
    os.chown(volume, template.st_uid, template.st_gid)  # as an engine creates a named volume
    volume.chmod(stat.S_IMODE(template.st_mode))
    mounts = ("--bind", volume, VOLUME, "--ro-bind", write_table(tmp_path / "inputs").parent, "/mnt")
    return lambda *arguments: image.command(arguments, mounts)


def found(container):
    run(*container("sh", "-ec", f"cd /tmp\n{FOUND}", "sh", "/mnt/patients.csv"))


def test_the_image_has_one_volume_and_a_numeric_user_and_no_compiler(image):
    assert (list(image.config["Volumes"]), image.config["User"]) == ([VOLUME], "1000")
    assert str(UNKNOWN_USER) not in (image.root / "etc/passwd").read_text()
    assert [os.path.lexists(image.root / "usr/bin" / name) for name in ("gcc", "bwrap")] == [False, True]


def test_a_node_trains_stops_by_a_signal_and_continues_in_a_new_container(image, container, tmp_path):
    assert "Read-only file system" in attempt(*container("touch", "/var/tmp/file")).stderr
    found(container)
    start, health = container(*image.config["Entrypoint"], *image.config["Cmd"]), container("sh", "-c", image.health)
    assert attempt(*health).returncode == 1
    results = []
    for log in ("first.log", "second.log"):
        with running(start, tmp_path / log) as node:
            wait_for_url(f"{RPC_URL}/readyz", node)
            results.append(run(*container("sh", "-ec", '"$@" >&2; sha256sum /tmp/*.safetensors', "sh", *RESULT)))
            check_dashboard(tmp_path / "volume")
            run(*health)
            assert stop_container(node) == 0
    assert results[0] == results[1]


def test_the_extra_reads_dicom_files(container, tmp_path):
    generator = np.random.default_rng(0)
    for number in range(40):
        (folder := tmp_path / "inputs/scans" / ("well", "ill")[number % 2]).mkdir(parents=True, exist_ok=True)
        (folder / f"{number}.dcm").write_bytes(dicom(generator.integers(4000, size=(16, 16), dtype=np.uint16)))
    run("chmod", "-R", "a+rX", tmp_path / "inputs")
    found(container)
    run(*container("bflnode", "data", "add", "scans", "/mnt/scans"))
    assert "scans" in run(*container("bflnode", "data", "list"))


def test_encoders_and_their_cache_outlive_the_container(container, tmp_path):
    tiny_checkpoint("dinov2", tmp_path / "inputs/encoder")
    run("chmod", "-R", "a+rX", tmp_path / "inputs")
    run(*container("bflnode", "encoder", "fetch", "tiny/dinov2", "--from", "/mnt/encoder"))
    cache = (
        "from bflnode.fl.encoders import cache, store\n"
        "cache.EmbeddingCache(store.installed_encoders()[0]).close()\n"
        "print(cache.cache_size_bytes())"
    )
    assert int(run(*container("python", "-c", cache))) > 0
    assert "tiny/dinov2" in run(*container("bflnode", "encoder", "list", "--json"))
    assert list(tmp_path.glob("volume/cache/embeddings/*.sqlite"))
    found(container)  # a volume that already has encoders can still become a home
