"""A site builds a recipe's model when it approves the code, and compares its base with a task's before it registers.

The recipes here have no frozen tensors, and so differ from any task that records some, without importing torch.
"""

import json
import re
import shlex
import shutil
from dataclasses import replace

import numpy as np
import pytest

from bflnode.consensus.chain.terms import RecipeTraining
from bflnode.consensus.state.tables import PARTICIPANTS, participant_key
from bflnode.fl.data.manifest import ModuleSpec, TaskManifest
from bflnode.fl.tensors.weights import DType, TensorSpec, serialize
from bflnode.node.ingest.recipe_sandbox import ModelBuildError
from bflnode.node.ingest.recipes import RecipeFailedError, RecipeStore
from bflnode.node.owner.approvals import Choices, prepare_approval
from bflnode.node.tasks.recipe_task import described_model
from bflnode.storage.blob_store import BlobStore
from tests.contrib.test_recipe_sandbox import skip_without_bubblewrap
from tests.fl.recipes.tiny import tiny_recipe, tiny_spec
from tests.node.command_line import run
from tests.node.duties.test_own_models import publish
from tests.node.networks import eventually
from tests.node.nodes import by_command, running, small_network, until_done

from .test_recipe_tasks import RecipeSite

WITH_BASE = ModuleSpec(loads_data=True, frozen=(1000,) * 8)

COMPARE = "Compare the base model's revision or file hashes"


def site_that_builds_with(folder, statement):
    return RecipeSite(folder, f"plain = build_model\ndef build_model():\n    {statement}\n    return plain()\n")


def add(site, *options):
    return run("recipe", "add", site.code, "--validate", *options, "--home", site.home.root)


def advised_commands(result):
    assert result.exit_code == 0, result.output
    [warning] = [line for line in result.stderr.splitlines() if line.startswith("warning: the recipe cannot build")]
    return [shlex.split(command) for command in re.findall("`(.*?)`", warning)]


def test_a_recipe_whose_base_model_is_missing_is_approved_with_a_warning(tmp_path):
    base = tmp_path / "base.npy"
    site = site_that_builds_with(tmp_path, f"np.load({str(base)!r})")
    assert "not built, because of --samples" in add(site, "--data", "scans", "--samples", 9, "--no-sandbox").stdout
    added = add(site, "--json")
    assert (added.exit_code, json.loads(added.stdout)["is_built"]) == (0, False)
    assert f"warning: the recipe cannot build its model here: provide {base}" in added.stderr
    assert "model not built" in run("recipe", "list", "--home", site.home.root).stdout
    np.save(base, 0)
    assert "built here" in add(site).stdout


@pytest.mark.slow
def test_a_failed_build_does_not_excuse_a_failed_count(tmp_path):
    site = site_that_builds_with(tmp_path, "raise OSError")
    with pytest.raises(ModelBuildError):
        site.recipes.add(site.code, validates=True, builds=True)
    assert (add(site, "--data", "scans").exit_code, site.recipes.approvals()) == (1, [])
    shutil.copy(site.home.shard, site.scans / "data.npz")
    assert "no task can use the recipe" in add(site, "--data", "scans").stdout


def approve(site):
    prepare_approval(site.gate, site.context, site.task(1), Choices("scans")).record()


@pytest.mark.slow
@pytest.mark.parametrize("has_manifest", [True, False])
@pytest.mark.parametrize("step", [approve, lambda site: site.register(1, "scans")], ids=["approve", "register"])
def test_a_site_stays_out_until_the_model_builds(tmp_path, monkeypatch, step, has_manifest):
    monkeypatch.setattr("bflnode.node.ingest.recipes.RECOUNT_S", 0)
    base = tmp_path / "base.npy"
    site = site_that_builds_with(tmp_path, f"np.load({str(base)!r})")
    add(site, "--no-sandbox")
    site.allow()  # builds nothing, and so must not lift the refusal
    if not has_manifest:
        site.change(1, terms=replace(site.task(1).terms, manifest=b"m" * 32))
    before = site.gate.ledger.entries()
    with pytest.raises(RecipeFailedError, match="cannot build the model here"):
        step(site)
    assert site.gate.ledger.entries() == before
    np.save(base, 0)
    step(site)
    assert site.recipes.is_built(site.spec.architecture_id)


def test_a_setting_without_a_default_does_not_prevent_approval(tmp_path):
    site = RecipeSite(tmp_path, "def build_model(settings): return {'weight': np.zeros(settings['width'])}")
    (site.code / "bflnode.toml").write_text("[settings]\nwidth = { min = 1, max = 9 }")
    assert "not built, because the setting width has no default" in add(site).stdout


@pytest.mark.slow
def test_each_error_in_the_sandbox_gives_the_command_that_gets_further(tmp_path):
    skip_without_bubblewrap()
    files = [tmp_path / "first base.npy", tmp_path / "second.npy"]
    for file in files:
        np.save(file, 0)
    site = site_that_builds_with(tmp_path, f"list(map(np.load, {list(map(str, files))}))")
    result = add(site, "--sandbox", "--hash", site.spec.digest[:32], "--node-config", 'id="7"', "--node-config", "n=7")
    for _ in files:
        [command] = advised_commands(result)
        result = run(*command[1:])
    [approval] = site.recipes.approvals()
    assert (approval.readable, approval.node_config) == (tuple(map(str, files)), {"id": "7", "n": 7})


