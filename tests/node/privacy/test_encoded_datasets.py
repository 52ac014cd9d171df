"""Datasets with an encoder, from the owner's file to the bytes that leave the node."""

import json
import random
import string
from dataclasses import replace

import numpy as np
import pytest
from PIL import Image
from safetensors.numpy import load_file

from bflnode.fl.data.manifest import Preprocessing, TaskManifest
from bflnode.fl.data.samples import load_shard
from bflnode.fl.data.splitting import split_by_key
from bflnode.node.config.home import Home
from bflnode.node.membership.founding.member import read_members
from bflnode.node.owner.overview import pending_tasks
from bflnode.node.owner.setup import genesis_context
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.gate import Gate
from bflnode.node.workers.handlers import run_job
from bflnode.node.workers.jobs import TrainJob
from bflnode.storage.blob_store import BlobStore
from tests.fl.encoders.tiny import install_tiny
from tests.node.command_line import complaint, read, run

from .sites import Site

CLASSES = tuple(f"意图{number}" for number in range(1000))
COLUMNS = ("--text", "message", "--target", "intent")


def messages(folder, count=60, classes=(7, 900)):
    """A CSV file; a smaller count leaves out the last rows."""
    draw, path = random.Random(0), folder / "messages.csv"
    rows = [
        f"{''.join(draw.choices(string.ascii_lowercase, k=5 + row % 9))},{CLASSES[classes[row % 2]]}"
        for row in range(count)
    ]
    path.write_text("\n".join(["message,intent", *rows, ""]), encoding="utf-8")
    return path


class TextSite(Site):
    """The only founder of a network that classifies text."""

    def __init__(self, folder, epsilon=2, **data):
        folder.mkdir(exist_ok=True)
        self.folder, self.home, network = folder, Home(folder / "north"), folder / "network.toml"
        settings = {"name": "intents", "founders": ["north"], "encoder": "tiny/bert", "classes": CLASSES}
        settings |= {"text": "message", "target": "intent", "epsilon": epsilon, "rounds": 2}
        network.write_text("".join(f"{key} = {json.dumps(value)}\n" for key, value in settings.items()))
        self.created = self.command("init", "--network", network, "--name", "north", "--data", messages(folder, **data))
        read("found", network, self.home.root / "north.member", "-o", folder / "genesis.json")
        self.command("join", folder / "genesis.json", "--yes", "--approval", "automatic")
        self.gate = Gate(DatasetStore(self.home))
        self.context = genesis_context(self.home, self.home.load_genesis())


@pytest.fixture(autouse=True)
def encoder(tmp_path, monkeypatch):
    return install_tiny("bert", tmp_path, monkeypatch)


def test_a_private_task_learns_neither_a_sites_classes_nor_its_count(tmp_path, monkeypatch):
    monkeypatch.setattr("bflnode.node.privacy.gate.noisy_count", lambda *_: 123)
    published = []
    for site in (TextSite(tmp_path / "a"), TextSite(tmp_path / "b", count=41, classes=(1, 2))):
        assert site.created["policy"]["requires_privacy"]
        member = read_members(site.home.root / "north.member")[0].member
        body = replace(site.register(0), task=bytes(32), data_commitment=bytes(32))
        published.append((member.agreed, member.rows, body.to_bytes(), set(BlobStore(site.home.blobs).list())))
    assert published[0] == published[1]


def test_the_published_head_does_not_single_out_the_classes_that_a_site_has(tmp_path):
    site = TextSite(tmp_path, epsilon=0.5, count=20)
    site.register(0)
    plan, task = site.train(0, 1), site.task(0).specification
    base, model = BlobStore(site.home.blobs).path(task.initial_model), tmp_path / "model"
    noise = replace(plan.noise, secret=bytes(32))
    run_job(
        TrainJob(task.architecture, str(base), str(plan.path), str(model), epochs=task.epochs, noise=noise),
        lambda *_: None,
        1,
    )
    change = np.linalg.norm(load_file(model)["decision.weight"] - load_file(base)["decision.weight"], axis=1)
    assert change[[7, 900]].max() < 2 * np.median(change)


