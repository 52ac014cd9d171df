"""Unchanged Flower code as a recipe, with the real flwr in the environment that `make install-dev` creates.

FLOWER_PYTHON selects another environment. With flwr 1.42.0, leave out the features of 1.47: `-k 'not since_1_47'`.
"""

import os
import sys
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

from bflnode.fl.recipes import RecipeConfig, RecipeError, describe_recipe
from bflnode.fl.recipes.check import check_recipe
from bflnode.fl.recipes.learner import describe, recipe_learner, stop_processes, trial
from tests.fl.recipes.tiny import installed, write_files

PYTHON = os.environ.get("FLOWER_PYTHON", f"{sys.prefix}/flower/bin/python")
EXAMPLE = Path(__file__).parents[3] / "examples" / "recipes" / "flower"

pytestmark = pytest.mark.skipif(not Path(PYTHON).exists(), reason="flwr is not installed: run make install-dev")

PROJECT = """
[tool.flwr.app]
components = { serverapp = "app:server", clientapp = "app:client" }
config.model.depth = 12
"""

IMPORTS = """
import os, sys
import flwr as fl
import numpy as np
from flwr.app import *
from flwr.clientapp import ClientApp
from flwr.serverapp import ServerApp, strategy
"""

LEGACY = """
class Client(fl.client.NumPyClient):
    def __init__(self, context):
        self.own = context

    def fit(self, parameters, config):
        assert [array.shape for array in parameters] == [(size + 1,) for size in range(12)]
        assert parameters[0].dtype == np.float64 and "ray" not in sys.modules
        assert os.environ["FLWR_TELEMETRY_ENABLED"] == "0"
        seen = self.own.state.setdefault("seen", ConfigRecord({"fits": 0}))
        seen["fits"] += 1
        metrics = {"fits": seen["fits"], "site": self.own.node_config["partition-id"], "note": "text"}
        return [array + config["step"] for array in parameters], 7, metrics

    def evaluate(self, parameters, config):
        return float(parameters[11][0]), 3, {"accuracy": 80}

def server_fn(context):
    arrays = [np.ones(size + 1) for size in range(context.run_config["model.depth"])]
    return fl.server.ServerAppComponents(strategy=fl.server.strategy.FedAvg(
        initial_parameters=fl.common.ndarrays_to_parameters(arrays),
        on_fit_config_fn=lambda number: {"step": 10 * number},
        min_available_clients=100,
        fraction_evaluate=0,
    ))

client, server = ClientApp(client_fn=lambda context: Client(context).to_client()), ServerApp(server_fn=server_fn)
"""

MESSAGES = """
client, server = ClientApp(), ServerApp()

@client.train()
def train(message, context):
    metrics = MetricRecord({"lr": message.content["config"]["lr"]})
    return Message(RecordDict({"model": message.content["model"], "metrics": metrics}), reply_to=message)

class Decaying(strategy.FedAvg):
    def configure_train(self, number, arrays, config, grid):
        config["lr"] /= 2
        return super().configure_train(number, arrays, config, grid)

@server.main()
def main(grid, context):
    model = ArrayRecord({"weight": Array(np.ones(2)), "norm.num_batches_tracked": Array(np.array(0))})
    config = ConfigRecord({"lr": 8.0})
    """

SCRIPT = """
class Client(fl.client.NumPyClient):
    def get_parameters(self, config):
        return [np.zeros(1)]

    def fit(self, parameters, config):
        return [parameters[0] + config["lr"]], 1, {"has_data": sys.argv[1:] == [os.environ["RECIPE_DATA"]]}
"""


def app(tmp_path, code):
    return installed(write_files(tmp_path / "app", {"pyproject.toml": PROJECT, "app.py": IMPORTS + code}), PYTHON)


def started(installation):
    spec, tensors = describe(installation, RecipeConfig())
    return recipe_learner(installation, spec), dict(sorted(tensors.items()))


def test_example_app_learns(digits_file):
    with trial(EXAMPLE, PYTHON) as installation:
        report = check_recipe(installation, digits_file, RecipeConfig(), print)
    assert (report.name, report.samples, report.warnings) == ("flower-digits", 1438, ())
    assert report.before["accuracy"] < 0.2 < 0.8 < report.after["accuracy"]


def test_numpy_client_gets_its_order_configs_and_saved_state(tmp_path):
    learner, tensors = started(replace(app(tmp_path, LEGACY), node_config='{"partition-id": 4}'))
    tensors, _ = learner.train(tensors, tmp_path, RecipeConfig(round=1))
    stop_processes()
    tensors, metrics = learner.train(tensors, tmp_path, RecipeConfig(round=2))
    assert metrics == {"fits": 2, "site": 4}
    assert learner.evaluate(tensors, tmp_path, RecipeConfig()) == {"loss": 1 + 10 + 20, "accuracy_percent": 80}


