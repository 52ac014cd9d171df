"""After a withdrawal or a replacement, no cache of a running recipe gives it the earlier rows."""

import shlex
import shutil
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest

from bflnode.fl.data.manifest import TaskManifest
from bflnode.fl.models.task_model import task_model
from bflnode.fl.recipes.learner import RecipeConfig, recipe_learner, stop_processes
from bflnode.node.duties.task_models import approved_recipe
from bflnode.node.ingest.datasets import recipe_input
from bflnode.node.ingest.recipes import RecipeStore
from tests.contrib.test_recipe_sandbox import sandbox_for, skip_without_bubblewrap
from tests.fl.recipes.tiny import tiny_recipe, tiny_spec

from .sites import Site, patients

CACHES = """
saved = config.state / "labels.npy"
if not saved.exists():
    np.save(saved, y)
globals().setdefault("loaded", []).append(y)
return dict(file=len(y), memory=len(loaded[0]), state=len(np.load(saved)), calls=len(loaded))
"""
ZEROS = {"bias": np.zeros(2, np.float32), "weight": np.zeros((2, 2), np.float32)}


class CachingSite(Site):
    def approve(self, name, python=None, sandbox=None):
        code = tiny_recipe(self.folder / "tiny", features=2, classes=2, in_train=CACHES)
        self.name, self.spec = name, tiny_spec(code, features=2, classes=2)
        RecipeStore(self.home).add(code, [name], python=python, samples=42, sandbox=sandbox)

    async def seen(self):
        """Train once: the row counts in the file and in both caches, and the calls that the process has had."""
        tools = SimpleNamespace(context=lambda: self.context, gate=self.gate, loader_workers=0)
        model = task_model(self.spec.architecture_id, TaskManifest(recipe=self.spec).to_bytes())
        run = await approved_recipe(tools, self.task(0).id, model, self.name)
        self.state, data = run.installation.state, recipe_input(self.gate.store.path(self.name))
        _, found = recipe_learner(run.installation, self.spec).train(ZEROS, data, RecipeConfig())
        return {found["file"], found["memory"], found["state"]}, found["calls"]

    @property
    def rows(self):
        return len(self.gate.store.load("shard").train)

    def withdraw(self):
        return self.command("data", "withdraw", *(f"north{number}" for number in range(30)), "--yes")


@pytest.fixture
def site(tmp_path):
    yield CachingSite(tmp_path, init=("--unit", "patient"))
    stop_processes()


@pytest.mark.slow
@pytest.mark.parametrize("sandbox", ["none", "script", "built-in"])
async def test_a_changed_dataset_gets_a_new_process_and_state(site, sandbox):
    if sandbox == "built-in":
        skip_without_bubblewrap()
    site.approve(
        "shard", sandbox_for(site.home.shard, site.folder) if sandbox == "script" else None, sandbox == "built-in"
    )
    assert [await site.seen(), await site.seen()] == [({site.rows}, 1), ({site.rows}, 2)]
    fewer = patients(site.folder, "north", 100)
    for change in (
        site.withdraw,
        lambda: site.command("data", "add", "shard", fewer, "--force", "--confirm", "records"),
    ):
        before = site.rows
        change()
        assert [await site.seen(), await site.seen()] == [({site.rows}, 1), ({site.rows}, 2)]
        assert len(np.load(f"{site.state}@previous/labels.npy")) == before > site.rows


async def test_the_advice_for_a_folder_restarts_its_recipe(site):
    scans = site.folder / "my scans"
    scans.mkdir()
    shutil.copy(site.home.shard, scans / "data.npz")
    site.command("data", "add", "scans", f"folder:{scans}")
    site.approve("scans")
    await site.seen()
    [unreached] = site.withdraw()["unreached"]
    shutil.copy(site.home.shard, scans / "data.npz")
    site.command(*shlex.split(unreached["reason"].split("`")[1])[1:])
    assert await site.seen() == ({site.rows}, 1)


async def test_a_state_without_a_recorded_version_is_kept(site):
    site.approve("shard")
    await site.seen()
    np.save(f"{site.state}/labels.npy", np.zeros(7))
    Path(f"{site.state}@version").unlink()
    assert await site.seen() == ({site.rows, 7}, 1)