def test_no_advice_opens_the_home_to_a_recipe(tmp_path):
    skip_without_bubblewrap()
    site = site_that_builds_with(tmp_path, "open(os.environ['RECIPE_BASE'])")
    words = ("recipe", "add", site.code, "--validate", "--sandbox", "--home", site.home.root)
    assert advised_commands(run(*words, RECIPE_BASE=str(site.home.shard))) == []


@pytest.mark.slow
def test_the_error_names_a_hugging_face_model_and_its_place_in_the_cache(tmp_path, monkeypatch):
    skip_without_bubblewrap()
    monkeypatch.setenv("HF_HUB_CACHE", str(tmp_path / "hub"))
    site = site_that_builds_with(tmp_path, "__import__('huggingface_hub').hf_hub_download('org/base', 'config.json')")
    download, command = advised_commands(add(site, "--sandbox"))
    assert download == ["hf", "download", "org/base"]

    model, commit = tmp_path / "hub/models--org--base", "a" * 40
    for name in ("refs/main", f"snapshots/{commit}/config.json"):
        (model / name).parent.mkdir(parents=True)
        (model / name).write_text(commit)
    assert advised_commands(add(site, "--sandbox")) == [command]
    assert "built here" in run(*command[1:]).stdout


def with_loop(site, loop, **terms):
    manifest = BlobStore(site.home.blobs).put(TaskManifest(recipe=replace(site.spec, loop=loop)).to_bytes())
    terms |= {"manifest": manifest, "has_loop_module": True, "recipe_training": RecipeTraining.LOOP}
    site.change(1, terms=replace(site.task(1).terms, **terms))


def test_a_site_with_another_base_model_releases_nothing(tmp_path):
    site = RecipeSite(tmp_path)
    site.allow()
    with_loop(site, WITH_BASE)
    before = site.gate.ledger.entries()
    with pytest.raises(RecipeFailedError, match=COMPARE):
        site.register(1, "scans")
    assert site.gate.ledger.entries() == before
    with_loop(site, replace(WITH_BASE, frozen=()))
    assert site.register(1, "scans").samples == 42


@pytest.mark.slow
async def test_a_running_node_stays_out_and_tells_its_owner(tmp_path):
    homes, folder = small_network(tmp_path, validators=2).homes, tiny_recipe(tmp_path / "own")
    spec = replace(tiny_spec(folder), loop=WITH_BASE)
    zeros = serialize({tensor.name: np.zeros(tensor.shape, np.float32) for tensor in spec.tensors})
    (tmp_path / "start").write_bytes(described_model(spec, zeros))
    RecipeStore(homes[0]).add(folder, ["shard"])
    async with running(homes) as nodes:
        await until_done(nodes)
        node, task = nodes[0], await publish(nodes[0], tmp_path, 'initial = "start"')
        failures = node.duty_runner.failures.all
        await eventually(lambda: any(one.duty == "Register" for one in failures()))
        [failure] = [one for one in failures() if one.duty == "Register"]
        approved = await by_command(node, "task", "approve", "own")
        assert PARTICIPANTS.get(node.chain.tree, participant_key(task, node.key.account)) is None
    assert (failure.error_type, failure.round, COMPARE in failure.error) == ("RecipeUnusableError", 0, True)
    assert (approved.exit_code, COMPARE in approved.stderr) == (1, True)


def test_a_site_whose_file_gives_overlapping_splits_does_not_register(tmp_path):
    site = RecipeSite(tmp_path, "def load_data(path, split): return np.eye(9), np.arange(9)")
    site.command("data", "add", "digits", "digits")
    site.allow("digits")
    with_loop(site, ModuleSpec(loads_data=True))
    with pytest.raises(RecipeFailedError, match="unusable model or dataset"):
        site.register(1, "digits")


CACHED_WITH_CLOSURE = """
import functools
from torch import nn

@functools.cache
def build_model():
    model = nn.Sequential(nn.Flatten(), nn.Linear(64, 10))
    weight = model[1].weight
    weight.register_hook(lambda gradient: gradient + weight.detach())
    return model
"""


@pytest.mark.slow
def test_a_site_with_imported_data_does_not_register_for_a_model_whose_copy_trains_differently(tmp_path):
    site = RecipeSite(tmp_path)
    (site.code / "recipe.py").write_text(CACHED_WITH_CLOSURE)
    site.command("data", "add", "digits", "digits")
    site.allow("digits")
    module = ModuleSpec(head=("1.weight", "1.bias"), classes=10, input_shape=(1, 8, 8))
    tensors = (TensorSpec("1.weight", DType.F32, (10, 64)), TensorSpec("1.bias", DType.F32, (10,)))
    spec = replace(tiny_spec(site.code), tensors=tensors, module=module)
    manifest = BlobStore(site.home.blobs).put(TaskManifest(recipe=spec).to_bytes())
    site.change(
        1,
        specification=replace(site.task(1).specification, architecture=spec.architecture_id, classes=10),
        terms=replace(site.task(1).terms, manifest=manifest, recipe_training=RecipeTraining.MODULE_ON_IMPORTS),
    )
    with pytest.raises(RecipeFailedError, match="unusable model or dataset"):
        site.register(1, "digits")
    [log] = site.recipes.place(spec.architecture_id).glob("logs/*.log")
    assert "trains 1.weight differently" in log.read_text()
