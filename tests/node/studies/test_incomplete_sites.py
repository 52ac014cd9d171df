"""The messages of `wait()` about a site that was stopped at the end of a task, or whose baseline is late."""

import json
import re

import pytest

from bflnode.studies import start_testnet
from tests.node.command_line import read, run
from tests.node.duties.test_own_models import write_recipe
from tests.node.studies.test_delivery import patients

pytestmark = pytest.mark.usefixtures("forked_recipes")


@pytest.mark.slow
def test_an_interrupted_site_is_named_and_not_awaited():
    said = []
    with start_testnet(sites={"a": patients(100, 0.5, 0), "b": patients(100, 0.5, 1)}, report=said.append) as net:
        task, home = net.train("linear", rounds=1), net.nodes["b"].home
        task.wait(300)
        assert not re.search("incomplete|unfinished", "".join(said))

        run("testnet", "down", net.directory, "b")
        for path in home.own_models.glob("*.local"):  # as after a kill before the baseline has finished
            path.unlink()
        for path in home.root.glob("data/rounds/*-0.json"):
            entry = json.loads(path.read_text())
            path.write_text(json.dumps({**entry, "control": None, "control_accuracy": None}))
        task.wait(300)
        assert "the final scores are unfinished at b, and its node is stopped" in "".join(said)
        assert said[-1].endswith("(at a)")

        run("testnet", "up", net.directory, "b")
        task.wait(300)
        assert "of b are incomplete: its local-only baseline was interrupted" in "".join(said)
        _, first, second = said[-1].split("; ")
        assert ("local-only" in first, "local-only" in second) == (True, False)
        assert (first[-6:], second[-6:]) == ("(at a)", "(at b)")


FROZEN_AND_HELD = """
import os, pathlib, time, torch
from torch import nn

class Net(nn.Sequential):
    def forward(self, inputs):
        while os.environ["RECIPE_STATE"].endswith("@baseline") and pathlib.Path(os.environ["RECIPE_HOLD"]).exists():
            time.sleep(0.05)
        return super().forward(inputs)

def build_model():
    net = Net(nn.Flatten(), nn.Linear(2, 8).requires_grad_(False), nn.Linear(8, 2))
    net.backbone = nn.Parameter(torch.zeros(2**22), requires_grad=False)
    return net

INPUT_SHAPE, CLASSES = (1, 1, 2), ["ill", "well"]
"""


@pytest.mark.slow
@pytest.mark.parametrize("is_closed_first", [False, True])
def test_only_the_figures_of_a_deferred_baseline_wait_for_it(tmp_path, monkeypatch, is_closed_first):
    said, hold = [], tmp_path / "hold"
    hold.touch()
    monkeypatch.setenv("RECIPE_HOLD", str(hold))

    def report(line):
        said.append(line)
        if line.startswith("local-only baseline; a: training"):
            assert "waiting for the local-only baseline of a, b (2 rounds left)" in said
            assert 'turn it off, give start_testnet() config={"training": {"control": False}}' in "".join(said)
            hold.unlink(missing_ok=True)

    sites = {"a": patients(100, 0.5, 0), "b": patients(100, 0.5, 1)}
    with start_testnet(sites=sites, report=report) as net:
        results = net.train(recipe=write_recipe(tmp_path / "own", FROZEN_AND_HELD), rounds=2).wait(300)
        assert said[-1].endswith("; the local-only baseline is still training")
        assert ("personalised" in said[-1], "unfinished" in "".join(said)) == (True, False)
        results.model()
        assert hold.exists()
        if is_closed_first:
            net.close()
        assert all(row["local_only"] > 0.5 for row in results.accuracy().records)
        verdict = read("model", "list", "--scores", "--home", net.home.root)["verdict"]
        assert verdict["baseline_steps"] >= verdict["task_steps"] > 0
        assert "of round 2" in results.model("a", which="local-only").origin
