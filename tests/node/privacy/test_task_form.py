"""An imported folder is prepared for each task, and stays one dataset with its split, its persons and its budget."""

import shutil
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
from PIL import Image

from bflnode.consensus.chain.terms import FOURTH_TRAINING_VERSION, RecipeTraining
from bflnode.fl.data.manifest import ModuleSpec, RecipeSpec, TaskManifest
from bflnode.fl.data.samples import DatasetError, load_shard
from bflnode.fl.data.splitting import all_records
from bflnode.fl.images.folder import load_images
from bflnode.fl.tensors.weights import DType, TensorSpec
from bflnode.node.config.home import Home
from bflnode.node.owner.binding import choose_dataset
from bflnode.node.privacy.context import GateContext, TaskView
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.gate import Gate
from bflnode.node.privacy.ledger import Event
from bflnode.node.tasks.task_file import STANDARD_TASK
from bflnode.node.testnets.folder import free_ports
from bflnode.storage.blob_store import BlobStore
from tests.consensus.economy.contract_harness import TERMS
from tests.node.command_line import read

CLASSES = ("ship", "bird", "cat")


@pytest.fixture
def store(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    generator = np.random.default_rng(0)
    for number in range(40):
        path = Path("photos", ("Cat", "ship")[number % 2], f"p{number // 2}", "photo.png")
        path.parent.mkdir(parents=True)
        Image.fromarray(generator.integers(0, 256, (12, 12, 3), np.uint8)).save(path)
    read("found", "--name", "a", "--data", "photos", "--port", free_ports(0, 1)[0], "--rpc-port", 0, "--home", "a")
    return DatasetStore(Home(tmp_path / "a"))


def built_in(shape="3x20x20", classes=CLASSES, **terms):
    specification = replace(STANDARD_TASK, name="task", architecture=f"mlp/{shape}/3", classes=3)
    return specification, replace(TERMS, class_names=classes, **terms)


def own_model(store, training_version=FOURTH_TRAINING_VERSION, **module):
    described = ModuleSpec(head=("w",), classes=3, input_shape=(3, 20, 20), **{"class_names": CLASSES, **module})
    recipe = RecipeSpec(digest="ab" * 32, name="own", tensors=(TensorSpec("w", DType.F32, (3, 2)),), module=described)
    kind = RecipeTraining.MODULE if described.loads_data else RecipeTraining.MODULE_ON_IMPORTS
    manifest = BlobStore(store.home.blobs).put(TaskManifest(recipe=recipe).to_bytes())
    options = {"manifest": manifest, "recipe_training": kind, "training_version": training_version}
    specification, terms = built_in(classes=described.class_names, **options)
    return replace(specification, architecture=recipe.architecture_id), terms


def view(store, records):
    return TaskView(bytes(32), *records, store.home.load_account())


@pytest.mark.parametrize("epsilon_milli", [0, 1000])
def test_only_the_labels_and_the_pixels_change(store, epsilon_milli):
    records = built_in(epsilon_milli=epsilon_milli)
    assert store.misfit("shard", *records) == ""
    plan = Gate(store).task_data(Event.MODEL, view(store, records), "shard")
    stored, prepared = load_shard(store.path("shard")), load_shard(plan.path)

    assert plan.entry == replace(store.describe(Event.MODEL, "shard"), time_ms=plan.entry.time_ms)
    assert (store.names(), prepared.unit, prepared.split) == (("shard",), "patient", stored.split)
    for before, after in ((stored.train, prepared.train), (stored.test, prepared.test)):
        assert (after.units.tolist(), after.digests.tolist()) == (before.units.tolist(), before.digests.tolist())
        assert [CLASSES[one] for one in after.labels] == [before.class_names[one].lower() for one in before.labels]
    as_predicted = load_images(Path("photos"), (3, 20, 20))[1]
    assert {one.tobytes() for one in all_records(prepared).inputs} == {one.tobytes() for one in as_predicted}


def test_a_withdrawal_reaches_every_prepared_copy(store):
    tasks = built_in(), built_in("3x12x12")
    earlier = [store.for_task("shard", *one) for one in tasks]
    read("data", "withdraw", "p4", "--yes", "--home", "a")

    assert [path.exists() for path in earlier] == [False, False]
    assert [len(all_records(load_shard(store.for_task("shard", *one)))) for one in tasks] == [38, 38]


def test_another_size_needs_the_imported_files_and_takes_no_others(store):
    Path("photos").rename("moved")
    assert load_shard(store.for_task("shard", *built_in("3x12x12"))).train.class_names == CLASSES
    with pytest.raises(DatasetError, match=r"no longer at .*photos: put them back"):
        store.for_task("shard", *built_in())
    shutil.copytree("moved", "photos")
    Image.new("RGB", (12, 12)).save("photos/ship/p3/photo.png")
    with pytest.raises(DatasetError, match=r"1 of the imported images is gone from .*photos, or modified"):
        store.for_task("shard", *built_in())

    shutil.copy("moved/ship/p3/photo.png", "photos/ship/p3/renamed.png")
    assert len(all_records(load_shard(store.for_task("shard", *built_in())))) == 40


def test_a_class_that_the_task_lacks_is_refused_also_for_a_recipe_that_loads_its_data(store):
    others = ("ship", "bird", "dog")
    for records in (built_in(classes=others), own_model(store, class_names=others, loads_data=True)):
        assert "rename or remove Cat" in store.misfit("shard", *records, is_named=True)
    translated = own_model(store, class_names=("Katze", "Schiff", "Vogel"), loads_data=True)
    assert [bool(store.misfit("shard", *translated, is_named=one)) for one in (False, True)] == [True, False]


@pytest.mark.parametrize(
    ("task", "side"), [({}, 20), ({"loads_data": True}, 12), ({"training_version": FOURTH_TRAINING_VERSION - 1}, 12)]
)
def test_a_recipe_gets_its_class_order_and_unless_it_loads_its_data_its_size(store, task, side):
    train = load_shard(store.for_task("shard", *own_model(store, **task))).train
    assert (train.class_names, set(train.labels.tolist()), train.input_shape) == (CLASSES, {0, 2}, (3, side, side))


def test_a_dataset_that_was_imported_for_the_task_is_preferred(store):
    options = ("--classes", ",".join(CLASSES), "--input-shape", "3x20x20", "--home", "a")
    read("data", "add", "exact", "photos", *options)
    choice = choose_dataset(Gate(store), GateContext(), view(store, built_in()), found={"shard": "", "exact": ""})
    assert (choice.dataset, choice.options, store.fitting(*built_in())) == ("exact", (), "exact")
