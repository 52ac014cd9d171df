"""A requester's files pass the gate: from an exported file to the blobs that another member gets."""

import shutil
from dataclasses import replace
from hashlib import sha256
from pathlib import Path

import numpy as np
import pytest
import trio
from safetensors.numpy import save_file

from bflnode import load_model
from bflnode.consensus.codec.types import BlobId
from bflnode.fl.data.samples import load_shard
from bflnode.fl.models.model_file import read_model, read_tensors
from bflnode.node.config.home import Home
from bflnode.node.models.model_files import content_id, with_description
from bflnode.node.models.model_identity import origin_text
from bflnode.node.privacy.datasets.rebuilt_home import record_origin
from bflnode.node.privacy.ledger import Event, PrivacyLedger
from tests.fl.recipes.tiny import tiny_recipe
from tests.node.command_line import complaint, read, run
from tests.node.duties.test_final_scoring import scored
from tests.node.networks import eventually
from tests.node.nodes import by_command, running, small_network, until_done

from .sites import SCHEMA, founded, patients

pytestmark = pytest.mark.slow

NEEDS_NOISE = "dataset shard requires differential privacy, but members would get this file without noise"

WITHDRAWN = "may include people who have withdrawn since"


@pytest.fixture(autouse=True)
def _in_own_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def export(home, name, *options):
    read("model", "get", "--task", 0, *options, "-o", name, "--home", home.root)
    return name


def without_metadata(file):
    save_file(read_tensors(Path(file).read_bytes()), f"bare-{file}")
    return f"bare-{file}"


def as_version_0_5_wrote_it(file):
    weights, description = read_model(Path(file).read_bytes())
    Path(f"old-{file}").write_bytes(with_description(weights, replace(description, origin="", class_rates=None)))
    return f"old-{file}"


def blob_of(file):
    return BlobId(bytes.fromhex(content_id(read_model(Path(file).read_bytes())[0])))


def dry_run(home, *settings):
    options = [word for setting in settings for word in ("--set", setting)]
    return read("task", "publish", "task.toml", *options, "--dry-run", "--home", home.root)


def published(home):
    return [entry for entry in PrivacyLedger(home.privacy_ledger).entries() if entry.event is Event.PUBLISHED]


def set_privacy(home, privacy):
    read("data", "policy", "shard", "--privacy", privacy, "--home", home.root)


def withdraw(home, numbers):
    read("data", "withdraw", *(f"north{number}" for number in numbers), "--yes", "--home", home.root)


def forget_exports(home):
    """Earlier versions kept no fingerprints of their exports."""
    shutil.rmtree(home.privacy_ledger.parent / "models", ignore_errors=True)


async def test_another_member_gets_a_local_only_model_only_once_the_policy_allows_it(tmp_path):
    home, _ = homes = founded(  # too few rows for boosting, whose trees no task could continue from
        tmp_path, ("north", "south"), init=("--unit", "patient"), join=("--yes", "--approval", "manual"), count=55
    )
    Path("task.toml").write_text(f'name = "next"\nrounds = 1\nreward = 0.001\nepsilon = 1\n{SCHEMA}')
    publish = ("task", "publish", "task.toml", "--set", "initial=local.st", "--yes")
    async with running(homes) as (north, south):
        await until_done([north, south])
        await eventually(lambda: any(home.own_models.glob("*.local")))
        assert (await by_command(north, "model", "get", "--which", "local-only", "-o", "local.st")).exit_code == 0
        blob = blob_of("local.st")

        refusal = complaint(await by_command(north, *publish), 1)
        assert "the model in local.st is a local-only model that comes from dataset shard" in refusal
        assert NEEDS_NOISE in refusal
        assert (north.blobs.has(blob), south.blobs.has(blob), published(home)) == (False, False, [])

        assert (await by_command(north, "data", "policy", "shard", "--privacy", "optional")).exit_code == 0
        result = await by_command(north, *publish)
        assert result.exit_code == 0, result.output
        assert "All members get it without noise" in result.stderr
        await eventually(lambda: south.blobs.has(blob))

    task = read("task", "show", "next", "--home", home.root)["id"]
    assert [(one.task, one.dataset, one.blob, one.cost) for one in published(home)] == [
        (task, "shard", blob.hex(), None)
    ]
    report = read("data", "report", "--home", home.root)["report"]
    assert report["datasets"][0]["privacy"]["tasks_without_noise"] == [task]
    assert [use["published_files"] for use in report["uses"] if use["name"] == "next"] == [["local-only model"]]
    assert "published a local-only model from dataset shard with task next" in " ".join(
        run("data", "report", "--home", home.root).stdout.split()
    )

    await trio.to_thread.run_sync(check_later_history, home)


