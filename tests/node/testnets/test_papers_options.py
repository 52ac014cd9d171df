"""`testnet up` with the README's options for the two papers."""

import pytest

from bflnode.consensus.chain.specification import ProbeMode
from bflnode.consensus.chain.terms import Screen
from bflnode.node.config.home import HomeError
from bflnode.node.testnets import processes, task_series
from bflnode.node.testnets.folder import load_testnet
from tests.node.command_line import complaint, run


@pytest.fixture
def created(short_path, monkeypatch):
    """Create a testnet with `up`, which stops before it starts the nodes."""

    def refuse(*_):
        raise HomeError("the nodes would start now")

    def create(*options):
        for _ in range(2):
            assert "would start" in complaint(run("testnet", "up", "net", *options), 1)
        return load_testnet(short_path / "net")

    monkeypatch.chdir(short_path)
    monkeypatch.setattr(processes, "up", refuse)
    return create


def test_bflns_exact_method_repeats_with_a_minimum_of_steps_and_no_screening(created):
    (task,) = created("--rule", "paa", "--probe-mode", "aggregator").homes[0].load_genesis().tasks
    assert (task.specification.probe_mode, task.repeats, task.proposes_blocks) == (ProbeMode.AGGREGATOR, True, True)
    assert (task.terms.min_steps, task.terms.screen) == (100, Screen.OFF)
    assert "with --probe-mode aggregator: leave" in complaint(run("testnet", "up", "net", "--probe-mode", "public"), 1)
    assert "without --tasks: leave" in complaint(run("testnet", "up", "net", "--tasks", 3), 1)


@pytest.mark.parametrize("options", [("--pay", "shapley", "--election", "race", "--faulty", 1), ()])
def test_a_number_of_tasks_replaces_the_endless_series(created, options):
    testnet = created(*options, "--tasks", 3)
    (task,) = testnet.homes[0].load_genesis().tasks
    assert (task.repeats, task_series.later_tasks(testnet.options)) == (False, 2)


@pytest.mark.parametrize("option", [("--election", "race"), ("--pay", "shapley"), ("--tasks", 2)])
def test_the_aggregators_probe_refuses_options_that_change_its_round(short_path, option):
    refused = run("testnet", "up", short_path / "net", "--rule", "paa", "--probe-mode", "aggregator", *option)
    assert "leave out --probe-mode" in complaint(refused, 1)
