"""Images that a home has imported serve a later encoder task."""

import re
import shlex
import shutil
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
from PIL import Image

from bflnode.fl.data.samples import DatasetError, load_shard
from bflnode.node.actions.approval import embed
from bflnode.node.cli.datasets.approval import open_gate
from bflnode.node.config.home import Home, HomeError
from bflnode.node.owner.approval_plan import PROGRAM, ApprovalRequest, plan_approval
from bflnode.node.owner.approvals import Choices
from bflnode.node.owner.embedding import plan_embedding
from bflnode.node.owner.task_review import review_task
from bflnode.node.privacy.datasets.image_sources import image_sources
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.ledger import Event
from bflnode.node.queries.reader import open_reader
from bflnode.node.testnets.folder import free_ports
from tests.fl.encoders.tiny import install_tiny
from tests.node.command_line import complaint, read, run
from tests.node.nodes import by_command, running

pytestmark = pytest.mark.slow

CLASSES = ("cat", "dog")


def photographs(folder, layout="{label}/p{number}/photo.png", seed=0):
    generator = np.random.default_rng(seed)
    for number in range(20):
        path = Path(folder, layout.format(label=CLASSES[number % 2], number=number))
        path.parent.mkdir(parents=True, exist_ok=True)
        Image.fromarray(generator.integers(0, 256, (12 + number % 3, 12, 3), np.uint8)).save(path)


class Owner:
    """A stopped home whose chain has the encoder task `pets`."""

    def __init__(self, root):
        self.home = Home(root)
        self.store = DatasetStore(self.home)

    def command(self, *words):
        return read(*words, "--home", self.home.root)

    def plan(self, dataset="", **changes):
        with open_reader(self.home) as reader:
            [task] = open_gate(self.home, reader, is_writing=False)[1].tasks
        return plan_embedding(self.home, replace(task, **changes), dataset)

    def follow(self, problem, *options):
        return self.command(*shlex.split(re.findall("`(.*?)`", problem)[-1])[1:], *options)

    def size(self, name):
        shard = load_shard(self.store.path(name))
        return len(shard.train) + len(shard.test)


