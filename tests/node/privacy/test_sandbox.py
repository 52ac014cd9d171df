"""The built-in sandbox with real bubblewrap: what a recipe reaches, and which code gets the sandbox."""

import os
import shutil
import socket
import subprocess
import sys
import venv
from pathlib import Path

import numpy as np
import pytest

from bflnode.fl.data.samples import DatasetError
from bflnode.fl.recipes.learner import RecipeConfig, RecipeError, recipe_learner, stop_processes
from bflnode.fl.recipes.sandbox import apparmor_command
from bflnode.node.config.settings import change_settings
from bflnode.node.diagnosis.data_faults import data_faults, recipe_access
from bflnode.node.ingest.recipes import RecipeStore
from tests.contrib.test_recipe_sandbox import skip_without_bubblewrap
from tests.fl.recipes import test_flower, test_nvflare
from tests.fl.recipes.tiny import tiny_recipe, tiny_spec
from tests.node.command_line import complaint, run

from .sites import Site
from .test_recipe_data_versions import ZEROS

REACH = """
import socket
import bflnode.fl.data.samples
(config.state / "saved").touch()
found = {{name: os.access(path, os.R_OK) + os.access(path, os.W_OK) for name, path in {paths}.items()}}
return found | dict(port=socket.socket().connect_ex(("127.0.0.1", {port})) == 0)
"""


@pytest.fixture
def site(tmp_path):
    skip_without_bubblewrap()
    site = Site(tmp_path)
    for name in ("scans", "others"):
        (tmp_path / name).mkdir()
        shutil.copy(site.home.shard, tmp_path / name / "data.npz")
        site.command("data", "add", name, f"folder:{tmp_path / name}", "--privacy", "optional")
    yield site
    stop_processes()


def code(site, in_train="", name="tiny"):
    """A recipe whose import leaves the file `outside`, unless a sandbox or a wrapper is around it."""
    folder = tiny_recipe(site.folder / name, features=2, classes=2, in_train=in_train)
    with (folder / "recipe.py").open("a") as file:
        file.write(f"os.environ.get('WRAPPED') or os.system('touch {site.folder}/outside')\n")
    return folder


def add(site, folder, *options):
    return site.command("recipe", "add", folder, "--data", "scans", *options)


def refused(*words):
    return complaint(run(*words), 1)


def learner(site, folder):
    spec = tiny_spec(folder, features=2, classes=2)
    return recipe_learner(RecipeStore(site.home).installation(spec.architecture_id, bytes(32), None, "scans"), spec)


@pytest.mark.slow
def test_a_recipe_reaches_only_its_dataset_its_state_and_named_paths(site):
    (site.folder / "base").touch()
    (site.folder / "alias").symlink_to(site.folder)
    paths = {
        "data": "scans/data.npz",
        "base": "alias/base",
        "beside": "network.toml",
        "others": "others/data.npz",
        "shard": site.home.shard,
        "key": site.home.account_key_file,
        "key by link": "alias" / site.home.account_key_file.relative_to(site.folder),
        "process": f"/proc/{os.getpid()}/comm",
    }
    with socket.create_server(("127.0.0.1", 0)) as server:
        named = {name: str(site.folder / path) for name, path in paths.items()}
        folder = code(site, REACH.format(paths=named, port=server.getsockname()[1]))

        def reached(*options):
            add(site, folder, "--samples", 9, *options)
            found = learner(site, folder)
            _, access = found.train(ZEROS, site.folder / "scans", RecipeConfig())
            Path(found.installation.state, "saved").unlink()
            return {name: level for name, level in access.items() if level}

        assert reached() == dict.fromkeys(paths, 2) | {"port": 1}
        assert "can read the keys" in recipe_access(site.home)[0]
        assert reached("--sandbox") == {"data": 1}
        assert reached("--sandbox-read", site.folder / "others/../alias/base") == {"data": 1, "base": 1}
        assert reached("--sandbox-read", site.folder / "alias") == {"data": 1, "base": 1, "beside": 1}
        assert "in the sandbox" in recipe_access(site.home)[0]


@pytest.mark.slow
def test_new_versions_checks_and_publishing_keep_the_sandbox(site):
    first = add(site, code(site), "--sandbox-read", site.folder / "network.toml", "--requesters", "north")
    folder = code(site, "pass")
    assert site.command("recipe", "check", folder, "--data", "shard")["sandbox"]
    (site.folder / "task.toml").write_text('name = "next"\nrecipe = "tiny"\nreward = 0.1\nparticipants = 1\n')
    site.command("task", "publish", site.folder / "task.toml", "--dry-run")
    second = add(site, folder)
    assert all(second[key] == first[key] and first[key] for key in ("sandbox", "readable", "requesters"))
    assert add(site, code(site, "0", name="renamed"))["sandbox"]
    assert not (site.folder / "outside").exists()
    add(site, folder, "--no-sandbox")
    assert (site.folder / "outside").exists()


