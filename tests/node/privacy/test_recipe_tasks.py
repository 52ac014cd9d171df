"""A recipe gets a dataset only while the owner's approval and the dataset's policy allow it."""

import tarfile
from dataclasses import replace

import numpy as np
import pytest

from bflnode.consensus.chain.terms import NO_BLOB
from bflnode.consensus.chain.transaction import Slot
from bflnode.fl.data.manifest import TaskManifest
from bflnode.fl.data.samples import DatasetError
from bflnode.fl.recipes.installation import SECRET_SEEDS
from bflnode.fl.tensors.weights import serialize
from bflnode.node.config.home import Home
from bflnode.node.diagnosis.data_faults import data_faults
from bflnode.node.diagnosis.debug_dump import write_dump
from bflnode.node.ingest.datasets import recipe_input
from bflnode.node.ingest.recipes import RecipeStore
from bflnode.node.journal import Journal
from bflnode.node.owner.approvals import Choices, prepare_approval
from bflnode.node.owner.overview import pending_tasks
from bflnode.node.owner.privacy_faults import findings
from bflnode.node.owner.task_review import review_task
from bflnode.node.privacy.accounting.history import IMPORT_NOTE
from bflnode.node.privacy.policy import PolicyError
from bflnode.node.tasks.recipe_task import described_model
from bflnode.storage.blob_store import BlobStore
from tests.fl.recipes.tiny import tiny_recipe, tiny_spec
from tests.node.command_line import complaint, read, run

from .sites import Site, patients


class RecipeSite(Site):
    """A hospital with a table, the folder dataset `scans`, and task 1 with a recipe."""

    def __init__(self, folder, line=""):
        super().__init__(folder)
        self.scans, self.code, self.recipes = (
            self.home.root / "scans",
            tiny_recipe(folder / "tiny"),
            RecipeStore(self.home),
        )
        with (self.code / "recipe.py").open("a") as file:
            file.write(line)
        self.scans.mkdir()
        self.command("data", "add", "scans", f"folder:{self.scans}")
        self.spec = tiny_spec(self.code)
        manifest = BlobStore(self.home.blobs).put(TaskManifest(recipe=self.spec).to_bytes())
        self.publish(
            epsilon_milli=0, has_fixed_delta=False, schema=NO_BLOB, class_names=(), manifest=manifest, sums=None
        )
        self.change(
            1, specification=replace(self.task(1).specification, architecture=self.spec.architecture_id, classes=1)
        )

    def allow(self, name="scans", requesters=()):
        self.recipes.add(self.code, [name], requesters, samples=42)


@pytest.fixture
def site(tmp_path):
    return RecipeSite(tmp_path)


def test_a_recipe_needs_approval_for_the_dataset_and_the_requester_until_its_model_is_released(site):
    for approve in (lambda: None, lambda: site.allow("shard"), lambda: site.allow(requesters=[b"x" * 32])):
        approve()
        with pytest.raises(PolicyError, match="bflnode recipe add FOLDER --data scans"):
            site.register(1, "scans")
    site.allow(requesters=[site.task(1).requester])
    body = site.register(1, "scans")
    assert (body.samples, body.histogram) == (42, (42,))
    assert recipe_input(site.train(1, 1).path) == site.scans

    plan = site.gate.plan_model(site.context, site.task(1), 2)
    site.recipes.remove(site.spec.architecture_id)
    with pytest.raises(PolicyError, match="is not approved"):
        site.gate.release(site.context, site.task(1), plan.entry)


@pytest.mark.parametrize(
    ("name", "epsilon_milli", "reason"),
    [
        ("shard", 0, "requires differential"),
        ("shard", 2000, "claims an epsilon"),
        ("scans", 2000, "claims an epsilon"),
    ],
)
def test_recipes_and_differential_privacy_exclude_each_other(site, name, epsilon_milli, reason):
    site.allow(name)
    site.change(1, terms=replace(site.task(1).terms, epsilon_milli=epsilon_milli))
    before = site.gate.ledger.entries()
    with pytest.raises(PolicyError, match=reason):
        site.register(1, name)
    assert site.gate.ledger.entries() == before


def test_a_task_is_pending_until_its_recipe_is_approved(site):
    [pending] = pending_tasks(site.gate, site.context)
    assert (pending["dataset"], pending["model_label"]) == ("scans", f"recipe tiny ({site.spec.digest[:12]})")
    assert "bflnode recipe add FOLDER --data scans" in pending["obstacle"]
    site.allow()
    assert pending_tasks(site.gate, site.context) == []


def test_a_folder_fits_only_recipes_and_works_with_the_other_data_commands(site):
    with pytest.raises(DatasetError, match="only a recipe can read"):
        site.register(0, "scans")
    site.command("data", "policy", "scans", "--disjoint")
    site.command("data", "add", "march", patients(site.folder, "march"))
    assert [row["folder"] for row in site.command("data", "list")] == [None, None, str(site.scans)]
    assert f"scans: folder {site.scans}" in run("data", "--home", site.home.root).stdout
    site.command("data", "remove", "scans")
    assert site.scans.is_dir()