@pytest.mark.parametrize(
    ("main", "rate"),
    [
        ("Decaying(arrayrecord_key='model').start(grid, model, train_config=config, evaluate_fn=sys.exit)", 1),
        ("grid.send_and_receive([Message(RecordDict(dict(model=model, config=config)), 2, 'train')])", 8),
    ],
    ids=["strategy", "own loop"],
)
def test_late_or_repeated_round_gets_the_servers_configuration(tmp_path, main, rate):
    learner, tensors = started(app(tmp_path, MESSAGES + main))
    assert learner.spec.statistics == ("norm.num_batches_tracked",)
    assert [learner.train(tensors, tmp_path, RecipeConfig(round=3))[1] for _ in range(2)] == [{"lr": rate}] * 2


OWN_START = """class Own(strategy.{base}):
        def start(self, grid, model):
            grid.send_and_receive(self.configure_train(1, model, config, grid))
    Own({arguments}).start(grid, model)"""

PRIVATE = "DifferentialPrivacyServerSideFixedClipping"


@pytest.mark.parametrize(
    "main",
    [
        f"strategy.{PRIVATE}(strategy.FedAvg(), 1, 1, 2).start(grid, model)",
        OWN_START.format(base=PRIVATE, arguments="strategy.FedAvg(), 1, 1, 2"),
        OWN_START.format(base="FedAvg", arguments="").replace("Own", "DifferentialPrivacyByHand"),
    ],
    ids=["plain", "own start", "own class"],
)
def test_server_side_privacy_is_refused_instead_of_dropped(tmp_path, main):
    with pytest.raises(RecipeError) as caught:
        started(app(tmp_path, MESSAGES + main))
    assert "adds its noise on the server" in caught.value.output


def test_private_strategy_in_a_server_script_is_refused(tmp_path):
    server = f"from flwr.server.strategy import {PRIVATE} as Private"
    folder = write_files(tmp_path / "script", {"client.py": IMPORTS + SCRIPT, "server.py": server})
    with pytest.raises(RecipeError) as caught:
        started(installed(folder, PYTHON))
    assert f"{PRIVATE} adds its noise in the server code of server.py, which does not run here" in caught.value.output


def test_check_says_that_a_server_script_does_not_run(tmp_path):
    client = IMPORTS + SCRIPT + "    def evaluate(self, parameters, config): return -float(parameters[0][0]), 1, {}"
    folder = write_files(tmp_path / "script", {"client.py": client, "run.py": "flwr.server.start_server()  # DPFedAvg"})
    assert check_recipe(installed(folder, PYTHON), tmp_path, RecipeConfig(), print).warnings == (
        "the server in run.py does not run: the task's settings decide the rounds and the aggregation",
    )


def test_noise_follows_the_secret_while_a_scripts_split_stays_fixed(tmp_path):
    code = SCRIPT.replace('config["lr"]', "np.random.normal()").replace('"has_data"', '"split": SPLIT, "has_data"')
    folder = write_files(tmp_path / "script", {"client.py": f"{IMPORTS}SPLIT = np.random.rand(){code}"})
    learner, tensors = started(installed(folder, PYTHON))
    stop_processes()
    first, second = (learner.train(tensors, tmp_path, RecipeConfig(seed=5, entropy=secret)) for secret in "ab")
    assert first[1]["split"] == second[1]["split"] == np.random.RandomState(0).rand()
    assert len({first[0]["0"][0], second[0]["0"][0], np.float32(np.random.RandomState(5).normal())}) == 3


def test_an_apps_own_noise_is_secret_although_training_sets_a_seed(tmp_path):
    code = SCRIPT.replace('config["lr"]', "(np.random.seed(1) or np.random.laplace())")
    learner, tensors = started(installed(write_files(tmp_path / "script", {"client.py": IMPORTS + code}), PYTHON))
    first, second = (learner.train(tensors, tmp_path, RecipeConfig(entropy=secret))[0]["0"][0] for secret in "ab")
    assert len({first, second, np.float32(np.random.RandomState(1).laplace())}) == 3


@pytest.mark.parametrize(
    "ending",
    ["", "if __name__ == '__main__': fl.client.start_client(server_address='', client=Client().to_client())"],
    ids=["class", "start_client"],
)
def test_client_script_runs_without_a_server(tmp_path, ending):
    folder = write_files(tmp_path / "script", {"client.py": IMPORTS + SCRIPT + ending})
    learner, tensors = started(replace(installed(folder, PYTHON), node_config='{"args": "{data}"}'))
    tensors, metrics = learner.train(tensors, tmp_path / "my data", RecipeConfig(learning_rate=0.5))
    assert (tensors["0"].tolist(), metrics) == ([0.5], {"has_data": 1})
    with pytest.raises(RecipeError) as caught:
        learner.evaluate(tensors, tmp_path, RecipeConfig())
    assert "does not implement `evaluate`" in caught.value.output


def test_python_without_flower_is_explained():
    with pytest.raises(RecipeError, match="needs a package") as caught:
        describe_recipe(EXAMPLE)
    assert "--python" in caught.value.output
