"""A sweep with one approval, from the task file to the recipe's code; and the difference between two versions."""

from dataclasses import replace

import pytest

from bflnode.fl.data.manifest import TaskManifest
from bflnode.fl.recipes.learner import RecipeConfig, recipe_learner, stop_processes
from bflnode.fl.tensors.weights import parse
from bflnode.node.config.home import HomeError
from bflnode.node.owner.overview import pending_tasks
from bflnode.node.tasks.publish import build_draft
from bflnode.node.tasks.recipe_task import described_model
from bflnode.storage.blob_store import BlobStore
from tests.fl.recipes.test_settings import sweep_recipe
from tests.node.command_line import complaint, read, run
from tests.node.privacy.test_recipe_tasks import RecipeSite
from tests.node.tasks.task_files import read_order

from .test_recipe import _own_home, store  # noqa: F401 - fixtures


def drafted(folder, lines, first='recipe = "own"'):
    (folder / "task.toml").write_text(f'name = "sweep"\nreward = 1\n{first}\n{lines}')
    return build_draft(read_order(folder / "task.toml"), folder)


@pytest.mark.slow
def test_one_approval_runs_each_task_with_its_own_values_and_state(tmp_path, store):  # noqa: F811
    assert (
        "lr: a number from 0.0001 to 1" in run("recipe", "add", sweep_recipe(tmp_path / "own"), "--data", "mine").output
    )
    found = []
    for number, lr in enumerate((0.5, 0.25)):
        task = drafted(tmp_path, f"[settings]\nlr = {lr}\nwidth = 3\nmodel.depth = 1")
        spec = task.model.manifest.recipe
        installation = store.installation(spec.architecture_id, bytes([number]) * 32, None, "mine", spec.settings)
        tensors, metrics = recipe_learner(installation, spec).train(
            parse(task.files[0], spec.table), tmp_path, RecipeConfig()
        )
        found.append((tensors["w"].tolist(), metrics))
    stop_processes()
    assert found == [([lr] * 3, {"calls": 1, "saved": 1}) for lr in (0.5, 0.25)]


def test_publication_checks_the_values_and_takes_none_from_the_initial_model(tmp_path):
    sweep_recipe(tmp_path / "own")
    for lines, cause in (("settings.lr = 2", "must be a number from"), ("settings.lr = [1]", "finite number")):
        with pytest.raises(HomeError, match=cause):
            drafted(tmp_path, lines)
    with pytest.raises(HomeError, match="settings is only for recipe"):
        drafted(tmp_path, "settings.lr = 1", 'architecture = "mlp/1x8x8/10"')
    task = drafted(tmp_path, "settings.lr = 0.5")
    (tmp_path / "start").write_bytes(described_model(task.model.manifest.recipe, task.files[0]))
    assert drafted(tmp_path, 'initial = "start"').model.manifest.recipe.settings == ()
    evaluation = drafted(tmp_path, 'select = "loss"', 'evaluate = "start"')
    assert evaluation.model.manifest.recipe.settings == (("lr", 0.5),)
    with pytest.raises(HomeError, match="is not a model of recipe own"):
        drafted(tmp_path, 'initial = "start"\nsettings.width = 5')


def test_a_site_checks_the_values_against_its_own_copy_and_shows_them(tmp_path):
    site = RecipeSite(tmp_path)
    site.allow()
    manifest = BlobStore(site.home.blobs).put(TaskManifest(recipe=replace(site.spec, settings=(("lr", 9),))).to_bytes())
    site.change(1, terms=replace(site.task(1).terms, manifest=manifest))
    (pending,) = pending_tasks(site.gate, site.context)
    assert pending["model_label"].endswith("with lr = 9")
    assert "settings.lr, but the recipe declares no settings" in pending["obstacle"]


def test_check_takes_values_and_diff_shows_the_changes_since_the_approval(tmp_path, store):  # noqa: F811
    folder = sweep_recipe(tmp_path / "own")
    report = read("recipe", "check", folder, "--set", "settings.lr=0.5", "--set", "settings.optimiser=adam")
    assert (report["settings"]["optimiser"], report["after"]) == ("adam", {"loss": 0.5, "lr": 0.5})
    assert "settings.NAME=VALUE" in complaint(run("recipe", "check", folder, "--set", "lr=1"), 2)
    assert "no approved recipe is named own" in complaint(run("recipe", "diff", folder), 1)
    first = read("recipe", "add", folder, "--data", "mine")["digest"]
    assert read("recipe", "diff", folder)["files"] == []
    (folder / "bflnode.toml").write_text((folder / "bflnode.toml").read_text().replace("max = 8", "max = 9"))
    assert "\n+width = { min = 1, max = 9" in run("recipe", "diff", folder).output
    assert f"recipe diff {folder} {first[:12]}" in run("recipe", "add", folder, "--data", "mine").output
    assert read("recipe", "diff", folder)["approved"] == first
    (folder / "extra.py").write_bytes(b"# coding: raw_unicode_escape\n# a remark \\u000aVALUE = 2\n")
    assert "'extra.py' declares the encoding" in run("recipe", "add", folder, "--data", "mine").stderr