def check_later_history(home):
    """The same home: fine-tuned models that it never stores, a withdrawal, a lost ledger and a removed dataset."""
    set_privacy(home, "required")
    tuned = export(home, "tuned.st", "--which", "personalised")
    for file in (tuned, without_metadata(tuned), as_version_0_5_wrote_it(tuned), without_metadata("local.st")):
        assert NEEDS_NOISE in dry_run(home, f"initial={file}")["obstacle"], file
    Path("evaluate.toml").write_text('name = "scores"\nreward = 0.001\nparticipants = 3\nevaluate = "local.st"\n')
    assert NEEDS_NOISE in read("task", "publish", "evaluate.toml", "--dry-run", "--home", home.root)["obstacle"]
    valued = ("epsilon=0", "solver=gradient", "pay=shapley")
    assert NEEDS_NOISE in dry_run(home, "validation=north.csv", *valued)["obstacle"]
    assert dry_run(home, "validation=south.csv", *valued)["obstacle"] == ""

    plan = dry_run(home, f"initial={export(home, 'global.st', '--which', 'global')}")
    assert (plan["obstacle"], plan["unprotected_files"]) == ("", ["schema"])

    set_privacy(home, "optional")
    plan = dry_run(home, f"initial={tuned}")
    assert (plan["obstacle"], plan["unprotected_files"]) == ("", ["initial model", "schema"])
    assert plan["visibility"].startswith("all members get the initial model without noise")
    assert plan["privacy"].endswith("This does not cover the data behind the initial model")

    with_history = shutil.copytree(home.privacy_ledger.parent, "privacy")
    shutil.rmtree(home.privacy_ledger.parent)
    set_privacy(home, "required")
    assert NEEDS_NOISE in dry_run(home, "initial=local.st")["obstacle"]
    shutil.copytree(with_history, home.privacy_ledger.parent, dirs_exist_ok=True)

    forget_exports(home)
    withdraw(home, range(10))
    for privacy in ("required", "optional"):
        set_privacy(home, privacy)
        for file in ("local.st", tuned, "bare-local.st", "bare-tuned.st"):
            assert WITHDRAWN in dry_run(home, f"initial={file}")["obstacle"], file
    again = without_metadata(export(home, "again.st", "--which", "personalised"))
    assert dry_run(home, "initial=again.st")["obstacle"] == dry_run(home, f"initial={again}")["obstacle"] == ""

    withdraw(home, range(10, 20))
    live = load_model(home.root, task=0, which="personalised")
    save_file({name: one.numpy() for name, one in live.classifier.state_dict().items()}, "live.st")
    withdraw(home, range(20, 30))
    restored = Home(shutil.copytree(home.root, "restored", ignore=shutil.ignore_patterns("own", "blobs", "views")))
    for file in ("bare-tuned.st", "bare-local.st", again, "live.st"):
        assert WITHDRAWN in dry_run(restored, f"initial={file}")["obstacle"], file
    assert dry_run(home, f"initial={without_metadata('global.st')}")["obstacle"] == ""

    record_origin(home, has_imported_key=True, is_rebuilt=True)
    assert "this home was rebuilt" in dry_run(home, "initial=again.st")["obstacle"]


async def test_a_sites_image_models_and_samples_are_recognised_in_every_form(tmp_path):
    home, other = small_network(tmp_path, validators=2, rounds=2, control=True, alpha=0).homes
    async with running([home, other]) as nodes:
        await until_done(nodes)
        for node in nodes:
            await scored(node)
    await trio.to_thread.run_sync(check_image_files, home, other)


