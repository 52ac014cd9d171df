"""A node installs from the offline bundle and trains without a network; a damaged bundle installs nothing."""

import hashlib
import json
import shutil

import pytest

from tests.deployment.tools import (
    FOUND,
    PYTHON,
    RESULT,
    ROOT,
    RPC_URL,
    attempt,
    check_dashboard,
    run,
    running,
    wait_for_url,
    write_table,
)

BARE = {"PATH": "/usr/bin:/bin", "PYTHON": PYTHON}


def sha256(file):
    return hashlib.sha256(file.read_bytes()).hexdigest()


def test_the_installed_node_trains_without_a_network_or_a_name_server(opt, no_network, tmp_path):
    table = write_table(tmp_path)
    machine = ["bwrap", "--unshare-pid", "--die-with-parent", "--proc", "/proc", "--dev", "/dev", "--tmpfs", "/tmp"]
    for folder in ("/usr", "/bin", "/lib", "/lib64"):
        machine += ["--ro-bind-try", folder, folder]
    machine += ["--ro-bind", opt, "/opt", "--bind", tmp_path, "/site", "--chdir", "/site"]
    environment = {"PATH": "/opt/bflnode/bin:/usr/bin", "BFLNODE_HOME": "/site/home"}

    run(*machine, "sh", "-ec", FOUND, "sh", table.name, env=environment)
    with running([*machine, "bflnode", "start"], tmp_path / "node.log", env=environment) as node:
        wait_for_url(f"{RPC_URL}/readyz", node)
        assert "proven" in run(*machine, *RESULT, env=environment)
        check_dashboard(tmp_path / "home")


def test_the_sbom_lists_exactly_the_wheels_with_their_hashes_and_pinned_versions(bundle, opt):
    sbom = json.loads((bundle / "sbom.cdx.json").read_text())
    components = (sbom["metadata"]["component"], *sbom["components"])
    listed = {component["hashes"][0]["content"]: component["version"] for component in components}
    assert listed == {sha256(wheel): wheel.name.split("-")[1] for wheel in (bundle / "wheels").iterdir()}
    assert (sbom["bomFormat"], components[0]["name"]) == ("CycloneDX", "bflnode")
    assert sum("licenses" in component for component in components) > 0.9 * len(components)
    assert (opt / "bflnode/sbom.cdx.json").read_bytes() == (bundle / "sbom.cdx.json").read_bytes()

    pinned = set((ROOT / "constraints.txt").read_text().lower().replace("_", "-").splitlines())
    pins = {line.split()[0] for line in (bundle / "requirements.txt").read_text().splitlines()}
    assert {pin.split("==")[0] for pin in pins - pinned} == {"bflnode"}
    names = {component["name"] for component in components}
    assert ("pydicom" in names, "torch" in names) == (True, False)


@pytest.mark.parametrize(
    ("damage", "message"),
    [("wheel", "damaged or incomplete"), ("wheel and checksum", "DO NOT MATCH THE HASHES"), ("python", "Python 3.99")],
)
def test_a_damaged_or_unsuitable_bundle_installs_nothing(bundle, no_network, tmp_path, damage, message):
    copy = shutil.copytree(bundle, tmp_path / "bundle")
    file = copy / "platform.txt" if damage == "python" else next(copy.glob("wheels/base58-*"))
    original = sha256(file)
    file.write_bytes(b"Python 3.99 on x86_64\n" if damage == "python" else file.read_bytes() + b"\0")
    if damage != "wheel":
        (copy / "SHA256SUMS").write_text((copy / "SHA256SUMS").read_text().replace(original, sha256(file)))

    done = attempt(copy / "install", tmp_path / "target", env=BARE)

    assert (done.returncode, message in done.stderr) == (1, True), done.stderr
    assert not (tmp_path / "target").exists()


def test_an_existing_folder_is_refused_and_kept(bundle, tmp_path):
    (tmp_path / "kept").touch()
    done = attempt(bundle / "install", tmp_path, env=BARE)
    assert (done.returncode, "exists: choose another folder" in done.stderr) == (1, True)
    assert [file.name for file in tmp_path.iterdir()] == ["kept"]