def test_an_exception_from_the_homes_default_covers_only_the_reviewed_files(site):
    change_settings(site.home, {"training": {"sandbox": True}})
    steps = [("", ()), ("", ("--no-sandbox",)), ("", ()), ("pass", ())]
    found = [add(site, code(site, text), "--samples", 9, *options)["sandbox"] for text, options in steps]
    assert found == [True, False, False, True]


def test_a_new_version_keeps_a_wrapper_that_was_given_by_a_relative_path(site, monkeypatch):
    monkeypatch.chdir(site.folder)
    Path("python3").write_text(f'#!/bin/sh\nWRAPPED=1 exec {sys.executable} "$@"\n')
    Path("python3").chmod(0o755)
    add(site, code(site), "--python", "./python3", "--samples", 9)
    assert add(site, code(site, "pass"))["python"] == str(site.folder / "python3")
    assert not Path("outside").exists()


def test_files_beside_a_virtual_environment_stay_hidden(site):
    venv.create(site.folder, symlinks=True)
    [packages] = site.folder.glob("lib/*/site-packages")
    (packages / "numpy.pth").write_text(str(Path(np.__file__).resolve().parents[1]))
    folder = code(site, f"return dict(source=os.path.exists('{site.folder}/north.csv'))")
    add(site, folder, "--sandbox", "--python", site.folder, "--samples", 9)
    assert learner(site, folder).train(ZEROS, site.folder / "scans", RecipeConfig())[1] == {"source": 0}


def test_protected_paths_cannot_be_named(site):
    words = ("recipe", "add", code(site), "--data", "scans", "--home", site.home.root, "--sandbox-read")
    for path in (site.home.root, site.home.account_key_file, site.folder / "others/data.npz"):
        assert "belongs to the node's home, secrets or datasets" in refused(*words, path)
    assert "the sandbox has its own /" in refused(*words, "/")
    assert "leave out --no-sandbox" in refused(*words, site.folder, "--no-sandbox")


@pytest.mark.parametrize("reason", ["needs bubblewrap", "forbids the recipe sandbox"])
def test_without_a_working_sandbox_nothing_runs(site, monkeypatch, reason):
    folder = code(site)
    add(site, folder, "--sandbox", "--samples", 9)
    if "forbids" in reason:
        (site.folder / "bwrap").symlink_to(shutil.which("false"))
    monkeypatch.setenv("PATH", str(site.folder))
    for command in ("add", "check"):
        assert reason in refused("recipe", command, folder, "--data", "scans", "--home", site.home.root)
    with pytest.raises(DatasetError, match=reason):
        learner(site, folder)
    assert [reason in fault.advice for fault in data_faults(site.home) if fault.kind == "recipe"] == [True]


@pytest.mark.slow
def test_a_link_in_the_state_mounts_nothing_and_a_hanging_recipe_shows_its_line(site):
    folder = code(site, "time.sleep(600 * (config.round - 1))")
    add(site, folder, "--sandbox", "--samples", 9)
    found = learner(site, folder)
    found.train(ZEROS, site.folder / "scans", RecipeConfig())
    with pytest.raises(RecipeError) as hung:
        found.train(ZEROS, site.folder / "scans", RecipeConfig(round=2, timeout_s=1))
    assert " in train" in hung.value.output
    link = Path(found.installation.state, "validation.npz")
    link.symlink_to(site.home.shard)
    with pytest.raises(RecipeError) as failed:
        found.evaluate(ZEROS, link, RecipeConfig())
    assert "FileNotFoundError" in failed.value.output


@pytest.mark.slow
@pytest.mark.parametrize("framework", [test_flower, test_nvflare], ids=["flower", "nvflare"])
def test_the_example_apps_learn_in_the_sandbox(site, framework):
    if not Path(framework.PYTHON).exists():
        pytest.skip("the framework's environment is not installed")
    report = site.command("recipe", "check", framework.EXAMPLE, "--python", framework.PYTHON, "--sandbox")
    assert (report["sandbox"], report["samples"], report["declaration"]["refusal"]) == (True, 1438, "")
    assert report["before"]["accuracy"] < 0.2 < 0.8 < report["after"]["accuracy"]


def test_the_apparmor_advice_installs_the_shipped_profile_without_the_source_tree(tmp_path):
    (tmp_path / "sudo").write_text('#!/bin/sh\necho "$@" >> calls\n[ "$1" != tee ] || cat > profile\n')
    (tmp_path / "sudo").chmod(0o700)
    command = apparmor_command("/usr/bin/bwrap")
    subprocess.run(["sh", "-c", command], cwd=tmp_path, env={"PATH": f"{tmp_path}:/usr/bin:/bin"}, check=True)
    shipped = (Path(__file__).parents[3] / "contrib/recipes/bflnode-bwrap").read_text().splitlines()
    assert (tmp_path / "profile").read_text().split() == " ".join(one for one in shipped if one[:1] != "#").split()
    assert (tmp_path / "calls").read_text() == "tee /etc/apparmor.d/bflnode-bwrap\nsystemctl reload apparmor\n"