@pytest.fixture
async def owner(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    encoder = install_tiny("dinov2", tmp_path, monkeypatch)
    photographs("photos")
    owner = Owner(tmp_path / "north")
    owner.command("found", "--name", "north", "--data", "photos", "--port", free_ports(0, 1)[0], "--rpc-port", 0)
    Path("pets.toml").write_text(f'name = "pets"\nreward = 1\nencoder = "{encoder.name}"\nclasses = ["dog", "cat"]\n')
    async with running([owner.home], training={"enabled": False}) as (node,):
        published = await by_command(node, "task", "publish", "pets.toml", "--yes")
        assert published.exit_code == 0, published.output
    return owner


async def test_the_folder_given_at_founding_is_embedded_with_its_restrictions_and_withdrawals(owner, monkeypatch):
    owner.command("data", "policy", "shard", "--privacy", "required", "--min-cell", 20)
    owner.command("data", "withdraw", "p4", "--yes")
    folder = Path("photos").absolute()
    monkeypatch.chdir(owner.home.root)
    plan = owner.plan()
    assert plan.text == f"embed the 20 images of {folder} (dataset shard) with tiny/dinov2, as the new dataset pets"
    assert (plan.problems, owner.store.names()) == ((), ("shard",))

    assert embed(owner.home, plan, "pets").withdrawn_rows == 1
    assert owner.store.policy("pets") == owner.store.policy("shard")
    assert (owner.size("pets"), owner.store.policy("pets").unit) == (19, "patient")
    owner.command("data", "add", "by-hand", folder, "--task", "pets")
    assert owner.store.version("pets") == owner.store.version("by-hand")
    assert (owner.plan().name, owner.plan().problems) == ("pets-2", ())


async def test_each_problem_shows_without_the_encoder_and_its_remedy_works(owner, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setenv("BFLNODE_ENCODERS", "nothing-installed")
        Path("photos/dog").rename("photos/dogs")
        [misnamed] = (plan := owner.plan()).problems
        assert "has a folder 'dogs', which is not one of the classes dog, cat: rename it if it means" in misnamed
        with pytest.raises(HomeError, match="dogs"):
            embed(owner.home, plan, "pets")
        Path("photos/dogs").rename("photos/dog")
        shutil.rmtree("photos/cat/p0")
        assert owner.plan().problems == ()

        Path("photos").rename("moved")
        assert "are no longer at" in owner.plan().problems[0]
        Path("moved").rename("photos")
        Image.new("RGB", (9, 9)).save("photos/cat/p2/new.png")
        [changed] = owner.plan().problems
        assert "has 1 new or modified image since dataset shard was imported" in changed
    [unpublished] = owner.plan(status=None).problems
    assert ("--task" in changed, "--task" in unpublished) == (True, False)
    assert owner.follow(changed)["encoder"]["name"] == "tiny/dinov2"
    version = owner.store.version("pets")
    owner.follow(unpublished, "--force")
    assert owner.store.version("pets") == version


async def test_another_selection_of_a_folder_or_a_changed_labels_table_is_never_used_unasked(owner):
    def export(file, count, code="x"):
        rows = (f"{number}.png,{CLASSES[number % 2]},{code}{number}" for number in range(count))
        Path(file).write_text("\n".join(("file,label,code", *rows)))

    owner.command("data", "remove", "shard")
    photographs("flat", "{label}/{number}.png", seed=1)
    Path("few.csv").write_text("\n".join(("file,label", *(f"{one}.png,{CLASSES[one % 2]}" for one in range(6, 20)))))
    owner.command("data", "add", "plain", "flat", "--labels", "few.csv", "--input-shape", "3x8x8")
    for name, file, count in (("all", "all.csv", 20), ("consented", "flat/labels.csv", 16)):
        export(file, count)
        labels = ("--labels", file) * (name == "all")
        owner.command("data", "add", name, "flat", *labels, "--unit", "code", "--input-shape", "3x8x8")
    assert re.search("all.*consented.*plain could serve: choose one with --data", owner.plan().problems[0])
    assert (owner.plan("all").problems, owner.plan("consented").problems) == ((), ())

    export("flat/labels.csv", 16, code="y")
    assert "a table in" in owner.plan("consented").problems[0]
    assert "consented could serve" in owner.plan().problems[0]
    Path("all.toml").write_text('leave_out.code = ["x1"]\n')
    assert "all.csv or its column mapping file has changed" in owner.plan("all").problems[0]
    Path("all.toml").unlink()
    export("all.csv", 19)
    owner.follow(owner.plan("all").problems[0])
    assert owner.size("pets") == 19

    owner.command("data", "withdraw", "x4", "--yes")
    assert "people were withdrawn from dataset all, and" in owner.plan("plain").problems[0]


async def test_a_privacy_warning_of_the_import_comes_before_the_approval(owner):
    owner.command("data", "withdraw", "p4", "--yes")
    photographs("flat", "{label}/{number}.png", seed=1)
    owner.command("data", "add", "plain", "flat", "--input-shape", "3x8x8", "--disjoint")
    approve = ("task", "approve", "pets", "--allow", "embedding", "--home", owner.home.root, "--data")

    with open_reader(owner.home) as reader:  # only a command embeds
        gate, context = open_gate(owner.home, reader)
    assert "`bflnode task approve" in review_task(gate, context, context.tasks[0]).refusal
    with pytest.raises(DatasetError, match="was prepared with no encoder"):
        plan_approval(gate, context, context.tasks[0], ApprovalRequest(Choices("plain"), front_end=PROGRAM))

    refused = run(*approve, "plain")
    assert (refused.exit_code, "people who have withdrawn cannot be left out" in refused.stderr) == (1, True)
    assert Event.APPROVED not in {one.event for one in owner.store.ledger.entries() if one.dataset == "pets"}
    assert owner.follow(refused.stderr)["dataset"] == "pets"

    assert read(*approve, "shard")["dataset"] == "pets-2"  # leaving p4 out needs no second look


@pytest.mark.release
async def test_a_labels_table_keeps_its_options_and_its_mapping(owner):
    photographs("flat", "{number}.png", seed=1)
    rows = (f"{number}.png,{CLASSES[number % 2]},x{number},{'no' if number < 3 else 'yes'}" for number in range(20))
    Path("sheet.csv").write_text("\n".join(("shot,animal,code,consent", *rows)))
    Path("sheet.toml").write_text('leave_out.consent = ["no", "asked by Dr Lee"]\n')
    columns = ("--labels", "sheet.csv", "--outcome", "animal", "--image-column", "shot", "--unit", "code")
    owner.command("data", "add", "sheet", "flat", *columns, "--input-shape", "3x8x8", "--disjoint")
    assert owner.plan().problems == ("the images of datasets shard and sheet could serve: choose one with --data NAME",)

    Path("sheet.toml").rename("away")
    assert "put the column mapping file back" in owner.plan("sheet").problems[0]
    Path("away").rename("sheet.toml")
    embed(owner.home, owner.plan("sheet"), "pets")
    assert (owner.size("pets"), owner.store.policy("pets")) == (17, owner.store.policy("sheet"))


@pytest.mark.release
async def test_a_folder_is_not_used_once_its_dataset_is_gone_or_has_lost_unidentified_people(owner):
    owner.command("data", "remove", "shard")
    assert owner.plan() is None

    photographs("flat", "{label}/{number}.png", seed=1)
    rows = (f"{number}.png,{CLASSES[number % 2]},x{number}" for number in range(20))
    Path("sheet.csv").write_text("\n".join(("file,label,code", *rows)))
    owner.command("data", "add", "plain", "flat", "--input-shape", "3x8x8")
    owner.command("data", "add", "sheet", "flat", "--labels", "sheet.csv", "--unit", "code", "--input-shape", "3x8x8")
    owner.command("data", "withdraw", "x4", "--yes")
    assert (owner.size("plain"), owner.plan("sheet").problems) == (19, ())
    owner.command("data", "remove", "sheet")
    [problem] = owner.plan().problems
    assert "has no identifiers by which to leave them out" in problem
    assert owner.follow(problem, "--labels", "sheet.csv", "--unit", "code")["withdrawn_rows"] == 1

    owner.command("data", "remove", "pets")
    owner.command(
        "data", "add", "plain", "example:digits", "--force", "--confirm", "class:cat", "--confirm", "class:dog"
    )
    assert owner.plan() is None


def test_a_misnamed_class_shows_at_joining_if_the_genesis_names_the_classes(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    photographs("photos")
    task = 'name = "pets"\nfounders = ["north"]\narchitecture = "linear/3x12x12/2"\nclasses = ["dog", "cat"]\n'
    Path("network.toml").write_text(task)
    read("init", "--network", "network.toml", "--name", "north", "--data", "photos", "--home", "north")
    read("found", "network.toml", "north/north.member", "-o", "genesis.json")
    joining = ("init", "--genesis", "genesis.json", "--data", "photos", "--home", "south")

    Path("photos/dog").rename("photos/dogs")
    assert "dogs" in complaint(run(*joining), 1)
    Path("photos/dogs").rename("photos/dog")
    read(*joining)

    for root in ("north", "south"):
        assert image_sources(DatasetStore(Home(Path(root))))["shard"].path == tmp_path / "photos"
