"""Publishing and founding a task whose recipe leaves the training to bflnode. A model file describes the recipe."""

from dataclasses import replace
from operator import attrgetter
from pathlib import Path

import numpy as np
import pytest

from bflnode.consensus.chain.edition import LATEST_EDITION, rules_of
from bflnode.consensus.chain.specification import MAX_ADAPTIVE_CLUSTERS, Similarity, StrategyId
from bflnode.consensus.chain.terms import RecipeTraining, Screen, screen_of, terms_in_force
from bflnode.fl.data.manifest import ManifestError, ModuleSpec, RecipeSpec, TaskManifest
from bflnode.fl.recipes.module_samples import module_samples
from bflnode.fl.tensors.weights import serialize, table_of
from bflnode.node.actions.publishing.training_review import training_notes
from bflnode.node.config.home import HomeError
from bflnode.node.duties.task_models import check_model
from bflnode.node.ingest.datasets import summary
from bflnode.node.membership.founding.network_file import NetworkFile, founding_task
from bflnode.node.tasks.publish import build_draft
from bflnode.node.tasks.recipe_task import RecipeSite, described_model
from bflnode.node.tasks.task_file import parse_settings
from bflnode.node.testnets.models import founding_model
from tests.fl.recipes.modules import SEGMENTER, module_recipe
from tests.node.tasks.site_data import COLOURS, write_images
from tests.node.tasks.test_models import initialised

RULES = rules_of(LATEST_EDITION)
TENSORS = {"out.bias": np.zeros(3, np.float32), "out.weight": np.ones((3, 4), np.float32)}
LOOP = RecipeSpec(name="own", digest="a" * 64, tensors=table_of(TENSORS).tensors)
CLASSIFIER = ModuleSpec(head=("out.weight", "out.bias"), classes=3, input_shape=(4,), loads_data=True)
OWN_LOSS = ModuleSpec(loads_data=True)
OWN_LOSS_CLASSIFIER = replace(OWN_LOSS, scores=3)
IMAGE_MODEL = """
from torch import nn
INPUT_SHAPE = (3, 5, 5)
def build_model():
    return nn.Sequential(nn.Flatten(), nn.Linear(75, 3))
"""

aggregation = attrgetter("rule", "clusters", "weighting", "similarity", "step_permille", "momentum_permille")


@pytest.fixture(autouse=True)
def _own_folder(short_path, monkeypatch):
    monkeypatch.chdir(short_path)
    np.savez("samples.npz", x=np.ones((6, 4), np.int32), y=np.arange(6) % 3)


def described(module):
    Path("start").write_bytes(described_model(replace(LOOP, module=module), serialize(TENSORS)))
    return {"recipe": LOOP.digest, "initial": "start"}


def published(**settings):
    return build_draft(parse_settings({"name": "task", "reward": 1, **settings}), Path())


def founded(**settings):
    return founding_task(NetworkFile(name="task", founders=("a", "b", "c"), **settings), Path(), 3)


def behaviour(draft):
    task, terms = draft.body.specification, terms_in_force(draft.body.terms, RULES)
    return aggregation(task), screen_of(task, terms), terms.min_steps, terms.local_training, terms.election


@pytest.mark.parametrize("entry", [published, founded])
@pytest.mark.parametrize("module", [CLASSIFIER, OWN_LOSS_CLASSIFIER])
@pytest.mark.parametrize(
    "settings",
    [{}, {"secure_aggregation": True}, {"server_optimiser": "adam"}, {"combination": "median"}, {"shared": 0.5}],
)
def test_a_classifier_has_the_defaults_of_a_built_in_network(entry, module, settings):
    own = entry(**described(module), **settings)

    assert behaviour(own) == behaviour(entry(architecture="cnn/1x8x8/3", **settings))
    assert own.warnings == ()
    check_model(own.body.specification, own.body.terms, own.model)


FEDAVG = {"step": 1000, "momentum": 0, "weighting": "SAMPLES", "clusters": 1, "min_steps": 100}


@pytest.mark.parametrize("entry", [published, founded])
@pytest.mark.parametrize(
    ("settings", "differences"),
    [
        ({}, {}),
        ({"rule": "prior-rows"}, {}),
        ({"momentum": 0.5, "min_steps": 9}, {"momentum": 500, "min_steps": 9}),
        ({"server_step": 2, "clusters": 3}, {"step": 2000, "clusters": 3}),
        ({"combination": "median"}, {"weighting": "UNIFORM"}),
        ({"shared": 0.5}, {"clusters": MAX_ADAPTIVE_CLUSTERS}),
        ({"rule": "paa"}, {"weighting": "UNIFORM", "clusters": 2}),
    ],
)
def test_other_models_with_an_own_loss_default_to_fedavg(entry, settings, differences):
    draft = entry(**described(OWN_LOSS), **settings)

    task, terms = draft.body.specification, draft.body.terms
    found = task.step_permille, task.momentum_permille, task.weighting.name, task.clusters, terms.min_steps
    assert dict(zip(FEDAVG, found, strict=True)) == FEDAVG | differences
    assert list(training_notes(draft)) == []


