"""One history, then a restore, a rebuild, a replacement and a return: all homes give the same refusals and warnings."""

import re
import shutil
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio

from bflnode.consensus.chain.task import TaskStatus
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.state.tables import TASKS
from bflnode.node.config.home import Home
from bflnode.node.privacy.datasets.rebuilt_home import load_origin
from bflnode.node.queries.analyses import with_membership
from bflnode.node.studies.errors import StudyError
from bflnode.node.studies.results import Results
from bflnode.node.studies.study import connect
from tests.node.command_line import read
from tests.node.membership.invitations.test_joining import IDLE, approve, codes, command, founder, invite, join  # noqa: F401 - a fixture
from tests.node.networks import eventually
from tests.node.nodes import by_command, running, until
from tests.node.privacy.sites import patients
from tests.node.reports.cases import result

pytestmark = pytest.mark.usefixtures("cached_baselines")

DATA = ("south.csv", "--schema", "schema.toml", "--unit", "patient")
PEOPLE = ("south1", "south2", "south3")
EXACT = {"epsilon": 0, "solver": "newton"}
CONSENTS = ("--exact", "--allow", "unmasked-sums")
PRIVATE = {"epsilon": 1, "solver": "gradient"}


async def offline(*arguments):
    return await trio.to_thread.run_sync(read, *arguments)


async def initialised(name, north, *options):
    network = ("--genesis", north.genesis_file, "--network-key", north.network_key_file, "--port", 0, "--rpc-port", 0)
    await offline("init", "--home", name, *network, "--data", *DATA, *options)
    return Home(Path(name).absolute())


async def invited(name, north, *options):
    home = await join(name, await invite(north, "south", *options))
    await approve(north, *codes(north.home).values())
    await offline("data", "add", "shard", *DATA, "--home", home.root)
    return home


async def publish(north, name, settings):
    settings = {"schema": "schema.toml", "outcome": "ill", "rounds": 1, "reward": 1, "participants": 1} | settings
    options = [word for key, value in settings.items() for word in ("--set", f"{key}={value}")]
    await command(north, "task", "publish", "--name", name, *options, "--yes")
    return bytes.fromhex((await command(north, "task", "show", name))["id"])


async def until_known(node, task):
    """Wait for a task and its schema."""
    await until(node, lambda: TASKS.get(node.chain.tree, task) is not None)
    await eventually(lambda: any(node.home.blobs.glob(f"*/{TASKS.get(node.chain.tree, task).terms.schema.hex()}")))


async def train(north, south, name, settings, *consent):
    task = await publish(north, name, settings)
    await until_known(south, task)
    await command(south, "task", "approve", name, *consent, "--yes")
    await until(south, lambda: TASKS.get(south.chain.tree, task).status is TaskStatus.DONE)


async def said(node, *arguments):
    result = await by_command(node, *arguments)
    return result.exit_code, " ".join(result.output.split())


async def decisions(south):
    """Withdraw the people, and collect what the owner is then refused and told."""
    await command(south, "data", "policy", "shard", "--privacy", "optional")
    withdrawal = await command(south, "data", "withdraw", *PEOPLE, "--confirm-list", "--yes")
    found = {"withdrawal": [(one["name"], "differencing" in one["text"]) for one in withdrawal["tasks"]]}
    code, text = await said(south, "task", "approve", "next-exact", *CONSENTS, "--yes")
    risks = set(re.findall(r"--allow ([a-z-]+)", text)) - {"unmasked-sums"}
    found["exact sums"] = code, risks, "the very people who withdrew" in text
    pending = (await command(south, "status"))["pending_tasks"]
    found["approvable"] = {one["name"]: not one["obstacle"] for one in pending}
    added = await said(south, "data", "add", "shard", "fewer.csv", *DATA[1:], "--force")
    found["replacement"] = re.findall(r"task '(\S+)' \S+ (?:has|may have) sums without noise", added[1])
    report = (await command(south, "data", "report"))["report"]
    found["report"] = {one["name"]: (one["models"], one["without_noise"]) for one in report["uses"] if one["models"]}
    status = (await command(south, "status"))["privacy"]
    found["budget"] = round(status["epsilon"], 2), len(status["tasks_without_noise"])
    return found


