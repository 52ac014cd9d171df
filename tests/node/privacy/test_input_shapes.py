"""An own model and a dataset of another shape: refused if training must fail, and otherwise approved with a warning."""

from dataclasses import replace

import pytest
import torch

from bflnode.consensus.chain.terms import NO_BLOB, RecipeTraining
from bflnode.fl.data.manifest import ModuleSpec, TaskManifest
from bflnode.fl.models.own_network import without_added_axes
from bflnode.node.ingest.datasets import summary
from bflnode.node.owner.approvals import Choices, prepare_approval
from bflnode.node.privacy.policy import PolicyError
from bflnode.storage.blob_store import BlobStore

from .test_recipe_tasks import RecipeSite


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    site = RecipeSite(tmp_path_factory.mktemp("shapes"))
    site.command("data", "add", "digits", "digits")
    site.command("data", "policy", "digits", "--privacy", "optional")
    site.allow("digits")
    assert summary(site.gate.store.path("digits")).input_shape == (1, 8, 8)
    return site


def approval(site, **module):
    """The approval of a new task whose model has this description."""
    manifest = TaskManifest(recipe=replace(site.spec, module=ModuleSpec(**module)))
    blob = BlobStore(site.home.blobs).put(manifest.to_bytes())
    plain = {"epsilon_milli": 0, "has_fixed_delta": False, "schema": NO_BLOB, "class_names": (), "sums": None}
    number = site.publish(**plain, manifest=blob, recipe_training=RecipeTraining.MODULE_ON_IMPORTS)
    site.change(number, specification=site.task(1).specification)
    return prepare_approval(site.gate, site.context, site.task(number), Choices("digits"))


@pytest.mark.parametrize(
    ("module", "is_warned"),
    [
        ({}, False),
        ({"input_shape": (1, 8, 8)}, False),
        ({"input_shape": (8, 8)}, False),
        ({"input_shape": (3, 8, 8)}, True),
        ({"input_shape": (1, 1, 64), "sample_shape": (64,)}, True),
        ({"input_shape": (1, 1, 5), "sample_shape": (5,), "hooks": ("collate",)}, True),
    ],
)
def test_another_shape_that_may_work_is_approved_with_both_shapes(site, module, is_warned):
    prepared = approval(site, **module)
    prepared.record()
    shapes = f"shape (1, 8, 8), but the task's model was published for {module.get('input_shape')}"
    assert [shapes in one for one in prepared.offer.get("warnings", ())] == [True] * is_warned


def test_inputs_that_cannot_be_reshaped_for_the_model_are_refused(site):
    with pytest.raises(RuntimeError, match="invalid for input"):
        without_added_axes(torch.zeros(2, 1, 8, 8), (5,))
    prepared = approval(site, input_shape=(1, 1, 5), sample_shape=(5,))
    with pytest.raises(PolicyError, match=r"\(1, 8, 8\), which cannot be reshaped to the model's \(5,\)"):
        prepared.record()
    assert site.gate.ledger.binding(prepared.task.key) is None
