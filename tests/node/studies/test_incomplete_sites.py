"""The messages of `wait()` about a site that was stopped at the end of a task."""

import json

import pytest

from bflnode.studies import start_testnet
from tests.node.command_line import run
from tests.node.studies.test_delivery import patients


@pytest.mark.slow
def test_an_interrupted_site_is_named_and_not_awaited():
    said = []
    with start_testnet(sites={"a": patients(100, 0.5, 0), "b": patients(100, 0.5, 1)}, report=said.append) as net:
        task, home = net.train("linear", rounds=1), net.nodes["b"].home
        task.wait(300)
        assert "incomplete" not in "".join(said)

        run("testnet", "down", net.directory, "b")
        for path in home.own_models.glob("*.local"):  # as after a kill before the baseline has finished
            path.unlink()
        for path in home.root.glob("data/rounds/*-0.json"):
            entry = json.loads(path.read_text())
            path.write_text(json.dumps({**entry, "control": None, "control_accuracy": None}))
        task.wait(300)
        assert "of b are incomplete: its node is stopped" in "".join(said)
        assert said[-1].endswith("(at a)")

        run("testnet", "up", net.directory, "b")
        task.wait(300)
        assert "of b are incomplete: its local-only baseline was interrupted" in "".join(said)
        _, first, second = said[-1].split("; ")
        assert ("local-only" in first, "local-only" in second) == (True, False)
        assert (first[-6:], second[-6:]) == ("(at a)", "(at b)")