def check_image_files(home, other):
    architecture = read("task", "show", 0, "--home", home.root)["specification"]["architecture"]
    Path("task.toml").write_text(f'name = "next"\nrounds = 1\nreward = 0.001\narchitecture = "{architecture}"\n')
    set_privacy(home, "required")
    own = {
        export(home, "local.st", "--which", "local-only"): "local-only model",
        export(home, "personal.st", "--which", "personalised"): "personalised model",
        export(home, "rates.st", "--class-rates", "site"): "model with a site's class rates",
    }
    own |= {form(file): kind for file, kind in own.items() for form in (without_metadata, as_version_0_5_wrote_it)}
    own[export(home, "update.st", "--client", home.root.name, "--round", 1)] = "model update"
    for file, kind in own.items():
        assert (
            f"is a {kind} that comes from dataset shard, and {NEEDS_NOISE}"
            in dry_run(home, f"initial={file}")["obstacle"]
        )

    shared = export(home, "global.st", "--which", "global")
    for file in (shared, export(home, "given.st", "--class-rates", "1,2,3,4,5,6,7,8,9,10")):
        plan = dry_run(home, f"initial={file}")
        assert (plan["obstacle"], "initial model" in plan["unprotected_files"]) == ("", True)
    plan = dry_run(home, f"initial={without_metadata(export(other, 'theirs.st', '--which', 'local-only'))}")
    assert plan["obstacle"] == ""
    assert any(note.startswith("Warning: all members get the model in bare-theirs.st") for note in plan["notes"])

    for name, source in (("own", home), ("other", other)):
        test = load_shard(source.shard).test
        np.savez(f"{name}.npz", x=test.inputs, y=test.labels)
    assert "the probe set is a sample of records" in dry_run(home, "probe=own.npz")["obstacle"]
    assert "the validation set is a sample" in dry_run(home, "validation=own.npz", "pay=shapley")["obstacle"]
    assert dry_run(home, "probe=other.npz")["obstacle"] == dry_run(home, "probe=digits")["obstacle"] == ""

    shutil.copy("bare-local.st", tiny_recipe(Path("code")) / "backbone.safetensors")
    Path("code/bflnode.toml").write_text("files = ['backbone.safetensors']")
    Path("task.toml").write_text('name = "next"\nrounds = 1\nreward = 0.001\nrecipe = "code"\n')
    assert "the model in backbone.safetensors is a local-only model" in dry_run(home)["obstacle"]

    live = load_model("personal.st")
    save_file({name: one.numpy() for name, one in live.classifier.state_dict().items()}, "live.st")
    Path("task.toml").write_text(f'name = "next"\nrounds = 1\nreward = 0.001\narchitecture = "{architecture}"\n')
    bare = ("bare-local.st", "bare-personal.st", "bare-rates.st", "live.st")
    emptied = Home(shutil.copytree(home.root, "emptied", ignore=shutil.ignore_patterns("own", "blobs")))
    for file in bare:
        assert NEEDS_NOISE in dry_run(emptied, f"initial={file}")["obstacle"], file
    assert dry_run(emptied, "initial=given.st")["obstacle"] == ""
    recorded = "".join(path.read_text() for path in (home.privacy_ledger.parent / "models").iterdir())
    bias = read_tensors(Path("rates.st").read_bytes())["decision.bias"]
    assert sha256(bias.tobytes()).hexdigest() not in recorded, "trying all class counts would invert this hash"

    forget_exports(home)
    read("data", "remove", "shard", "--home", home.root)
    shutil.rmtree(home.own_models)
    for file in bare:
        assert "dataset shard was removed" in dry_run(home, f"initial={file}")["obstacle"], file


def test_a_founders_own_model_passes_the_gate(tmp_path):
    (first := tmp_path / "first").mkdir()
    [home] = founded(first)
    weights, description = read_model(Path(export(home, "start.st", "--described")).read_bytes())
    applied = {"kind": "local-only", "id": "1" * 64, "round": 2, "class_rates": "site"}
    origin = origin_text({"task_name": 'a "b" (c)', "task": "2" * 64, "round": 2, "id": "3" * 64, "applied": applied})
    Path("start.st").write_bytes(with_description(weights, replace(description, origin=origin)))

    def init(name, epsilon):
        settings = f'name = "next"\nfounders = ["north"]\ninitial = "start.st"\nepsilon = {epsilon}\n'
        Path("network.toml").write_text(settings + SCHEMA)
        data = patients(tmp_path, "north")
        return run("init", "--home", name, "--network", "network.toml", "--name", "north", "--data", data)

    assert NEEDS_NOISE in init("private", 2).stderr
    assert list(Path("private").glob("*.member")) == []
    assert "All members get it without noise" in " ".join(init("open", 0).output.split())
    assert [entry.note for entry in published(Home(Path("open")))] == ["local-only model"]
