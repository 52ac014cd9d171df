"""A Flower app does what its author wrote, or the author is told. Checking it changes none of the author's files."""

from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

from bflnode.fl.recipes import RecipeConfig, RecipeError
from bflnode.fl.recipes.declaration import declare, logged_alerts
from bflnode.fl.recipes.runner import flower_probe
from tests.fl.recipes import test_flower
from tests.fl.recipes.test_flower import IMPORTS, LEGACY, MESSAGES, PYTHON, app, started
from tests.fl.recipes.tiny import installed, write_files

pytestmark = test_flower.pytestmark

SAVING = """Own().start(grid, model)

log = open("{folder}/log", "a", buffering=1)

class Own(strategy.FedAvg):
    def aggregate_train(self, number, replies):
        log.write("aggregated\\n")
        os.makedirs("{folder}/new/round")
        np.save("{folder}/model.npy", np.zeros(1))
        os.system("cd {folder}; echo noise > model.npy; mv log moved; rm model.npy")
        return super().aggregate_train(number, replies[1:])
"""


@pytest.mark.slow
def test_the_probe_refuses_a_saving_strategy_without_changing_its_files(tmp_path):
    files = {"model.npy": "trained", "log": ""}
    folder = write_files(tmp_path / "checkpoints", files)
    found = declare(app(tmp_path, MESSAGES + SAVING.format(folder=folder)), RecipeConfig())
    assert {path.name: path.read_text() for path in folder.iterdir()} == files
    assert found.refusal == "on made-up replies, its model of round 1 differs from FedAvg's"


def test_the_probe_does_not_run_where_files_cannot_be_protected(monkeypatch, capsys):
    monkeypatch.setattr(flower_probe, "MIN_ABI", 10**6)
    assert flower_probe.confined_declaration("Own", None, None, set()) is None
    assert "Own was not checked" in capsys.readouterr().err


@pytest.mark.slow
def test_overridden_methods_and_counted_nodes_are_named_although_the_probe_passes(tmp_path):
    main = """own = type("Own", (Decaying,), {})()
    own.aggregate_evaluate = print
    config["sigma"] = len(grid.get_node_ids())
    own.start(grid, model, train_config=config)"""
    found = declare(app(tmp_path, MESSAGES + main), RecipeConfig())
    assert (found.refusal, [note.partition(",")[0] for note in found.notes]) == (
        "",
        ["the ServerApp calls get_node_ids", "Own overrides aggregate_evaluate", "Own overrides configure_train"],
    )


SCRIPT = """
import argparse
parser = argparse.ArgumentParser()
parser.add_argument("--weight_decay", type=float)
decay = parser.parse_args().weight_decay

class Client(fl.client.NumPyClient):
    def get_parameters(self, config):
        return [np.zeros(1), np.ones(1), np.array(0), np.zeros(2)]

    def fit(self, parameters, config):
        return parameters, 2 - config["server_round"], {"lr": config["lr"], "decay": decay or 0}

    def evaluate(self, parameters, config):
        return 1.0, 1, {"accuracy": float(parameters[0][0])}
"""


@pytest.fixture
def script(tmp_path):
    names = ("lr", "weight-decay", "unread")
    declared = "\n".join(f"settings.{name} = {{ min = 0.0, max = 1.0, default = 0.25 }}" for name in names)
    return installed(write_files(tmp_path / "app", {"client.py": IMPORTS + SCRIPT, "bflnode.toml": declared}), PYTHON)


def test_settings_reach_a_scripts_config_and_command_line(script, tmp_path):
    learner, model = started(replace(script, settings='{"lr": 0.5}'))
    assert learner.train(model, tmp_path, RecipeConfig())[1] == {"lr": 0.5, "decay": 0.25}
    assert declare(learner.installation, RecipeConfig()).notes == (
        "the app's code does not mention the setting unread, so its value may have no effect",
    )


def test_a_changed_weight_is_reported(script, tmp_path):
    learner, model = started(script)
    for number in (1, 2):
        assert logged_alerts(Path(script.log)) == ()
        learner.train(model, tmp_path, RecipeConfig(round=number))
    assert logged_alerts(Path(script.log))[0].startswith("the client's num-examples changes between rounds")


def test_a_pooled_accuracy_keeps_its_scale_and_the_owner_can_state_the_samples(script, tmp_path):
    learner, model = started(replace(script, node_config='{"test-samples": 100}'))
    assert learner.spec.statistics == ("0", "1", "2")
    for percent in (0.5, 45):
        metrics, samples = learner.score(model | {"0": np.float32([percent])}, tmp_path, RecipeConfig())
        assert (metrics["accuracy"], samples) == (percent, 100)
    mistaken = replace(learner, installation=replace(script, node_config='{"test-samples": "all"}'))
    with pytest.raises(RecipeError, match="give a whole number"):
        mistaken.score(model, tmp_path, RecipeConfig())


@pytest.mark.slow
def test_a_setting_that_the_run_config_lacks_is_refused_or_named(tmp_path):
    files = {
        "app.py": IMPORTS + MESSAGES + "rate = context.run_config['step-size']; strategy.FedAvg().start(grid, model)",
        "pyproject.toml": test_flower.PROJECT + "config.step-size = 1",
        "bflnode.toml": "\n".join(f"settings.{name}.choices = [2]" for name in ("step_size", "step-size", "rate")),
    }
    plain = installed(write_files(tmp_path / "app", files), PYTHON)
    (note,) = declare(replace(plain, settings='{"step-size": 2, "rate": 2}'), RecipeConfig()).notes
    assert note.startswith("the app's run config has no key rate")
    with pytest.raises(RecipeError) as caught:
        declare(replace(plain, settings='{"step_size": 2}'), RecipeConfig())
    assert "reads step-size, so the setting step_size has no effect" in caught.value.output


COPYING = """
def copy_models():
    arrays = [np.zeros(10_000), np.eye(1, 10_000, 7)[0]]
    legacy = [fl.common.ndarrays_to_parameters(arrays) for _ in range(3)]
    records = [ArrayRecord(arrays) for _ in range(3)]
    assert np.array_equal(fl.common.parameters_to_ndarrays(legacy[-1]), arrays)
    assert np.array_equal(records[-1].to_numpy_ndarrays(), arrays)
    held = [data for one in legacy for data in one.tensors] + [array.data for one in records for array in one.values()]
    print("buffers:", len(set(map(id, held))))
    return 2
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    "code",
    [
        LEGACY.replace("10 * number", "copy_models()"),
        MESSAGES.replace("/= 2", "/= copy_models()")
        + "copy_models(); Decaying(arrayrecord_key='model').start(grid, model, train_config=config)",
    ],
    ids=["legacy", "messages"],
)
def test_a_servers_copies_of_a_model_share_their_memory(tmp_path, code):
    learner, model = started(app(tmp_path, COPYING + code))
    learner.train(model, tmp_path, RecipeConfig())
    lines = Path(learner.installation.log).read_text().splitlines()
    assert {line for line in lines if line.startswith("buffers")} == {"buffers: 2"}