def test_a_withdrawal_keeps_encoder_classes_and_split(tmp_path):
    site = TextSite(tmp_path)
    site.register(0)
    before = load_shard(site.train(0, 1).path)
    site.command("data", "add", "shard", messages(tmp_path, 59), *COLUMNS, "--force")
    after = load_shard(site.train(0, 2).path)
    assert (after.train.class_names, set(after.train.labels)) == (CLASSES, {7, 900})
    assert len(set(before.train.digests) ^ set(after.train.digests)) <= 1

    jittered = replace(after, train=replace(after.train, inputs=np.nextafter(after.train.inputs, np.float32(9))))
    assert np.array_equal(*(split_by_key(one, b"key").train.digests for one in (after, jittered)))


def test_a_newcomer_and_a_later_dataset_take_encoder_and_classes_from_the_manifest(tmp_path, encoder):
    site, table = TextSite(tmp_path, epsilon=0), messages(tmp_path, classes=(3, 4))
    joined = run("init", "--home", tmp_path / "new", "--genesis", tmp_path / "genesis.json", "--data", table, *COLUMNS)
    added = run("data", "add", "more", table, "--task", "intents", *COLUMNS, "--home", tmp_path / "new")
    for result, name in ((joined, "shard"), (added, "more")):
        assert "privacy default of images" in result.stdout, result.output
        shard = load_shard(DatasetStore(Home(tmp_path / "new")).path(name))
        assert (shard.preprocessing.encoder, shard.train.class_names, set(shard.train.labels)) == (
            encoder,
            CLASSES,
            {3, 4},
        )
    assert site.command("data", "list")[0]["encoder"] == {"name": "tiny/bert", "digest": encoder.digest}


def test_another_encoders_dataset_is_refused_and_is_not_disjoint(tmp_path, monkeypatch):
    site, other = TextSite(tmp_path), install_tiny("bert", tmp_path, monkeypatch, seed=1)
    manifest = TaskManifest(class_names=CLASSES, preprocessing=Preprocessing(encoder=other))
    site.publish(manifest=BlobStore(site.home.blobs).put(manifest.to_bytes()))
    [pending] = pending_tasks(site.gate, site.context)
    assert (pending["dataset"], pending["model_label"]) == ("", "tiny/bert-1 + linear/1x1x16/1000")
    assert "`bflnode encoder fetch tiny/bert-1`, then `bflnode data add NAME TABLE --text" in pending["obstacle"]
    assert pending["epsilon_after"] == pytest.approx(2, abs=0.1)

    add = (
        "data",
        "add",
        "other",
        messages(tmp_path),
        *COLUMNS,
        "--encoder",
        other.name,
        "--classes",
        ",".join(CLASSES),
    )
    assert "60 records of dataset other are also in" in complaint(run(*add, "--disjoint", "--home", site.home.root), 1)
    site.command(*add)
    refusal = complaint(run("task", "approve", "intents", "--data", "other", "--home", site.home.root), 1)
    assert "was prepared with encoder tiny/bert-1" in refusal
    site.register(1, "other")


@pytest.mark.parametrize("source", ["photos", "photos.npz"])
def test_embeddings_inherit_the_protection_of_their_images(tmp_path, monkeypatch, source):
    site, encoder = Site(tmp_path), install_tiny("dinov2", tmp_path, monkeypatch)
    pixels = np.random.default_rng(0).integers(0, 256, (20, 8, 8, 3), dtype=np.uint8)
    np.savez(tmp_path / "photos.npz", x=pixels, y=np.arange(20) % 2)
    for number, image in enumerate(pixels):
        (folder := tmp_path / "photos" / str(number % 2)).mkdir(parents=True, exist_ok=True)
        Image.fromarray(image).save(folder / f"{number}.png")
    site.command("data", "add", "pixels", tmp_path / source, "--privacy", "required")
    assert site.command("data", "add", "encoded", tmp_path / source, "--encoder", encoder.name)["policy"][
        "requires_privacy"
    ]


def test_a_later_export_of_texts_keeps_the_column_mapping(tmp_path):
    (tmp_path / "messages.toml").write_text(f'value.intent."{CLASSES[7]}" = "{CLASSES[8]}"\n', encoding="utf-8")
    site = TextSite(tmp_path)
    later = messages(tmp_path, 70).rename(tmp_path / "later.csv")
    assert (
        "was applied (value.intent)" in site.command("data", "add", "shard", later, *COLUMNS, "--force")["warnings"][0]
    )
    assert set(load_shard(site.home.shard).train.labels) == {8, 900}
