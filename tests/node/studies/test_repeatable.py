"""Seeded testnets, and a wait that outlasts its node, with real processes."""

import shutil

import numpy as np
import pandas as pd
import pytest
from torch import nn

from bflnode.node.cli.console.options import UNREACHABLE
from bflnode.node.cli.training import task_wait
from bflnode.node.config.home import Home
from bflnode.node.studies import task as task_module
from bflnode.node.testnets import processes
from bflnode.studies import UnreachableError, start_testnet
from tests.node.command_line import complaint, read, run

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("forked_recipes")]

RANDOM = np.random.default_rng(0)
FRAME = pd.DataFrame({"age": RANDOM.uniform(20, 90, 600), "pulse": RANDOM.uniform(50, 120, 600)})
FRAME["state"] = np.where(FRAME.age > 55, "ill", "well")
DICTIONARY = """
[schema]
version = 2
[schema.columns]
age = { centre = 55, scale = 20 }
pulse = { centre = 85, scale = 20 }
state = { levels = ["well", "ill"] }
"""
CONFIG = {"training": {"control": False}}


def build_model():
    return nn.Sequential(nn.Linear(2, 8), nn.Dropout(), nn.Linear(8, 2))


def weights_of(task):
    return b"".join(tensor.numpy().tobytes() for tensor in task.wait(600).model().state_dict().values())


def test_a_seed_gives_the_same_models_even_if_the_waiting_node_is_killed():
    def train(events):
        def report(line):
            if events and events[0][0] in line:
                events.pop(0)[1](net)

        with start_testnet(FRAME, 3, outcome="state", seed=0, config=CONFIG, report=report) as net:
            probe = FRAME[["age", "pulse"]], FRAME.state
            built_in = weights_of(net.train("mlp", rounds=2, clusters=2, similarity="prototypes", probe=probe))
            return built_in, weights_of(net.train(build_model, name="model", rounds=2))

    events = [
        ("model: round", lambda net: processes.kill(net.home)),
        ("lost the connection", lambda net: processes.up(net.sites.testnet)),
    ]
    assert train([]) == train(events)
    assert events == []


def test_the_command_that_waits_for_a_result_outlasts_a_restart_but_not_a_node_that_stays_away(tmp_path, monkeypatch):
    def notify(line):
        if events and events[0][0] in line:
            events.pop(0)[1]()

    monkeypatch.setattr(task_wait, "notify", notify)
    with start_testnet(FRAME, 2, outcome="state", config=CONFIG) as net:
        kill, restart = ("", lambda: processes.kill(net.home)), lambda: processes.up(net.sites.testnet)
        command = ("task", "result", "--wait", "-o", tmp_path / "model", "--home", net.home.root)
        net.train("linear", name="first", rounds=2)
        events = [kill, ("lost the connection", restart)]
        assert (read(*command)["status"], events) == ("done", [])

        monkeypatch.setattr("bflnode.node.support.wait_notices.RECONNECT_S", 0.1)
        net.train("linear", name="second", rounds=2)
        events = [kill]
        assert "once the node runs, repeat this command" in complaint(run(*command), UNREACHABLE)


def test_a_seed_repeats_the_split_of_tables_but_not_privacy_noise(tmp_path):
    (dictionary := tmp_path / "dictionary.toml").write_text(DICTIONARY)
    private, exact = set(), set()
    for _ in range(2):
        with start_testnet(sites=[FRAME[:300], FRAME[300:]], dictionary=dictionary, seed=3, config=CONFIG) as net:
            private.add(weights_of(net.train(outcome="state", rounds=1, epsilon=2)))
            exact.add(weights_of(net.train(outcome="state", rounds=1, epsilon=0)))

    assert (len(private), len(exact)) == (2, 1)
    shutil.copytree(net.home.root / "config", tmp_path / "moved/config")
    assert Home(tmp_path / "moved").load_testnet_seed() == b"" != net.home.load_testnet_seed()


def test_an_unseeded_testnet_has_no_seed_and_a_wait_ends_if_the_node_stays_away(monkeypatch):
    def report(line):
        if line.startswith("linear: "):
            processes.kill(net.home)

    monkeypatch.setattr(task_module, "RECONNECT_S", 0.1)
    with start_testnet(FRAME, 2, outcome="state", config=CONFIG, report=report) as net, pytest.raises(UnreachableError):
        net.train("linear", name="linear").wait()

    assert not net.home.testnet_seed_file.exists()
