"""One `task approve` or `task publish --approve` does a site's whole part, with a terminal and without one."""

import json
import os
import pty
import re
import shlex
import shutil
import sys
from pathlib import Path

import pytest

from bflnode.consensus.state.tables import all_tasks
from bflnode.fl.encoders import fetching, installed_encoders
from bflnode.fl.encoders.checkpoint import read_checkpoint
from bflnode.fl.encoders.store import store_folder
from bflnode.node.actions import approval as _approval
from bflnode.node.cli.root import bflnode
from bflnode.node.config.home import Home
from bflnode.node.ingest.recipes import RecipeStore
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.ledger import Event
from bflnode.node.testnets.folder import free_ports
from tests.contrib.test_recipe_sandbox import skip_without_bubblewrap
from tests.fl.encoders.tiny import install_tiny, tiny_checkpoint
from tests.fl.recipes.tiny import tiny_recipe
from tests.node.command_line import complaint, read, run
from tests.node.nodes import by_command, by_program, running, until
from tests.node.owner.test_embedding import photographs
from tests.node.privacy.sites import founded, patients

pytestmark = pytest.mark.slow

DECLINED = 130
TABLE = ("task", "publish", "--set", "outcome=ill", "--set", "rounds=2")
PLAIN = (*TABLE, "--set", "epsilon=0", "--set", "solver=gradient", "--set", "participants=1")
TREES = (*TABLE, "--set", "architecture=trees", "--set", "participants=3")


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def found(data, *options):
    home = Home(Path("north").absolute())
    ports = ("--port", free_ports(0, 1)[0], "--rpc-port", 0)
    read("found", "--name", "north", "--data", data, *ports, *options, "--home", home.root)
    return home


def table_home():
    lines = patients(Path(), "rows").read_text().splitlines()
    Path("rows.csv").write_text("".join(line.partition(",")[2] + "\n" for line in lines))
    read("data", "schema", "rows.csv", "-o", "dictionary.toml")
    return found("rows.csv", "--schema", "dictionary.toml")


async def at_terminal(node, typed, *words):
    """The exit code and the screen of a command whose three standard streams are a terminal."""
    keyboard, terminal = pty.openpty()
    os.write(keyboard, typed.encode())

    def main():
        with os.fdopen(terminal) as keys, os.fdopen(os.dup(terminal), "w") as screen:
            with pytest.MonkeyPatch.context() as patch, pytest.raises(SystemExit) as ended:  # noqa: PT012
                for name, stream in (("stdin", keys), ("stdout", screen), ("stderr", screen)):
                    patch.setattr(f"sys.{name}", stream)
                bflnode.main([*map(str, words), "--home", str(node.home.root)], "bflnode")
            print("END", file=screen, flush=True)
            shown = b""
            while b"END\r\n" not in shown:
                shown += os.read(keyboard, 65536)
        return ended.value.code, " ".join(shown.decode().split())

    try:
        return await by_program(node, main)
    finally:
        os.close(keyboard)


async def follow(node, refusal, **placeholders):
    """Run the last command of a refusal exactly as it is printed."""
    words = shlex.split(re.findall("`(.*?)`", refusal)[-1])[1:]
    result = await by_program(node, lambda: run(*(placeholders.get(word, word) for word in words)))
    assert result.exit_code == 0, result.output
    return result


def latest(node):
    """The ledger's entries for the latest task."""
    return node.duty_runner.gate.ledger.entries(all_tasks(node.chain.tree)[-1].id.hex())


async def until_trained(node):
    await until(node, lambda: any(one.event is Event.MODEL for one in latest(node)))
    return {one.dataset for one in latest(node)}


