"""Where the sandbox cannot start, the refusal names the remedy for that place, and no other."""

import shutil

import pytest

from bflnode.fl.recipes import sandbox
from bflnode.fl.recipes.installation import RecipeError, Sandbox

REMEDIES = ("sandbox.enabled=true", sandbox.DOCKER_OPTIONS, "bflnode.service", "apparmor.d", "sysctl", "this user")
UBUNTU = {"kernel.apparmor_restrict_unprivileged_userns": "1"}


@pytest.mark.parametrize(
    ("place", "kernel", "expected"),
    [
        ("KUBERNETES_SERVICE_HOST", {}, ["sandbox.enabled=true"]),
        ("docker", {}, [sandbox.DOCKER_OPTIONS]),
        ("docker", UBUNTU, [sandbox.DOCKER_OPTIONS, "apparmor.d"]),
        ("INVOCATION_ID", {}, ["bflnode.service", "this user"]),
        ("terminal", UBUNTU, ["apparmor.d"]),
        ("terminal", {"user.max_user_namespaces": "0"}, ["sysctl"]),
    ],
)
def test_the_refusal_has_the_remedies_of_its_place(tmp_path, monkeypatch, place, kernel, expected):
    (tmp_path / "bwrap").symlink_to(shutil.which("false"))
    (tmp_path / place).touch()
    for name in ("KUBERNETES_SERVICE_HOST", "INVOCATION_ID"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv(place, "1")
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(sandbox, "_CONTAINER_MARKERS", [tmp_path / "docker"])
    monkeypatch.setattr(sandbox, "_kernel_setting", kernel.get)
    with pytest.raises(RecipeError, match="forbids the recipe sandbox") as refusal:
        sandbox.require_sandbox(Sandbox())
    assert [remedy for remedy in REMEDIES if remedy in str(refusal.value)] == expected
