"""A published task records how its inputs are prepared, and each site compares its own record with that."""

from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest

from bflnode.consensus.chain.edition import rules_of
from bflnode.consensus.chain.terms import NO_BLOB, unsupported_term
from bflnode.consensus.chain.transaction import TaskPublish
from bflnode.consensus.codec.blob import manifest_of
from bflnode.consensus.codec.record_json import record_to_json
from bflnode.fl.data._input_record import ImageTransform, InputRecord
from bflnode.fl.data.manifest import Preprocessing, TaskManifest, without_record
from bflnode.fl.data.samples import LabelledData, Shard, load_shard, save_shard
from bflnode.fl.loaders.memory import load_memory
from bflnode.fl.models.architectures import UnknownArchitecture
from bflnode.node.actions.publishing.drafting import draft_task
from bflnode.node.actions.publishing.review import has_settings_of
from bflnode.node.config.home import Home
from bflnode.node.duties.input_records import note_inputs
from bflnode.node.ingest.datasets import summary, summary_of
from bflnode.node.models.site_inputs import SiteInputs, keep_record, site_inputs, site_warning
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.studies.training_request import training_settings
from bflnode.node.task_model import model_of, plain_manifest
from bflnode.node.tasks.builder import TaskSettingsError
from bflnode.node.tasks.input_records import record_notes
from bflnode.node.tasks.publish import build_draft
from bflnode.node.tasks.recipe_task import RecipeSite, described_model, start_recipe
from bflnode.node.tasks.task_file import TaskFile
from tests.node.command_line import read

Image = pytest.importorskip("PIL.Image")
torchvision = pytest.importorskip("torchvision")

TASK = "ab" * 32
STEPS = ImageTransform(resize=(8,), mean=(0.25,), std=(0.5,))
RECORD = InputRecord(kind="transform", dtype="float32", shape=(3, 8, 8), transform=STEPS)

MODEL = """
import torch
from torch import nn
from torch.utils.data import DataLoader
from torchvision import datasets, transforms as T

CLASSES = ["a", "b"]

def build_model():
    return nn.Sequential(nn.Flatten(), nn.Linear(192, 2))

def load_data(path, split):
    flip = [T.RandomHorizontalFlip()] * (split == "train")
    return datasets.ImageFolder(path, T.Compose([*flip, T.Resize(8), T.ToTensor(), T.Normalize([0.25], [0.5])]))
"""

STEP = """
def step(model, batch):
    inputs = batch[0].flip(3) if model.training else batch[0]
    return nn.functional.cross_entropy({call}, batch[1])
"""

LOOP = """
def build_model():
    return nn.Sequential(nn.Flatten(), nn.Linear(192, 2), nn.Softmax(1))

def train(model, data, config):
    model[1].bias.data += 1

def evaluate(model, data, config):
    return {{"loss": sum({call}.sum() for inputs, _ in DataLoader(data, 4, shuffle=True))}}
"""

COLLATE = """
def collate(samples):
    return 2 * torch.stack([one for one, _ in samples]), torch.tensor([label for _, label in samples])
"""