async def test_a_table_needs_one_refusal_or_one_question_and_nothing_is_paid_before_it():
    async with running([table_home()], training={"control": False}) as [node]:
        refusal = complaint(await by_command(node, *TREES, "--name", "my trees", "--approve"), 2)
        assert "--yes --exact --allow no-privacy --allow histograms`" in refusal
        notes = json.loads((await by_command(node, *TREES, "--name=dry", "--approve", "--dry-run", "--json")).stdout)
        assert notes["notes"][-1].endswith("--approve needs --exact --allow no-privacy --allow histograms.")
        code, screen = await at_terminal(node, "n\n", *TREES, "--name", "declined", "--approve")
        assert (code, "approve it, with consent to exact, no-privacy, histograms?" in screen) == (DECLINED, True), (
            screen
        )
        assert (all_tasks(node.chain.tree), list(node.mempool.candidates())) == ((), [])
        await follow(node, refusal)
        assert (latest(node)[0].is_exact, latest(node)[0].consents) == (True, ("no-privacy", "histograms"))
        await by_command(node, "task", "reject", "my trees")
        refusal = complaint(await by_command(node, "task", "approve", "my trees", "--allow", "histograms"), 2)
        assert "--exact --allow no-privacy --allow histograms --home" in refusal
        released = ("--exact", "--allow-differencing", "--allow", "histograms", "--yes")
        assert (await at_terminal(node, "y\n", "task", "approve", "my trees", *released))[0] == 1
        await by_command(node, "task", "cancel", "my trees")

        assert (await by_command(node, *PLAIN, "--name", "plain", "--yes")).exit_code == 0
        for typed in ("n\n", "\n", "\x04"):
            assert (await at_terminal(node, typed, "task", "approve", "plain"))[0] == DECLINED
        assert "omit --sandbox" in complaint(await by_command(node, "task", "approve", "plain", "--sandbox"), 1)
        assert latest(node) == ()
        code, screen = await at_terminal(node, "y\n", "task", "approve", "plain")
        assert (code, screen.count("[y/N]"), "no-privacy this task trains without noise" in screen) == (0, 1, True)
        assert await until_trained(node) == {"shard"}
        report = " ".join((await by_command(node, "data", "report")).stdout.split())
        assert "for dataset shard, with consent to: no-privacy" in report

        code, screen = await at_terminal(node, "y\n", *PLAIN, "--name", "again", "--approve")
        assert (code, screen.count("[y/N]"), latest(node)[0].consents) == (0, 1, ("no-privacy",)), screen


async def test_code_runs_only_after_the_answer_and_an_interrupt_takes_its_approval_back(tmp_path, monkeypatch):
    [home], ran = founded(tmp_path, settings="rounds = 1", join=("--yes", "--approval", "manual")), tmp_path / "ran"
    source = tiny_recipe(Path("own"), features=2, classes=2) / "recipe.py"
    source.write_text(f"{source.read_text()}\nopen({str(ran)!r}, 'w').close()\n")
    Path("own.toml").write_text('name = "own"\nrecipe = "own"\nrounds = 1\nparticipants = 1\n')
    read("task", "reject", "first", "--home", home.root)
    recipes, approve = RecipeStore(home), ("task", "approve", "own")
    async with running([home], training={"control": False}) as [node]:
        refusal = complaint(await by_command(node, "task", "publish", "own.toml", "--approve", "--yes"), 1)
        assert "--allow no-privacy --allow code`" in refusal
        assert (await by_command(node, "task", "publish", "own.toml", "--yes")).exit_code == 0
        ran.unlink()

        refusal = complaint(await by_command(node, *approve, "--yes"), 1)
        assert "--allow no-privacy --recipe FOLDER --yes" in refusal
        assert "--recipe FOLDER" in complaint(await by_command(node, *approve, "--allow=no-privacy", "--allow=code"), 1)
        other = tiny_recipe(Path("other"))
        assert "not the task's" in complaint(await by_command(node, *approve, "--recipe", other), 1)
        assert "--allow no-privacy --recipe own" in complaint(await by_command(node, *approve, "--recipe", "own"), 1)
        code, screen = await at_terminal(node, "own\nn\n", *approve)
        assert (code, "runs with the node's rights" in screen, "no-privacy, code?" in screen) == (DECLINED, True, True)
        assert (ran.exists(), recipes.approvals(), latest(node)) == (False, [], ())

        def interrupt(*_):
            assert recipes.approvals()
            raise KeyboardInterrupt

        with monkeypatch.context() as patch:
            patch.setattr(_approval, "check_base_model", interrupt)
            assert (await at_terminal(node, "y\n", *approve, "--recipe", "own"))[0] == DECLINED
        assert (ran.exists(), recipes.approvals(), latest(node)) == (True, [], ())

        await follow(node, refusal, FOLDER="own")
        assert (await until_trained(node), latest(node)[0].consents) == ({"shard"}, ("no-privacy", "code"))


async def test_code_that_is_approved_with_the_sandbox_is_built_and_trains_only_there(tmp_path):
    skip_without_bubblewrap()
    [home] = founded(tmp_path, settings="rounds = 1", join=("--yes", "--approval", "manual"))
    outside, escaped = tmp_path / "outside", tmp_path / "escaped"
    outside.touch()
    in_train = f"(config.state / 'sees-outside').write_text(str(os.path.exists({str(outside)!r})))"
    source = tiny_recipe(Path("own"), features=2, classes=2, in_train=in_train) / "recipe.py"
    source.write_text(f"{source.read_text()}\nif os.path.exists({str(outside)!r}): open({str(escaped)!r}, 'w')\n")
    Path("own.toml").write_text('name = "own"\nrecipe = "own"\nrounds = 1\nparticipants = 1\n')
    read("task", "reject", "first", "--home", home.root)
    async with running([home], training={"control": False}) as [node]:
        assert (await by_command(node, "task", "publish", "own.toml", "--yes")).exit_code == 0
        escaped.unlink()  # the requester has built the initial model without a sandbox
        done = await by_command(node, "task", "approve", "own", "--allow", "no-privacy", "--recipe", "own", "--sandbox")
        assert done.exit_code == 0, done.output
        await until_trained(node)
    [approval] = RecipeStore(home).approvals()
    seen = [file.read_text() for file in RecipeStore(home).place(approval.architecture_id).rglob("sees-outside")]
    assert (approval.sandbox, escaped.exists(), seen) == (True, False, ["False"])


