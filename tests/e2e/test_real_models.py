"""Four nodes of the installed wheel learn a recipe, images and text; one is killed during each task.

The nodes run without transformers and without any encoder. The fourth validator also lacks the recipe.
"""

import json
from importlib.metadata import distribution

import pytest
import tomli_w

from bflnode.fl.encoders import STORE_VARIABLE
from bflnode.fl.encoders.cache import CACHE_VARIABLE
from bflnode.node.ingest.recipes import RecipeStore
from tests.e2e.network import Network, eventually
from tests.fl.encoders.tiny import tiny_checkpoint
from tests.fl.recipes.tiny import tiny_recipe
from tests.node.tasks.site_data import COLOURS, TOPICS, write_images, write_texts

ROUNDS = 3
TRAINERS, VALIDATOR = ("node0", "node1", "node2"), "node3"
TASKS = {
    "images": {"encoder": "dinov2", "classes": list(COLOURS), "election": "race"},
    "text": {"encoder": "bert", "classes": list(TOPICS), "text": "text", "target": "label"},
}

AS_OWNER = """
import json, os, sys
extras, environment, commands = json.loads(sys.argv[1])
sys.path.append(extras)
os.environ.update(environment)
from bflnode.node.cli.root import bflnode
for command in commands:
    assert not bflnode.main(command, standalone_mode=False), command
"""


def as_owner(wheel, folder, *commands):
    """Run the wheel's commands with extras and an encoder store, in one process because imports take seconds."""
    environment = {STORE_VARIABLE: folder / "encoders", CACHE_VARIABLE: folder / "embeddings"}
    request = json.dumps([distribution("transformers").locate_file(""), environment, commands], default=str)
    wheel.run("python", "-c", AS_OWNER, request, cwd=folder)


def prepare(wheel, folder):
    recipe = ["--recipe", tiny_recipe(folder / "softmax"), "--set=name=recipe", "--set=participants=3"]
    commands = [["testnet", "init", "-o", "net", "-v4", f"--rounds={ROUNDS}", "--no-control", *recipe]]
    for name, task in TASKS.items():
        tiny_checkpoint(task["encoder"], folder / task["encoder"])
        settings = {"name": name, "reward": 0.1, "rounds": ROUNDS, "participants": 3, "training": {"epochs": 20}}
        (folder / f"{name}.toml").write_text(tomli_w.dumps(settings | task), encoding="utf-8")
        options = ["--encoder", task["encoder"], "--classes", ",".join(task["classes"])]
        for index, node in enumerate(TRAINERS):
            own = [one for one in task["classes"] if one != task["classes"][index]]
            if name == "images":
                source = [write_images(folder / node, own, index)]
            else:
                source = [write_texts(folder / f"{node}.csv", own, index), "--text=text", "--target=label"]
            commands.append(["data", "add", name, *source, *options, "--home", f"net/{node}"])
    as_owner(wheel, folder, *commands)
    network = Network(folder / "net")
    recipes = RecipeStore(network.testnet.home(VALIDATOR))
    recipes.remove(recipes.approvals()[0].architecture_id)
    return network


def learn_with_a_kill(network, name):
    """A round needs all three trainers, so the task ends only if the killed one recovers."""
    with network.client(VALIDATOR) as client:
        eventually(f"{name} is in round 2", lambda: client.task(reference=name)["round"] >= 2)
        network.kill(TRAINERS[-1])
        network.cli("testnet", "up", str(network.directory), TRAINERS[-1])  # the wheel's launcher starts it
        eventually(f"{name} is done", lambda: client.task(reference=name)["status"] == "done")


@pytest.fixture(scope="module")
def network(installed_wheel, tmp_path_factory):
    """The stopped network after all three tasks."""
    folder = tmp_path_factory.mktemp("real")
    network = prepare(installed_wheel, folder)
    try:
        installed_wheel.run("bflnode", "testnet", "up", network.directory)
        learn_with_a_kill(network, "recipe")
        for name in TASKS:
            as_owner(installed_wheel, folder, ["task", "publish", f"{name}.toml", "--yes", "--home", "net/node0"])
            learn_with_a_kill(network, name)
        with network.client(VALIDATOR) as client:
            height = client.status()["height"]
        eventually(
            "all have caught up",
            lambda: all((network.status(one) or {}).get("height", 0) >= height for one in TRAINERS),
        )
    finally:
        network.down()
    return network


def test_a_validator_without_encoder_or_recipe_verifies_all_aggregations_and_payouts(installed_wheel, network):
    options = ("--json", "--home", network.directory / VALIDATOR)
    verified = json.loads(installed_wheel.run("bflnode", "chain", "verify", "--reexecute", *options).stdout)
    audited = json.loads(installed_wheel.run("bflnode", "reward", "audit", *options).stdout)

    assert (verified["fault"], audited["fault"]) == (None, None)
    assert [task["reexecuted"] for task in verified["reexecution"]] == [ROUNDS] * 3


def test_all_three_models_learn_and_the_report_names_their_metrics(network):
    report = network.report()
    last = [line["metrics"]["received"] for line in report["rounds"] if line["number"] == ROUNDS]

    assert report["chain"]["model"].startswith("recipe softmax")
    assert [metrics["error_rate"] < 0.3 for metrics in last if "accuracy" not in metrics] == [True]
    assert [metrics["accuracy"] > 0.8 for metrics in last if "accuracy" in metrics] == [True, True]