@pytest.fixture
def images(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    random = np.random.default_rng(0)
    for number in range(24):
        (folder := Path("images", "ab"[number % 2])).mkdir(parents=True, exist_ok=True)
        Image.fromarray(random.integers(0, 256, (12, 12, 3), np.uint8)).save(folder / f"{number}.png")
    return Path("images").absolute()


def recipe_order(source, **settings):
    Path("own").mkdir(exist_ok=True)
    Path("own/recipe.py").write_text(source)
    return TaskFile.model_validate({"name": "own", "recipe": "own", "reward": 1, **settings})


def recipe_draft(order, images):
    return build_draft(order, Path(), site=RecipeSite(data=images))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("code", "is_changed", "refuses_raw"),
    [
        (STEP.format(call="model(inputs - 1)"), True, True),
        (LOOP.format(call="model(inputs.to(config.device))"), False, False),
        pytest.param(STEP.format(call="model(inputs)"), False, False, marks=pytest.mark.release),
        pytest.param(STEP.format(call="model.forward(inputs)"), True, False, marks=pytest.mark.release),
        pytest.param(COLLATE, True, True, marks=pytest.mark.release),
        pytest.param(LOOP.format(call="model(inputs.sub_(1))"), True, True, marks=pytest.mark.release),
    ],
    ids=["step", "loop", "plain step", "unseen step", "collate", "changing loop"],
)
def test_recipe_publishes_its_test_transform_and_any_later_change(images, code, is_changed, refuses_raw):
    draft = recipe_draft(recipe_order(MODEL + code), images)
    manifest = model_of(draft.body.specification, draft.body.terms, lambda _: draft.manifest).manifest
    assert manifest.inputs == replace(RECORD, changed_before_forward=is_changed, refuses_raw=refuses_raw)
    assert manifest.loop is None or manifest.loop.has_probabilities
    notes = list(record_notes(manifest, draft.body.terms))
    assert "mean (0.25) and standard deviation (0.5)" in notes[0]
    assert [note.startswith("Warning") for note in notes[1:]] == [refuses_raw] * is_changed


@pytest.mark.slow
def test_continued_recipe_keeps_its_record_and_equals_its_task_from_before_the_upgrade(images):
    start = start_recipe(recipe_order(MODEL), Path(), RecipeSite(data=images))
    Path("start.safetensors").write_bytes(described_model(start.spec, start.weights))
    new = recipe_draft(recipe_order(MODEL, initial="start.safetensors"), None)
    assert new.model.manifest.inputs == RECORD
    plain = TaskManifest(recipe=without_record(start.spec)).to_bytes()
    assert plain_manifest(new.model.manifest, new.body.terms) == plain
    old = replace(new.body, terms=replace(new.body.terms, manifest=manifest_of([plain]).id, plain_manifest=None))
    assert [unsupported_term(one.terms, rules_of(10)) for one in (old, new.body)] == ["", "plain_manifest"]
    assert has_settings_of(record_to_json(old), new.body)


@pytest.mark.release
def test_own_loop_for_three_channels_on_grey_images_names_a_remedy_that_works(images, caplog):
    source = MODEL.replace("T.Resize(8)", "T.Grayscale(), T.Resize(8)") + LOOP.format(call="model(inputs)")
    with pytest.raises(TaskSettingsError):
        recipe_draft(recipe_order(source), images)
    assert "these are grey: convert them in the model's forward, with x.expand(-1, 3, -1, -1)" in caplog.text
    remedy = "class Colour(nn.Module):\n    def forward(self, x):\n        return x.expand(-1, 3, -1, -1)\n"
    source = source.replace("(nn.Flatten()", "(nn.Sequential(Colour(), nn.Flatten())") + remedy
    assert recipe_draft(recipe_order(source), images).model.manifest.inputs.shape == (1, 8, 8)