async def check_models(south, *, has_approvals, has_data_key):
    """The next steps in the messages are followed."""
    code, text = await said(south, "model", "predict", "south.csv")
    # The restored home has the earlier task's approval, and serves that model with a caution.
    assert (code == 0, "no record of its approval" in text) == (has_data_key, not has_approvals), text
    if not has_approvals:
        await command(south, *re.search("`bflnode (model use .*?)`", text)[1].split())
    assert (await command(south, "model", "use"))["model"]["task_name"] == "exact"
    await command(south, "model", "predict", "south.csv")
    for choice in (("--which", "global"), ("--cluster", 0)):
        code, text = await said(south, "model", "eval", *choice)
        assert (code, "may have been trained on" in text) == (0, not has_data_key), text
    text = (await said(south, "model", "list"))[1]
    assert ("no test data" in text, "cannot tell which samples" in text) == (False, not has_data_key), text
    if not has_data_key:
        advice = re.search("`bflnode (model eval .*?) FILE", text)[1].split()
        code, text = await said(south, *advice, patients(Path(), "new"))
        assert (code, "may have been trained on" in text) == (0, False), text


@pytest.mark.slow
@pytest.mark.parametrize("way", ["replaced", "returned"])
async def test_a_new_home_is_warned_of_models_that_were_trained_on_its_test_rows(founder, way, caplog):  # noqa: F811
    async def warnings(node, name):
        await until_known(node, bytes.fromhex((await command(north, "task", "show", name))["id"]))
        return [text for text in (await command(node, "task", "show", name))["query"]["warnings"] if "split" in text]

    async def evaluate(model):
        options = ("--set", f"evaluate={model}", "--set", "epsilon=1", "--set", "participants=3")
        await command(north, "task", "publish", "--name", f"ev-{model}", *options, "--yes")

    read("data", "schema", patients(Path(), "south", 300), "--unit", "patient", "-o", "schema.toml")
    lost = await initialised("lost", founder)
    account = account_text(lost.load_account())
    async with running([founder], **IDLE) as (north,):
        admission = ("--add-member", "south", account, 0, "--no-vote", "--grant", account, 1000)
        await command(north, "decision", "draft", *admission, "--send")
        async with running([lost], training={"control": False}) as (south,):
            await train(north, south, "old", PRIVATE)
            await evaluate("old")
            assert await warnings(south, "ev-old") == []
        if way == "returned":
            await command(north, "decision", "draft", "--remove", "south", "--send")
        heir = await invited("new", north, *["--replace"] * (way == "replaced"))
        async with running([heir], training={"control": False}) as (south,):
            [warning] = await warnings(south, "ev-old")
            assert warning.startswith("task 'old'")
            await command(north, "decision", "draft", "--grant", "north", 1, "--send")
            await eventually(lambda: load_origin(heir).earlier_tasks)
            text = (await said(south, "data", "withdraw", PEOPLE[0], "--yes"))[1]
            assert ("This home is new" in text, "This home was restored" in text) == (True, False), text
            await command(south, "data", "withdraw", "--confirm-list", "--yes")

            await command(north, "task", "result", "old", "--described", "-o", "old.safetensors")
            await train(north, south, "continued", PRIVATE | {"initial": "old.safetensors"})
            assert "registering for task 'continued': task 'old'" in caplog.text
            await train(north, south, "fresh", PRIVATE)
            assert "registering for task 'fresh'" not in caplog.text
            for name in ("continued", "fresh"):
                await evaluate(name)
            assert (await warnings(south, "ev-continued"), await warnings(south, "ev-fresh")) == ([warning], [])
            assert warning in (await said(south, "task", "approve", "ev-continued", "--yes"))[1]

            task = bytes.fromhex((await command(north, "task", "show", "ev-continued"))["id"])
            await until(north, lambda: TASKS.get(north.chain.tree, task).clients == 1)
            for name in ("continued", "ev-continued", "fresh"):
                remarks = " ".join((await command(north, "task", "show", name))["remarks"])
                assert ("1 of 1 sites had another key" in remarks) == (name != "fresh"), remarks
            inspector = SimpleNamespace(sources=SimpleNamespace(history=north.chain.store.history(north.chain.tree)))
            inspector.sources.home = north.home
            found = with_membership(
                inspector, TASKS.get(north.chain.tree, task), result("two classes") | {"cohort": []}
            )
            assert "1 of 1 sites had another key" in Results(found, "study").summary().as_text()