@pytest.mark.slow
def test_an_own_loss_that_is_published_without_samples_gets_a_note():
    module_recipe(Path("recipe"), SEGMENTER)
    np.savez("images.npz", x_train=np.ones((4, 1, 8, 8), np.float32))

    def has_note(site):
        order = parse_settings({"name": "task", "reward": 1, "recipe": "recipe"})
        return "--recipe-data" in "".join(build_draft(order, Path(), site=site).warnings)

    assert [has_note(None), has_note(RecipeSite(data=Path("images.npz").absolute()))] == [True, False]


def test_a_recipe_with_its_own_loop_keeps_unscreened_fedavg_and_its_released_manifest():
    draft = published(**described(None))

    (rule, clusters, *_), screen, *_ = behaviour(draft)
    assert (rule, clusters, screen) == (StrategyId.PAA, 1, Screen.OFF)
    assert draft.manifest.decode() == (
        f'{{"recipe":{{"digest":"{LOOP.digest}","name":"own","statistics":[],'
        '"tensors":[["out.bias","F32",[3]],["out.weight","F32",[3,4]]]}}'
    )


def test_the_manifest_gives_validators_head_and_classes_and_must_agree_with_the_terms():
    draft = published(**described(CLASSIFIER), classes=["a", "b", "c"])

    assert (draft.model.roles.class_rows, draft.model.manifest.module.class_names) == ({*TENSORS}, ("a", "b", "c"))
    with pytest.raises(ValueError, match="differ on how the recipe is trained"):
        check_model(
            draft.body.specification, replace(draft.body.terms, recipe_training=RecipeTraining.LOOP), draft.model
        )


@pytest.mark.parametrize(
    ("valid", "invalid"),
    [
        ('"classes":3', '"classes":4'),
        ('"classes":3', '"classes":3.0'),
        ('"head":["out.weight","out.bias"]', '"head":["out.bias"]'),
        ('"head":["out.weight","out.bias"]', '"head":["other"]'),
        ('"head":["out.weight","out.bias"]', '"head":[]'),
        ('"class_names":[]', '"class_names":["a"]'),
        ('"input_shape":[4]', '"input_shape":[0]'),
        ('"loads_data":true', '"loads_data":1'),
        ('"head":', '"frozen":[],"head":'),
        ('"head":', '"frozen":[1],"head":'),
        ('"head":', '"frozen":[1,2,3,4,5,6,7,NaN],"head":'),
    ],
)
def test_an_inconsistent_description_is_refused(valid, invalid):
    text = TaskManifest(recipe=replace(LOOP, module=CLASSIFIER)).to_bytes().decode()
    with pytest.raises(ManifestError):
        TaskManifest.from_bytes(text.replace(valid, invalid).encode())


def test_paa_compares_prototypes_of_any_inputs_but_not_in_the_founding_task():
    settings = described(CLASSIFIER) | {"rule": "paa", "probe": "samples.npz"}
    draft = published(**settings)

    assert draft.body.specification.similarity is Similarity.PROTOTYPES
    assert module_samples(draft.files[1], CLASSIFIER)[0].dtype == np.int64
    with pytest.raises(HomeError, match="publish the task once the network runs"):
        founded(**settings)


@pytest.mark.parametrize(
    ("module", "settings", "reason"),
    [
        (CLASSIFIER, {"classes": ["a", "b"]}, "has 3 classes, but 2 are named"),
        (CLASSIFIER, {"rule": "paa"}, "prototypes need samples"),
        (CLASSIFIER, {"image_shifts": "on"}, "inputs are not images"),
        (CLASSIFIER, {"epsilon": 2}, "cannot enforce differential privacy"),
        (replace(CLASSIFIER, input_shape=(5,)), {"probe": "samples.npz"}, r"probe: its inputs have the shape \(4,\)"),
        (CLASSIFIER, {"pay": "shapley", "validation": "wrong.npz"}, "one integer from 0 to 2"),
        (OWN_LOSS, {"probe": "samples.npz"}, "knows no classifier head"),
        (replace(OWN_LOSS, scores=3), {"classes": ["a", "b"]}, "has 3 classes, but 2 are named"),
        (replace(CLASSIFIER, has_several_inputs=True), {"probe": "samples.npz"}, "whose input is one tensor"),
        (OWN_LOSS, {"image_shifts": "on"}, "targets would not move"),
        (None, {"classes": ["a", "b"]}, "classes cannot be used with recipe"),
    ],
)
def test_a_setting_that_cannot_work_is_refused(module, settings, reason):
    np.savez("wrong.npz", x=np.ones((4, 4)), y=np.arange(4))
    with pytest.raises(HomeError, match=reason):
        published(**described(module), **settings)


def test_a_metric_that_no_site_could_report_is_refused():
    module_recipe(Path("code"))
    with pytest.raises(HomeError, match="does not report dice"):
        published(recipe="code", select="dice", direction="max")


@pytest.mark.slow
def test_a_testnet_imports_its_sites_images_in_the_recipes_shape():
    module_recipe(Path("code"), IMAGE_MODEL)
    for site in "ab":
        write_images(Path("sites", site))
    testnet = initialised("--sites", "sites", "--recipe", "code")

    assert founding_model(testnet.homes[0]).manifest.module.class_names == tuple(sorted(COLOURS))
    assert [summary(home.shard).input_shape for home in testnet.homes] == [(3, 5, 5)] * 2