def found_home(images, count=24):
    read("found", "--name", "north", "--yes", "--home", "north")
    home = Home(Path("north").absolute())
    steps = torchvision.transforms
    transform = steps.Compose([steps.Resize(8), steps.ToTensor(), steps.Normalize([0.25], [0.5])])
    dataset = torchvision.datasets.ImageFolder(images, transform)
    dataset.samples = dataset.samples[:: 24 // count]
    save_shard(home.shard, load_memory(dataset))
    return home


def built_in_draft(home):
    order = TaskFile.model_validate({"name": "t", "architecture": "mlp/3x8x8/2", "classes": ["a", "b"], "reward": 1})
    return draft_task(home, order, Path())


def test_built_in_task_gets_a_manifest_that_any_dataset_of_its_shape_fits(images):
    draft = built_in_draft(home := found_home(images))
    assert (draft.model.manifest.inputs, draft.files[-1]) == (RECORD, draft.manifest)
    assert TaskPublish.from_bytes(draft.body.to_bytes(), max_bytes=4096).terms.plain_manifest == NO_BLOB
    assert plain_manifest(draft.model.manifest, draft.body.terms) == b""
    shard = load_shard(home.shard)
    older = replace(shard, train=replace(shard.train, form=replace(shard.train.form, inputs=None)))
    for known in (summary(home.shard), summary_of(older)):
        assert known.misfit(draft.body.specification, draft.body.terms) == ""


def test_task_whose_plain_manifest_hides_a_demand_is_invalid(images):
    draft = built_in_draft(found_home(images))
    specification, terms, manifest = draft.body.specification, draft.body.terms, draft.model.manifest
    assert model_of(specification, terms, lambda _: draft.manifest) == draft.model
    for hidden in ({"preprocessing": Preprocessing(intensity=(0, 9))}, {"class_names": ("b", "a")}):
        with pytest.raises(UnknownArchitecture, match="plain_manifest"):
            model_of(specification, terms, lambda _: replace(manifest, **hidden).to_bytes())  # noqa: B023


def test_named_dataset_is_renumbered_for_its_own_classes_in_another_order(images):
    draft = built_in_draft(home := found_home(images))
    specification, terms, known = draft.body.specification, draft.body.terms, summary(home.shard)
    assert "has the classes a, b" in known.misfit(specification, replace(terms, class_names=("b", "a")), is_named=True)
    assert known.misfit(specification, replace(terms, class_names=("x", "y")), is_named=True) == ""
    assert training_settings(home, "linear", "", {"classes": ["b", "a"]})[0]["classes"] == ["b", "a"]
    renumbered = DatasetStore(home).for_task("shard", specification, replace(terms, class_names=("b", "a")))
    assert summary(renumbered).histogram == known.histogram[::-1]


def test_task_that_names_a_datasets_numbered_classes_has_its_record(images):
    shard = load_shard((home := found_home(images)).shard)
    train, test = (replace(one, class_names=("0", "1")) for one in (shard.train, shard.test))
    save_shard(home.shard, replace(shard, train=train, test=test))
    assert built_in_draft(home).model.manifest.inputs == RECORD


def test_record_of_a_replaced_dataset_is_dropped(tmp_path):
    home, samples = Home(tmp_path), LabelledData(np.zeros((4, 3, 8, 8), np.uint8), np.arange(4) % 2, ("a", "b"))
    keep_record(home, TASK, "1", RECORD, None)
    save_shard(tmp_path / "imported.npz", Shard(samples, samples))
    note_inputs(
        home,
        TASK,
        "2",
        SimpleNamespace(architecture_id="mlp/3x8x8/2", manifest=b"", shard_path=tmp_path / "imported.npz"),
        None,
    )
    assert site_inputs(home, TASK, None) == SiteInputs(None, None)


@pytest.mark.parametrize("is_protected", [True, False], ids=["protected", "few persons"])
def test_mean_of_few_persons_or_of_a_protected_dataset_is_not_published(images, is_protected):
    home = found_home(images, count=24 if is_protected else 8)
    if is_protected:
        read("data", "policy", "shard", "--privacy", "required", "--home", "north")
    draft = built_in_draft(home)
    assert (draft.model.manifest.inputs.kind, b"0.25" in draft.manifest) == ("prepared", False)


def test_site_with_other_steps_keeps_them_out_of_its_global_exports(tmp_path):
    home, own = Home(tmp_path), replace(RECORD, transform=replace(STEPS, mean=(0.125,)))
    assert site_inputs(home, TASK, RECORD) == SiteInputs(RECORD, RECORD)
    keep_record(home, TASK, "1", own, RECORD)
    found = site_inputs(home, TASK, RECORD)
    assert (found.local, found.shared.kind, found.shared.refuses_raw) == (own, "prepared", True)
    assert "0.125" not in found.shared.to_text()
    assert "mean (0.125)" in found.warning == site_warning(home, TASK)
    assert site_inputs(home, TASK, None) == SiteInputs(own, None)
    assert site_inputs(home, TASK, replace(own, shape=())).warning == ""
