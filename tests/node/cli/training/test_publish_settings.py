"""`task publish --set` on a founded network with one table."""

import json
import shlex
from pathlib import Path

import numpy as np
import pytest

from bflnode.consensus.state.tables import all_tasks
from bflnode.fl.data.samples import LabelledData, Shard, save_shard
from bflnode.node.actions.publishing.quote import plan_text
from bflnode.node.cli.training.publish_settings import publish_settings
from bflnode.node.config.home import Home
from bflnode.node.tasks.builder import TaskSettingsError
from tests.consensus.economy.contract_harness import REQUESTER, ordered
from tests.node.command_line import complaint, read, run
from tests.node.networks import eventually
from tests.node.nodes import by_command, running, until_done
from tests.node.stored_homes import home_of


def do(line):
    result = run(*shlex.split(line))
    assert result.exit_code == 0, result.output


def found(**data):
    rows = (f"{30 + row % 53},{'yes' if row % 3 else 'no'}\n" for row in range(200))
    Path("rows.csv").write_text("age,died\n" + "".join(rows))
    do("data schema rows.csv -o dictionary.toml")
    task = 'name = "first"\nschema = "dictionary.toml"\noutcome = "died"\nrounds = 1\nelection = "cacc"\n'
    Path("network.toml").write_text(f"{task}founders = {json.dumps(list(data))}")
    for port, (name, option) in enumerate(data.items(), 20_000):
        do(f"init --home {name} --network network.toml --name {name} --port {port} --rpc-port 0 {option}")
    do("found network.toml -o genesis.json " + " ".join(f"{name}/{name}.member" for name in data))
    for name in data:
        do(f"join genesis.json --home {name} --yes --approval manual")


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def test_set_overrides_the_file_and_keeps_its_other_keys():
    Path("task.toml").write_text(
        'name = "a"\narchitecture = "mlp"\ntimes = [5]\n[training]\nepochs = 2\nbatch_size = 7'
    )
    assignments = ["training.epochs=3", "times.training=9", "initial=4"]
    settings = publish_settings(Home(Path("none")), Path("task.toml"), assignments, None)

    assert (settings.training.epochs, settings.training.batch_size, settings.times.training) == (3, 7, 9)
    assert (settings.report_times, settings.initial, settings.reward) == ((5,), "4", 0.01)


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ("", "give a task file, or --name"),
        ("--name a", "say what to compute"),
        ("--name a --set round=1", "one of the keys"),
        ("--name a --set rounds=0", "--set: rounds"),
        ("--name a --exact", "need --approve"),
        ("--name a --approve --no-wait", "leave out --no-wait"),
    ],
)
def test_invalid_options_are_refused(options, message):
    assert message in complaint(run("task", "publish", *options.split(), "--home", "none"), 2)


@pytest.mark.parametrize(
    ("options", "model", "classes"),
    [
        ([], "convnet/3x28x28/2", ("red cell", "white")),
        (["architecture=mlp"], "mlp/3x28x28/2", ("red cell", "white")),
        (['classes=["white", "blast", "red cell"]'], "convnet/3x28x28/3", ("white", "blast", "red cell")),
        (["architecture=cnn/3x64x64/2"], "cnn/3x64x64/2", ("red cell", "white")),
        (["architecture=cnn/3x64x64/5"], "cnn/3x64x64/5", ()),
    ],
)
def test_an_image_task_takes_what_it_leaves_open_from_the_dataset(tmp_path, options, model, classes):
    home, digests = home_of(tmp_path, ordered(), REQUESTER), np.arange(4, dtype=np.uint64)
    images = LabelledData(np.zeros((4, 3, 28, 28), np.uint8), np.arange(4) % 2, ("red cell", "white"), digests=digests)
    save_shard(home.shard, Shard(images, images))

    settings = publish_settings(home, None, options, "a", is_approving=True)

    assert (settings.architecture, tuple(settings.classes)) == (model, classes)


@pytest.mark.slow
def test_a_founder_without_data_uses_the_networks_dictionary_and_is_not_expected():
    found(north="--data rows.csv", hub="")
    plan = read("task", "publish", "--name", "risk", "--set", "outcome=died", "--dry-run", "--home", "hub")
    assert (plan["validators"], plan["participants"][1], plan["reward"]) == (2, 1, 10_000)
    assert "participants, in equal shares" in plan_text(plan)

    Home(Path("hub")).names_file.unlink()
    assert read("account", "north", "--home", "hub")["account"] == read("keys", "--home", "north")["account"]
    assert read("queue", "--home", "hub")["role"] == "alternates"


@pytest.mark.slow
async def test_one_command_publishes_and_approves():
    found(north="--data rows.csv")
    home = Home(Path("north").absolute())
    publish = ("task", "publish", "--set", "outcome=died", "--set", "rounds=1", "--approve", "--yes", "--json")
    async with running([home], p2p={"port": 0}) as [node]:
        unregistered = await by_command(node, *publish, "--name", "risk", "--data", "rows.csv")
        approved = await by_command(node, *publish, "--name", "risk", "--data", home.shard)
        refused = await by_command(node, *publish, "--name", "costly", "--set", "epsilon=9")
        printed = await by_command(node, *publish[:-1], "--name", "cheap", "--set", "epsilon=0.5")

    assert (printed.exit_code, "your own" in printed.stdout) == (0, False), printed.output
    assert "other sites with manual approval must approve it" in printed.stdout
    assert "wait for the result with `bflnode task result" in printed.stdout
    assert "bflnode data add NAME rows.csv" in complaint(unregistered, 1)
    assert json.loads(approved.stdout)["approval"]["dataset"] == "shard", approved.output
    assert "nothing is published, because this site cannot approve the task: it would take" in complaint(refused, 1)


@pytest.mark.slow
async def test_a_resumed_publication_of_a_task_that_has_ended_advises_no_approval(monkeypatch):
    found(north="--data rows.csv")
    home = Home(Path("north").absolute())
    publish = ("task", "publish", "--set", "outcome=died", "--set", "rounds=1", "--name", "risk", "--approve", "--yes")
    async with running([home], p2p={"port": 0}) as [node]:
        await until_done([node])  # a command that does not wait cannot sign again if the node's duties take its nonce
        with monkeypatch.context() as patch:
            patch.setattr("bflnode.node.cli.console.sending.WAIT_S", 0)
            assert "still pending" in (await by_command(node, *publish)).stderr
        await eventually(lambda: len(all_tasks(node.chain.tree)) == 2)
        assert (await by_command(node, "task", "cancel", "risk", "--yes")).exit_code == 0
        resumed = await by_command(node, *publish)
        repeated = await by_command(node, *publish, "--new")

    assert (resumed.exit_code, "to publish another, add --new" in resumed.stderr) == (1, True), resumed.output
    assert repeated.exit_code == 0, repeated.output


def test_a_network_with_a_fixed_outcome_is_the_default_schema_for_that_outcome_only():
    home = home_of(Path("home"), ordered())
    home.network_file.write_text(
        '[schema]\ntarget = "died"\nclasses = {no = ["no"], yes = ["yes"]}\ncolumns.age = {centre = 50, scale = 10}'
    )

    assert publish_settings(home, None, ["outcome=died"], "second").columns.target == "died"
    with pytest.raises(TaskSettingsError, match="only to predict died: give the setting outcome=died"):
        publish_settings(home, None, ["outcome=age"], "second")