@pytest.mark.slow
async def test_restored_rebuilt_and_replaced_homes_refuse_and_warn_as_the_lost_one(founder):  # noqa: F811
    patients(Path(), "south", 280).rename("fewer.csv")
    read("data", "schema", patients(Path(), "south", 300), "--unit", "patient", "-o", "schema.toml")
    lost = await initialised("lost", founder)
    account, found = account_text(lost.load_account()), {}

    async def examine(name, home, **expected):
        async with running([home], training={"control": False}) as (south,):
            await until_known(south, last)
            await command(north, "decision", "draft", "--grant", "north", 1, "--send")
            await eventually(lambda: home is lost or load_origin(home).earlier_tasks)
            await check_models(south, **expected)
            found[name] = await decisions(south)
        if not expected["has_data_key"]:
            with pytest.raises(StudyError, match="cannot tell which samples"):
                await trio.to_thread.run_sync(lambda: connect(home.root).training("exact").wait().accuracy())

    async with running([founder], **IDLE) as (north,):
        admission = ("--add-member", "south", account, 0, "--no-vote", "--grant", account, 1000)
        await command(north, "decision", "draft", *admission, "--send")
        async with running([lost], training={"control": False}) as (south,):
            await train(north, south, "private", PRIVATE)
            await command(south, "data", "policy", "shard", "--privacy", "optional")
            shutil.copytree(lost.root / "config", "restored/config")
            shutil.copytree(lost.privacy_ledger.parent, "restored" / lost.privacy_ledger.parent.relative_to(lost.root))
            await train(north, south, "exact", EXACT, *CONSENTS)
        for name, settings in (("next-exact", EXACT), ("next-private", PRIVATE)):
            last = await publish(north, name, settings)
        await examine("lost", lost, has_approvals=True, has_data_key=True)

        await offline("data", "add", "shard", *DATA, "--home", "restored")
        await examine("restored", Home(Path("restored").absolute()), has_approvals=False, has_data_key=True)

        rebuilt = await initialised("rebuilt", founder, "--account-key", lost.account_key_file)
        await examine("rebuilt", rebuilt, has_approvals=False, has_data_key=False)

        heir = await invited("replaced", north, "--replace")
        await examine("replaced", heir, has_approvals=False, has_data_key=False)

        await command(north, "decision", "draft", "--remove", "south", "--send")
        returned = await invited("returned", north)
        shutil.copytree(lost.blobs, returned.blobs, dirs_exist_ok=True)  # peers withhold the results of a single site
        await examine("returned", returned, has_approvals=False, has_data_key=False)

    assert found["lost"] == {
        "withdrawal": [("exact", True)],
        "exact sums": (1, {"changed-data"}, True),
        "approvable": {"next-exact": False, "next-private": True},
        "replacement": ["exact"],
        "report": {"private": (1, False), "exact": (1, True)},
        "budget": (1.0, 1),
    }
    assert found == dict.fromkeys(found, found["lost"])