async def test_an_own_task_is_approved_with_the_interpreter_and_the_node_settings_of_its_draft(tmp_path):
    [home] = founded(tmp_path, settings="rounds = 1", join=("--yes", "--approval", "manual"))
    source, python = tiny_recipe(Path("own"), features=2, classes=2) / "recipe.py", tmp_path / "python"
    source.write_text(f"{source.read_text()}\nimport sys\nassert 'own' in sys._xoptions\n")
    python.write_text(f'#!/bin/sh\nexec {sys.executable} -X own "$@"\n')
    python.chmod(0o700)
    Path("own.toml").write_text('name = "own"\nrecipe = "own"\nrounds = 1\nparticipants = 2\n')
    publish = ("task", "publish", "own.toml", "--python", python, "--approve", "--yes", "--allow", "no-privacy")
    async with running([home], training={"control": False}) as [node]:
        done = await by_command(node, *publish, "--allow", "code", "--node-config", "site=1")
        assert done.exit_code == 0, done.output
        [approval] = RecipeStore(home).approvals()
        assert (approval.python, approval.node_config) == (str(python), {"site": 1})

        RecipeStore(home).remove(approval.architecture_id)
        refusal = await by_command(node, "task", "approve", "own", "--allow", "no-privacy", "--recipe", "own")
        assert "first run `bflnode recipe add own --data shard --python PYTHON" in refusal.stderr


async def test_the_encoder_is_downloaded_and_the_images_are_embedded_only_after_the_answer(tmp_path, monkeypatch):
    encoder, downloads = install_tiny("dinov2", tmp_path, monkeypatch), []
    monkeypatch.setattr(
        fetching, "_download", lambda name, _: downloads.append(name) or read_checkpoint(tmp_path / "tiny-dinov2")
    )
    photographs("photos")
    home = found("photos")
    store, approve = DatasetStore(home), ("task", "approve", "pets")
    settings = f'encoder = "{encoder.name}"\nclasses = ["dog", "cat"]\nrounds = 1\nparticipants = 1\n'
    Path("pets.toml").write_text(f'name = "pets"\n{settings}')
    async with running([home], training={"control": False}) as [node]:
        publish = ("task", "publish", "pets.toml", "--yes")
        assert "--allow embedding`" in complaint(await by_command(node, *publish, "--approve"), 1)
        assert (await by_command(node, *publish)).exit_code == 0
        shutil.rmtree(store_folder())

        await by_command(node, "data", "policy", "shard", "--privacy", "required")
        steps = ("--allow", "download", "--allow", "embedding", "--allow", "no-privacy")
        assert "requires differential privacy" in complaint(await by_command(node, *approve, *steps), 1)
        await by_command(node, "data", "policy", "shard", "--privacy", "optional")
        refusal = complaint(await by_command(node, *approve, "--yes", "--json"), 1)
        assert "--allow download --allow embedding --yes --json" in refusal
        code, screen = await at_terminal(node, "n\n", *approve)
        assert (code, "embed the 20 images" in screen, "consent to download, embedding?" in screen) == (
            DECLINED,
            True,
            True,
        )
        assert (downloads, installed_encoders(), store.names(), latest(node)) == ([], (), ("shard",), ())

        with monkeypatch.context() as patch:  # the repository has other weights than the task's
            other = tiny_checkpoint("dinov2", tmp_path / "other", seed=1)
            patch.setattr(fetching, "_download", lambda *_: read_checkpoint(other))
            patch.setattr(_approval, "import_dataset", lambda *_, **__: pytest.fail("the import has begun"))
            failure = await by_command(node, *approve, "--allow", "download", "--allow", "embedding")
        assert (failure.exit_code, f"({encoder.digest[:12]}) is not installed" in failure.stderr) == (1, True)
        assert (store.names(), latest(node)) == (("shard",), ())

        assert json.loads((await follow(node, refusal)).stdout)["dataset"] == "pets"
        assert (downloads, await until_trained(node)) == ([encoder.name], {"pets"})