def test_a_folder_does_not_bypass_a_tables_policy(site):
    for path, reason in ((site.home.root / "data", "contains this node's datasets"), (site.home.shard, "not a folder")):
        assert reason in complaint(run("data", "add", "all", f"folder:{path}", "--home", site.home.root), 1)
    assert site.command("data", "add", "shard", f"folder:{site.scans}", "--force")["policy"]["requires_privacy"]


def test_doctor_finds_a_missing_folder_and_a_changed_recipe(site):
    site.allow()
    assert data_faults(site.home) == []
    site.scans.rmdir()
    (site.recipes.place(site.spec.architecture_id) / "code" / "extra.py").write_text("x = 1")
    assert [fault.kind for fault in data_faults(site.home)] == ["dataset", "recipe"]


def test_a_debug_dump_names_no_file_of_a_recipe_or_its_folder(site):
    site.allow()
    for folder in (site.scans, site.recipes.place(site.spec.architecture_id)):
        (folder / "Jane-Doe.log").write_text("Jane-Doe")
    with tarfile.open(write_dump(site.home, site.folder / "dump.tar.gz").file) as archive:
        content = b"".join(archive.extractfile(part).read() for part in archive)
    assert (b"data/sets/scans.npz" in content, b"Jane-Doe" in content) == (True, False)


def test_a_founder_and_a_newcomer_with_manual_approval_need_only_approve_the_recipe(tmp_path):
    code, scans, network, genesis = (tmp_path / name for name in ("tiny", "scans", "network.toml", "genesis.json"))
    spec, homes = tiny_spec(tiny_recipe(code)), [Home(tmp_path / name) for name in ("north", "new")]
    scans.mkdir(mode=0)
    weights = serialize({tensor.name: np.zeros(tensor.shape, np.float32) for tensor in spec.tensors})
    (tmp_path / "start").write_bytes(described_model(spec, weights))
    network.write_text(f'name = "first"\nfounders = ["north"]\nrecipe = "{spec.digest}"\ninitial = "start"\n')
    for data in (("--data", scans), ()):  # a repeated `init` keeps the folder
        assert read("init", "--home", homes[0].root, "--network", network, "--name", "north", *data)["folder"] == str(
            scans
        )
    read("found", network, homes[0].root / "north.member", "-o", genesis)
    read("join", genesis, "--home", homes[0].root, "--yes", "--approval", "manual")
    joined = run(
        "init", "--home", homes[1].root, "--genesis", genesis, "--data", f"folder:{scans}", "--approval", "manual"
    )
    assert "bflnode recipe add FOLDER --data shard" in joined.stdout, joined.output

    for home in homes:
        assert "bflnode recipe add" in run("task", "pending", "--home", home.root).stdout
        assert "--recipe FOLDER" in complaint(run("task", "approve", "first", "--home", home.root), 1)
        RecipeStore(home).add(code, ["shard"], samples=42, sandbox=False)
        assert read("task", "pending", "--home", home.root) == []


def test_a_folder_that_replaces_an_approved_dataset_has_to_be_counted(site):
    site.recipes.add(site.code, ["shard"])
    site.command("data", "add", "shard", f"folder:{site.scans}", "--force", "--privacy", "optional")
    with pytest.raises(DatasetError, match="recipe add FOLDER --data shard"):
        site.register(1, "shard")


def test_report_and_doctor_find_rounds_that_were_trained_with_public_seeds(site):
    site.allow()
    site.register(1, "scans")
    task = site.task(1)
    Journal(site.home.rounds).update(Slot(task.id, 1, 0), reported={"received": {}, "post": {}})
    log = RecipeStore(site.home).place(task.specification.architecture) / "logs" / f"{task.key[:32]}-scans.log"
    log.parent.mkdir(exist_ok=True)
    log.touch()
    entry = site.gate.plan_model(site.context, task, 1).entry
    site.gate.release(site.context, task, replace(entry, note=SECRET_SEEDS))
    site.gate.release(site.context, task, entry)  # as a node records a committed model again after losing its ledger
    site.gate.release(site.context, task, replace(entry, note=IMPORT_NOTE))  # and one that only its journal has
    assert (findings(site.gate, site.context), data_faults(site.home)) == ([], [])
    site.gate.release(site.context, task, replace(entry, base="00" * 32))  # as version 0.3.0 recorded it
    [finding], [fault] = findings(site.gate, site.context), data_faults(site.home)
    assert (finding.kind, finding.dataset, finding.tasks) == ("public-seed", "scans", (task.key,))
    assert f"recipe task {task.key[:12]} was trained up to round 1 by version 0.3.0" in fault.text


@pytest.mark.parametrize("line", ["", 'SEND_FROZEN = ["bank"]'])
def test_each_approval_shows_the_frozen_tensors_that_the_recipe_sends(tmp_path, line):
    site = RecipeSite(tmp_path, line)
    added = run("recipe", "add", site.code, "--data", "scans", "--samples", 42, "--home", site.home.root)
    approved = prepare_approval(site.gate, site.context, site.task(1), Choices("scans")).offer
    on_page = review_task(site.gate, site.context, site.task(1), "scans").offer
    texts = (added.output, *(" ".join(one.get("warnings", ())) for one in (approved, on_page)))
    assert ['sends the frozen tensors "bank"' in text for text in texts] == [bool(line)] * 3
    assert site.command("recipe", "list")[0]["send_frozen"] == ["bank"] * bool(line)
